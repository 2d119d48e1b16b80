//! What a node tells its peers about its membership.

use bincode::{Decode, Encode};

use crate::counts::Progress;
use crate::limit::LimitId;

/// How far a node has come with its list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Stage {
    /// It has no table yet, or it has left.
    #[default]
    Absent,
    /// It has the table and the list.
    Prepared,
    /// It has sent every member the counts that the member lacked.
    Synced,
    /// It has closed its slices, and has sent all counts up to then.
    Ready,
    /// It has made its slices anew.
    Divided,
}

/// The cluster whose table a node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TableId {
    /// See [`crate::counts::Lineage::cluster`].
    pub cluster: u64,
    /// The number of members at its last division.
    pub members: u16,
}

impl TableId {
    /// When two clusters meet, the one with the lower rank joins the other. The larger one stays, or else the older.
    pub(crate) const fn rank(self) -> (u16, u64) {
        (self.members, u64::MAX - self.cluster)
    }
}

/// A node's state under its list. It is sent whenever it changes, and applies to all items after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Status {
    /// The node's run.
    pub run: u64,
    /// `None` until the node has a table.
    pub table: Option<TableId>,
    /// Whether a node without a table still expects to meet other nodes.
    pub is_discovering: bool,
    /// For a node without a table: the wall clock at which the counts that it brings were current. 0 if it has none.
    pub saved: u64,
    /// How far the node has come with its list.
    pub stage: Stage,
    /// The number of the recount at the node.
    pub recount: u32,
    /// The node closes within this many milliseconds of [`Stage::Synced`], or not under this list at all.
    pub patience: u64,
    /// The node's digest of the ended runs that not all members may have.
    pub ended: Vec<Progress>,
    /// See [`crate::counts::Lineage::ancestors`].
    pub ancestors: Vec<(u64, u64)>,
    /// The largest capacity that the node knows of each limit that is or was small. The members divide a limit among
    /// a few holders if all its capacities are below their number.
    pub capacities: Vec<(LimitId, u64)>,
    /// The division that the node's slices belong to. `None` while they are closed, or if it has none.
    pub division: Option<u64>,
}
