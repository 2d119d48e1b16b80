//! Finds out which ended periods have all their counts.
//!
//! When a metered period has ended, each member tells its peers once it has sent all its counts of that period. Nothing
//! is sent while no period ends.

use super::Replication;
use crate::algorithm::CLOCK_TOLERANCE;
use crate::peers::{Flow, PeerIndex, Peers};
use crate::table::Entry;
use crate::time::{Instant, Now};
use crate::wire::Item;

/// Wall-clock times up to which the ended periods are complete.
#[derive(Debug, Default)]
pub(super) struct Finality {
    /// The latest end of a period that this node or a peer knows of.
    wanted: u64,
    /// This node has reported its counts up to this time.
    reported: u64,
    /// This node has the counts of all members up to this time.
    complete: u64,
    /// Nothing is complete before this time, because nodes that have not started yet may have more counts.
    awaits_members_until: Instant,
}

impl Replication {
    /// The end of the last period that `entry` has ended by `now`. 0 if there is none.
    pub fn last_end(entry: &Entry, now: Now) -> u64 {
        entry
            .periods()
            .ended()
            .iter()
            .rev()
            .map(|ended| ended.period().ends)
            .find(|ends| *ends <= now.wall)
            .unwrap_or(0)
    }

    /// Notes that a metered period has ended at the wall-clock time `ends`.
    pub fn note_period_end(&mut self, ends: u64) {
        self.finality.wanted = self.finality.wanted.max(ends);
    }

    /// Keeps all periods from becoming final before `until`, if the node is joining with a saved table.
    pub fn await_members(&mut self, until: Instant) {
        if self.has_previous_table() {
            self.finality.awaits_members_until = until;
        }
    }

    /// Notes that a peer has sent all its counts of the periods that have ended by `until`.
    pub fn take_counted_until(&mut self, peers: &mut Peers, peer: PeerIndex, until: u64) {
        peers[peer].feed_mut().counted_until = until;
        self.note_period_end(until);
    }

    /// Tells the peers up to when they have this node's counts. All counts must just have been reported.
    pub(super) fn tell_counted_until(&mut self, peers: &mut Peers, now: Now) {
        let Finality { wanted, reported, complete, awaits_members_until } = &mut self.finality;
        if now.at < *awaits_members_until || peers.membership().may_be_smaller_side(now.at) {
            return;
        }
        // a time in the future comes from a wrong clock, and would make periods final before their counts have arrived
        (*reported, *complete) = (now.wall.min(*wanted), now.wall.min(*complete));
        *wanted = now.wall.saturating_add(CLOCK_TOLERANCE.0).min(*wanted);
        let mut counted = Vec::new();
        for peer in peers.all() {
            if peers[peer].feed().flow() == Flow::Complete && peers[peer].feed().told_until != *reported {
                peers[peer].feed_mut().told_until = *reported;
                peers[peer].queue(&Item::CountedUntil(*reported));
            }
            counted.extend(peers.member(peer).map(|_| peers[peer].feed().counted_until));
        }
        // a recount brings the counts of the runs that have ended
        if peers.membership().is_settled() && counted.len() + 1 == peers.membership().members() {
            *complete = counted.into_iter().fold(*reported, u64::min).max(*complete);
        }
    }

    /// The wall-clock time up to which all members have reported their counts of ended periods.
    pub const fn complete_until(&self) -> u64 {
        self.finality.complete
    }
}
