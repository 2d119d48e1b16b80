//! Finds out which ended metered periods have all their counts, so that their usage is final.
//!
//! This takes two rounds of messages after a period has ended:
//!
//! 1. Each member sends [`Item::CountedUntil`] once it has sent all its counts and moves of that period.
//! 2. A member that has not heard of a move may go on counting in a period whose tokens now belong to the ended one. So
//!    each member sends [`Item::MovedUntil`] once it has the first message from all members, and with that all their
//!    moves.
//!
//! A node saves how far its rows are final. So they stay final after all nodes have stopped, whoever is missing then.
//!
//! Nothing is sent while no period ends. For *row*, *stay* and *move*, see the terms in `internals.rs`.

use super::send_losses;
use crate::cluster::wire::Item;
use crate::gossip::peers::{Flow, PeerIndex, Peers};
use crate::gossip::replication::Replication;
use crate::model::algorithm::CLOCK_TOLERANCE;
use crate::model::time::{Instant, Nanos, Now, WallNanos};
use crate::table::{Entry, Table};

/// How far the two rounds have come. The times are wall-clock times, and cover the periods that have ended by then.
#[derive(Debug, Default)]
pub(crate) struct Finality {
    /// The latest end of a period that this node or a peer knows of.
    wanted: u64,
    /// This node has reported its counts up to this time.
    reported: u64,
    /// This node has the moves of all members up to this time.
    moved: u64,
    /// This node has the counts of all members up to this time.
    complete: u64,
    /// The rows on this node's disk were final up to this time.
    restored: u64,
    /// In a new cluster, the instant until which this node waits for nodes that have not started yet. They may have more
    /// counts on their disks.
    awaits_members_until: Instant,
    /// That wait ends sooner once this many members have brought a disk, and no seed is missing.
    awaited_disks: usize,
    misses_seeds: bool,
    /// Whether this node has provisional grants that it has yet to bill, or may lack records that belong to the rows.
    is_incomplete: bool,
    /// The last time at which a node was missing that may have counts.
    missed: u64,
}

impl Replication {
    /// Returns the end of the entry's latest period that is over at `now`, or 0 if there is none.
    pub fn last_end(entry: &Entry, now: Now) -> u64 {
        entry.periods().ends().filter(|ends| *ends <= now.wall).max().unwrap_or(0)
    }

    /// Notes that a metered period has ended at the wall-clock time `ends`.
    pub fn note_period_end(&mut self, ends: WallNanos) {
        self.finality.wanted = self.finality.wanted.max(ends);
    }

    /// Sets whether this node has provisional grants that it has yet to bill, or may lack records that belong to the rows.
    /// No period becomes final meanwhile.
    pub const fn set_incomplete(&mut self, is_incomplete: bool) {
        self.finality.is_incomplete = is_incomplete;
    }

    /// The last wall-clock time at which a node was missing that may have metered counts, or 0.
    pub const fn missed_until(&self) -> WallNanos {
        self.finality.missed
    }

    /// Notes that some seeds of this joining node have not responded.
    pub const fn note_missing_seeds(&mut self) {
        if let Some(joining) = &mut self.joining {
            joining.misses_seeds = true;
        }
    }

    /// Notes that the nodes of all seeds have come up. The wait for them goes on until they are members.
    pub fn note_all_seeds(&mut self, peers: &Peers, now: Instant) {
        self.finality.misses_seeds &= peers.awaits_a_list(now);
    }

    /// Notes that this node has its cluster's table. No period becomes final until that many `disks` and the missing
    /// seeds are back, or the cluster is as old as `forget_after`.
    pub(in crate::gossip::replication) fn await_members(
        &mut self,
        disks: usize,
        misses_seeds: bool,
        peers: &Peers,
        now: Now,
    ) {
        self.finality.awaited_disks = disks;
        self.finality.misses_seeds = misses_seeds;

        let age = Nanos(now.wall).since(Nanos(self.lineage.cluster));
        self.finality.awaits_members_until = now.at.plus(peers.pace().forget_after.since(age));
    }

    /// Notes that a peer has sent all its counts of the periods that have ended by `until`.
    pub fn handle_counted_until(&mut self, peers: &mut Peers, peer: PeerIndex, until: WallNanos) {
        peers[peer].feed_mut().counted_until = until;
        self.note_period_end(until);
        self.report_all_soon();
    }

    /// Takes in a peer's [`Item::MovedUntil`].
    pub fn handle_moved_until(&mut self, peers: &mut Peers, peer: PeerIndex, until: WallNanos) {
        peers[peer].feed_mut().moved_until = until;
        self.report_all_soon();
    }

