//! Tracks which counts a peer still needs from this node.
//!
//! A peer usually gets each new report as it is made. Anything older comes from a *walk*: a scan of the table that
//! sends the wanted cells, a few keys at a time.

use std::collections::VecDeque;

use crate::cluster::wire::Loss;
use crate::crdt::RunIndex;
use crate::model::amount::Amount;
use crate::table::Cursor;

/// How this run's reports reach the peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flow {
    /// Reports are not queued, because the peer has no table or has left too many bytes unconfirmed.
    #[default]
    Stopped,
    /// Reports are queued, and a walk through the table sends the counts that the peer has missed.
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
    /// The cells that this run has changed after the report with the given number.
    Own(u64),
    /// The cells of ended runs.
    Ended(Vec<Gap>),
}

/// The progress of exchanging leases with a peer. The numbers are those of entries in this node's log of leases.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseFeed {
    /// The log's last entry when the peer began to accept leases.
    pub began: Option<u64>,
    /// All entries up to this one have been queued, except for the deferred ones.
    pub queued: u64,
    /// The deferred entries up to this one have been queued too.
    pub deferred: u64,
    /// Whether this node has sent [`crate::cluster::wire::Item::LeasesSent`].
    pub has_sent_all: bool,
    /// Whether the peer has.
    pub has_received_all: bool,
}

/// The progress of sending counts and leases to one run of a peer.
#[derive(Debug, Default)]
pub struct Feed {
    flow: Flow,
    /// The last of this run's reports that the peer has confirmed. `None` while the peer accepts no reports.
    confirmed: Option<u64>,
    /// The number of the last recount for which this node has checked which reports of ended runs the peer lacks.
    compared: u32,
    pub leases: LeaseFeed,
    /// The time in the last [`crate::cluster::wire::Item::CountedUntil`] that was sent to the peer. `counted_until` is the time
    /// in the last one from the peer.
    pub told_until: u64,
    pub counted_until: u64,
    /// The time in the last [`crate::cluster::wire::Item::MovedUntil`] that was sent to the peer. `moved_until` is the time in
    /// the last one from the peer.
    pub told_moved_until: u64,
    pub moved_until: u64,
    /// The losses that the peer has been told of.
    pub told_losses: Vec<Loss>,
    /// The peer's [`crate::cluster::wire::Item::Lapsing`] for its next update.
    pub lapsing: Amount,
    /// The pending walks through the table. The first walk is under way.
    walks: VecDeque<(Wanted, Cursor)>,
}

impl Feed {
    pub const fn flow(&self) -> Flow {
        self.flow
    }

    /// The last of this run's reports that the peer has confirmed. `None` while the peer accepts no reports.
    pub const fn confirmed(&self) -> Option<u64> {
        self.confirmed
    }

    /// Notes that the peer has this run's reports up to that number.
    pub fn confirm(&mut self, report: u64) {
        self.confirmed = self.confirmed.max(Some(report));
    }

    /// Begins to send a copy of the table, in place of any that is under way.
    pub fn begin_copy(&mut self) {
        self.cancel_copy();
        self.walks.push_back((Wanted::Copy, Cursor::START));
    }

    /// Queues reports again after a stop. `last` is the number of this run's latest report. If the peer lacks reports
    /// up to `last`, a walk through the table sends their counts.
    pub fn resume(&mut self, last: u64) {
        if self.flow != Flow::Stopped {
            return;
        }
        let Some(confirmed) = self.confirmed else { return };
        if confirmed >= last {
            self.flow = Flow::Complete;
        } else {
            self.flow = Flow::CatchingUp;
            self.walks.push_back((Wanted::Own(confirmed), Cursor::START));
        }
    }

    /// Notes that the walk of [`Self::resume`] has ended.
    pub const fn note_caught_up(&mut self) {
        debug_assert!(matches!(self.flow, Flow::CatchingUp), "a stop cancels the walk");
        self.flow = Flow::Complete;
    }

    /// Whether [`Self::fill_gaps`] has been called for that recount.
    pub const fn has_compared(&self, recount: u32) -> bool {
        self.compared == recount
    }

    /// Begins to send the reports of ended runs that the peer lacks in that recount.
    pub fn fill_gaps(&mut self, recount: u32, gaps: Vec<Gap>) {
        self.compared = recount;
        self.walks.retain(|(wanted, _)| !matches!(wanted, Wanted::Ended(_)));
        if !gaps.is_empty() {
            self.walks.push_back((Wanted::Ended(gaps), Cursor::START));
        }
    }

    /// Takes the walk that is under way. Unless it has ended, [`Self::continue_walk`] must follow.
    pub fn take_walk(&mut self) -> Option<(Wanted, Cursor)> {
        self.walks.pop_front()
    }

    pub fn continue_walk(&mut self, wanted: Wanted, cursor: Cursor) {
        self.walks.push_front((wanted, cursor));
    }

    pub fn has_walks(&self) -> bool {
        !self.walks.is_empty()
    }

    /// Stops queueing reports. The peer catches up later.
    pub fn stop(&mut self) {
        self.flow = Flow::Stopped;
        self.walks.retain(|(wanted, _)| !matches!(wanted, Wanted::Own(_)));
    }

    pub fn cancel_copy(&mut self) {
        self.walks.retain(|(wanted, _)| !matches!(wanted, Wanted::Copy));
    }

    /// Whether more counts wait to be queued once the peer has confirmed earlier ones.
    pub fn is_under_way(&self) -> bool {
        let is_behind = self.flow != Flow::Complete && self.confirmed.is_some();
        is_behind || self.has_walks()
    }

    /// Whether all counts that the peer lacks have been queued.
    pub fn is_complete(&self) -> bool {
        self.flow == Flow::Complete && self.walks.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_has_missed_reports_catches_up_from_its_last_confirmation() {
        let mut feed = Feed::default();
        feed.resume(9);
        assert_eq!(feed.flow(), Flow::Stopped, "the peer takes no reports yet");
        [4, 2].into_iter().for_each(|report| feed.confirm(report));
        feed.resume(9);
        assert!(feed.flow() == Flow::CatchingUp && matches!(feed.take_walk(), Some((Wanted::Own(4), _))));
        feed.stop();
        feed.confirm(9);
        feed.resume(9);
        assert!(feed.is_complete());
    }
}
