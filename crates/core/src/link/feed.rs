//! Which counts a peer still needs from this node.

use std::collections::VecDeque;

use crate::counts::RunIndex;
use crate::table::Cursor;

/// How this run's reports reach the peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flow {
    /// They are not queued: the peer has no table, or has not confirmed too many.
    #[default]
    Stopped,
    /// They are queued, while the table is searched for what the peer has missed.
    CatchingUp,
    /// The peer gets every report.
    Complete,
}

/// A range of reports of one run.
#[derive(Clone, Copy, Debug)]
pub struct Gap {
    pub run: RunIndex,
    /// The peer has all reports up to this one.
    pub after: u64,
    /// This node has all reports up to this one.
    pub until: u64,
}

/// What a walk through the table sends.
#[derive(Clone, Debug)]
pub enum Wanted {
    /// All keys, for a peer that joins.
    Copy,
    /// The slots that this run has changed after that report.
    Own(u64),
    /// The slots of ended runs.
    Ended(Vec<Gap>),
}

/// The state of the counts that go to one run of a peer.
#[derive(Debug, Default)]
pub struct Feed {
    pub flow: Flow,
    /// The number up to which the peer has this run's reports. `None` while it takes none.
    pub confirmed: Option<u64>,
    /// The recount for which the peer's digest of ended runs has been compared.
    pub compared: u32,
    /// The number in the log of leases up to which the peer has been sent them.
    pub leases: u64,
    /// The walks through the table. The first is under way.
    pub walks: VecDeque<(Wanted, Cursor)>,
}

impl Feed {
    pub fn begin_walk(&mut self, wanted: Wanted) {
        self.walks.push_back((wanted, Cursor::START));
    }

    /// Stops queueing reports. The peer catches up later.
    pub fn stop(&mut self) {
        self.flow = Flow::Stopped;
        self.walks.retain(|(wanted, _)| !matches!(wanted, Wanted::Own(_)));
    }

    pub fn cancel_copy(&mut self) {
        self.walks.retain(|(wanted, _)| !matches!(wanted, Wanted::Copy));
    }

    /// Whether the peer's confirmations may allow more to be queued.
    pub fn is_under_way(&self) -> bool {
        self.flow != Flow::Complete && self.confirmed.is_some() || !self.walks.is_empty()
    }

    /// Whether all counts that the peer lacks have been queued.
    pub fn is_complete(&self) -> bool {
        self.flow == Flow::Complete && self.walks.is_empty()
    }
}