    /// Makes the next tick report all counts. That tick then also calls [`Self::tell_counted_until`].
    const fn report_all_soon(&mut self) {
        self.reported_all = Instant::START;
    }

    /// Advances both rounds, and tells the peers of any progress. All counts must just have been reported.
    pub(crate) fn tell_counted_until(&mut self, peers: &mut Peers, table: &Table, now: Now) {
        // a peer must know of a loss before it calls the period final
        let losses = table.losses(now);
        for peer in peers.all() {
            if peers[peer].feed().flow() != Flow::Stopped {
                send_losses(&mut peers[peer], &losses);
            }
        }

        let Finality { awaits_members_until, awaited_disks, misses_seeds, is_incomplete, .. } = self.finality;
        let Finality { wanted, reported, moved, complete, restored, missed, .. } = &mut self.finality;
        *restored = now.wall.min(*restored);
        let disks = || 1 + peers.live_members(now.at).filter(|(_, member)| member.status.saved > 0).count();
        let awaits_members = now.at < awaits_members_until && (misses_seeds || disks() < awaited_disks);
        // A node that has stepped out still counts charges, and reports them only when it is a member again.
        let may_lack_counts =
            awaits_members || peers.membership().may_be_smaller_side(now.at) || peers.hears_node_outside(now.at);
        let has_silent_member = peers.live_members(now.at).count() + 1 < peers.membership().members();
        if !may_lack_counts && !has_silent_member {
            *missed = now.wall.min(*missed);
            *wanted = (*missed).max(*wanted);
        } else if may_miss_rows(table, has_silent_member || peers.hears_node_outside(now.at)) {
            *missed = now.wall;
        }
        if may_lack_counts || is_incomplete {
            return;
        }

        // a time in the future comes from a wrong clock, and would make periods final before their counts have arrived
        *reported = now.wall.min(*wanted);
        *moved = now.wall.min(*moved);
        *complete = now.wall.min(*complete);
        *wanted = now.wall.saturating_add(CLOCK_TOLERANCE.0).min(*wanted);

        let members: Vec<PeerIndex> = peers.all().filter(|peer| peers.member(*peer).is_some()).collect();
        let has_met_all = members.len() + 1 == peers.membership().members();
        // The times advance only after a recount has finished, because the recount delivers the counts of ended runs.
        if peers.membership().is_settled() && has_met_all {
            let counted = members.iter().map(|peer| peers[*peer].feed().counted_until);
            *moved = counted.fold(*reported, u64::min).max(*moved);
            let moved_at_peers = members.iter().map(|peer| peers[*peer].feed().moved_until);
            *complete = moved_at_peers.fold(*moved, u64::min).max(*complete);
        }

        for peer in peers.all() {
            let link = &mut peers[peer];
            if link.feed().flow() != Flow::Complete {
                continue;
            }
            if link.feed().told_until != *reported {
                link.feed_mut().told_until = *reported;
                link.queue(&Item::CountedUntil(*reported));
            }
            if link.feed().told_moved_until != *moved {
                link.feed_mut().told_moved_until = *moved;
                link.queue(&Item::MovedUntil(*moved));
            }
        }
    }

    /// The wall-clock time up to which all members have reported their counts of ended periods.
    pub const fn complete_until(&self) -> u64 {
        self.finality.complete
    }

    /// Like [`Self::complete_until`], but the members of the cluster on this node's disk count too.
    pub fn final_until(&self) -> WallNanos {
        self.finality.complete.max(self.finality.restored)
    }

    /// Notes that the rows on this node's disk were final up to the wall-clock time `until`.
    pub fn restore_final_until(&mut self, until: WallNanos, now: Now) {
        self.finality.restored = self.finality.restored.max(until).min(now.wall);
    }

    /// Asks the members to confirm their counts of the periods that have ended by the wall-clock time `ends`.
    pub fn ask_for_counts(&mut self, ends: WallNanos) {
        if ends > self.finality.wanted {
            self.note_period_end(ends);
            self.report_all_soon();
        }
    }
}

/// Whether a missing node may have rows whose periods end at other times than those of their limits. That takes settings
/// of keys. A node that `is_cut_off` may have some that this node lacks.
fn may_miss_rows(table: &Table, is_cut_off: bool) -> bool {
    let catalog = table.catalog();
    let is_metered = catalog.limits.iter().any(|(_, limit)| limit.rule().is_metered());
    is_metered && (is_cut_off || catalog.records.counts().settings > 0)
}
