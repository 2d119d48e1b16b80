//! What a node tells its peers about its membership.

use bincode::{Decode, Encode};

use crate::crdt::{Ancestor, Progress};
use crate::model::limit::LimitId;
use crate::model::time::WallNanos;

/// How far a node has come in the recount for its list of members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Stage {
    /// The node has no table, has yet to prepare under its list, or has left.
    #[default]
    Absent,
    /// The node has the table and the list.
    Prepared,
    /// The node has sent every member the counts that the member lacked.
    Synced,
    /// The node has closed its slices, and has sent all counts from before it closed.
    Closed,
    /// The node has made its new slices.
    Divided,
}

/// The cluster whose table a node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TableId {
    /// See [`crate::crdt::Lineage::cluster`].
    pub cluster: u64,
    /// The number of members at the cluster's last division.
    pub members: u16,
}

impl TableId {
    /// When two clusters meet, the one with the lower rank joins the other. The larger cluster has the higher rank. In
    /// a tie, the older cluster does.
    pub(crate) const fn rank(self) -> (u16, u64) {
        (self.members, u64::MAX - self.cluster)
    }
}

/// A node's state under its list of members. The node sends its status whenever it changes. A status applies to all
/// items that follow it on the link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct MemberStatus {
    /// The node's run.
    pub run: u64,
    /// `None` until the node has a table.
    pub table: Option<TableId>,
    /// Whether the node is still looking for other nodes. While a member without a table does so, no member begins a
    /// cluster.
    pub is_discovering: bool,
    /// For a node without a table, the wall-clock time at which the counts that it brings along were current. 0 if the
    /// node has no such counts.
    pub saved: WallNanos,
    /// How far the node has come in the recount.
    pub stage: Stage,
    /// The node's own number for the current recount.
    pub recount: u32,
    /// The node's time limit for closing, in milliseconds from [`Stage::Synced`]. A node that misses the limit never
    /// closes under this list.
    pub closing_timeout: u64,
    /// For each ended run whose reports some member may lack, the reports that this node has. Peers send it the rest
    /// before they close.
    pub ended: Vec<Progress>,
    /// See [`crate::crdt::Lineage::ancestors`].
    pub ancestors: Vec<Ancestor>,
    /// For each limit that is or was small, the largest capacity that the node knows.
    ///
    /// A limit is *small* if all announced capacities are below the number of members. Each of its keys is then divided
    /// among only a few members.
    pub capacities: Vec<(LimitId, u64)>,
    /// The division that the node's slices belong to. `None` while they are closed, or if it has none.
    pub division: Option<u64>,
    /// The node's part in a takeover. Every node sends one, so it is `None` only until a peer's first status arrives.
    pub takeover: Option<TakeoverStatus>,
    /// Why the node may not begin a cluster. Its peers then have to begin one without it.
    pub only_joins: Option<Lack>,
}

/// What a starting node lacks to begin a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Lack {
    /// It has no data, and other nodes may have some.
    Data,
    /// It has data in files that it can't use.
    UsableFiles,
}

impl MemberStatus {
    /// Whether the node may begin a cluster.
    pub(crate) const fn may_begin(&self) -> bool {
        self.only_joins.is_none()
    }
}

/// The state of a node's slices of the limits that continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Continuing {
    /// They come from a recount, like the slices of all other limits.
    #[default]
    Recounted,
    /// They are empty, until the takeover with this number divides.
    Closed(u64),
    /// They come from the takeover with this number.
    Divided(u64),
}

impl Continuing {
    /// The number of the takeover for which the slices have last been closed.
    pub(super) const fn takeover(self) -> Option<u64> {
        match self {
            Self::Recounted => None,
            Self::Closed(number) | Self::Divided(number) => Some(number),
        }
    }
}

/// How far a node has come in a takeover, see `takeover.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TakeoverStatus {
    /// A hash of the living members. `None` unless the node takes a member for dead.
    pub proposal: Option<u64>,
    /// How often `proposal` has changed.
    pub proposals: u32,
    /// The number of the takeover for which the node is ready to close.
    pub agreed: Option<u64>,
    /// The state of the node's slices.
    pub slices: Continuing,
}
