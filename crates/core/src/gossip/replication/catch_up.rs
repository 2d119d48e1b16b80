//! Walks through the table to send a peer the counts that it lacks. The peer may have missed reports, lack the reports
//! of an ended run, or be joining.

use std::sync::Arc;

use super::report::SILENT_BACKLOG_MAX;
use super::{Replication, metering};
use crate::cluster::membership::Stage;
use crate::cluster::wire::{Copied, CopyHead, Item, KeyItem, in_items};
use crate::crdt::{Cell, Progress};
use crate::gossip::peers::{Gap, Link, PeerIndex, Peers, Wanted};
use crate::model::time::Now;
use crate::table::{Entry, Table, Urgency};

/// A walk through the table pauses while the peer has left this many bytes unconfirmed.
const WALK_BACKLOG_MAX: usize = 1 << 20;
/// A walk locks a shard for this many entries at a time.
const WALK_KEYS: usize = 512;
/// A walk visits about this many entries in one call.
const WALK_KEYS_PER_CALL: usize = 16_384;

impl Replication {
    /// Whether all counts that a peer lacks have been queued, including the counts that the current recount needs.
    pub fn has_sent_all(peers: &Peers, peer: PeerIndex) -> bool {
        let feed = peers[peer].feed();
        let preparation = peers.membership().preparation();
        feed.is_complete() && preparation.is_none_or(|(recount, _)| feed.has_compared(recount))
    }

    /// Queues the counts that a peer lacks, until the link's backlog or the budget of one call is used up.
    pub fn catch_up(&mut self, peers: &mut Peers, peer: PeerIndex, table: &Table, now: Now) {
        if !Self::has_sent_all(peers, peer) && peers.member(peer).is_some() {
            self.plan_walks(peers, peer);
            self.walk(peers, peer, table, now);
        }
    }

    /// Begins to send a copy of the table to a member that has asked for one.
    pub fn send_copy(&self, peers: &mut Peers, peer: PeerIndex, table: &Table, attempt: u32, now: Now) {
        if peers.membership().table().is_none() || peers.member(peer).is_none() {
            return;
        }
        let hash_key = table.hash_key();
        let lineage = self.lineage.clone();
        let head = CopyHead { attempt, hash_key, lineage, digest: self.runs.progress(now.at).collect() };
        peers[peer].queue(&Item::BeginCopy(Box::new(head)));
        metering::send_losses(&mut peers[peer], &table.losses(now));
        peers[peer].feed_mut().begin_copy();
    }

    /// Schedules the walks that `peer` needs, if it is a member that has the table. These send the reports that it has
    /// missed of this run and of ended runs.
    fn plan_walks(&self, peers: &mut Peers, peer: PeerIndex) {
        let membership = peers.membership();
        let Some(member) = peers.member(peer).filter(|member| membership.shares_table_with(member)) else { return };
        let compared = membership.preparation().filter(|(recount, _)| {
            !peers[peer].feed().has_compared(*recount) && membership.has_reached(member, Stage::Prepared)
        });
        let gap = |own: &Progress| self.gap(own, &member.status.ended);
        let gaps = compared.map(|(recount, ended)| (recount, ended.iter().filter_map(gap).collect()));

        let is_drained = peers[peer].backlog() < SILENT_BACKLOG_MAX / 2;
        let feed = peers[peer].feed_mut();
        feed.cancel_copy();
        if is_drained {
            feed.resume(self.runs.complete(self.own));
        }
        if let Some((recount, gaps)) = gaps {
            feed.fill_gaps(recount, gaps);
        }
    }

    /// The reports of an ended run that a peer lacks. `own` is this node's progress, and `ended` has the peer's.
    fn gap(&self, own: &Progress, ended: &[Progress]) -> Option<Gap> {
        let theirs = ended.iter().find(|theirs| theirs.run == own.run);
        let after = theirs.map_or(0, |theirs| theirs.complete);
        if own.highest <= after {
            return None;
        }
        Some(Gap { run: self.runs.find(&own.run)?, after, until: own.complete })
    }

    /// Continues the walks through the table for one peer.
    fn walk(&mut self, peers: &mut Peers, peer: PeerIndex, table: &Table, now: Now) {
        let mut visited = 0;
        while visited < WALK_KEYS_PER_CALL && peers[peer].backlog() < WALK_BACKLOG_MAX {
            let Some((wanted, mut cursor)) = peers[peer].feed_mut().take_walk() else { return };
            let Some(mut shard) = table.lock_shard(cursor.shard()) else {
                self.end_walk(&mut peers[peer], wanted);
                continue;
            };
            if matches!(wanted, Wanted::Copy) {
                // The shard's unreported grants are reported first. The copied levels include them, so the peer would
                // count them twice if they came in a later report.
                self.add_to_report(peers, &mut shard, Urgency::All, now);
                self.end_report(peers);
            }
            for index in cursor.advance(shard.len(), WALK_KEYS) {
                self.send_wanted(&mut peers[peer], &wanted, shard.at(index, now), now);
                visited += 1;
            }
            peers[peer].feed_mut().continue_walk(wanted, cursor);
        }
    }

    fn send_wanted(&self, link: &mut Link, wanted: &Wanted, entry: &mut Entry, now: Now) {
        let is_wanted = |cell: &Cell| match wanted {
            Wanted::Copy => false,
            Wanted::Own(after) => cell.run == self.own && cell.report > *after,
            Wanted::Ended(gaps) => gaps.iter().any(|gap| cell.run == gap.run && cell.report > gap.after),
        };
        if entry.has_parked() && entry.counter().cells().any(|cell| is_wanted(&cell)) {
            // the peer may not have heard of the longest window either
            entry.follow_longest_window(now);
        }

        let mut counts = metering::ended_counts(entry, is_wanted, now);
        let running = entry.counter().cells().filter(&is_wanted);
        counts.extend(running.map(|cell| (Arc::clone(entry.rule()), entry.update_of(&cell, now))));
        if !counts.is_empty() {
            metering::send_name(link, entry);
        }
        for (rule, count) in counts {
            if entry.lapse().is_some() {
                link.queue(&Item::Lapsing(entry.lapsing()));
            }
            link.queue_cells(entry.key(), &rule, KeyItem::CellUpdate(count), &self.runs);
        }
        // The entry of a concurrency limit is not copied, because the peer computes its level from the leases.
        if matches!(wanted, Wanted::Copy) && !entry.rule().is_concurrency() {
            entry.retain_cells(|cell| !self.runs.is_folded(cell.run));
            entry.under_parked_windows(now).for_each(|parked| self.send_entry(link, &parked, now));
            self.send_entry(link, entry, now);
        }
    }

    /// Queues an entry as a part of a copy of the table.
    fn send_entry(&self, link: &mut Link, entry: &Entry, now: Now) {
        let mut copied = entry.copy(now);
        for cells in in_items(std::mem::take(&mut copied.cells)) {
            link.queue_cells(entry.key(), entry.rule(), KeyItem::Copy(Copied { cells, ..copied.clone() }), &self.runs);
        }
        metering::after_copy(link, entry, &copied, &self.runs);
    }

    fn end_walk(&self, link: &mut Link, wanted: Wanted) {
        match wanted {
            Wanted::Copy => link.queue(&Item::EndCopy),
            Wanted::Own(after) => {
                link.queue_reported(Gap { run: self.own, after, until: self.runs.complete(self.own) }, &self.runs);
                link.feed_mut().note_caught_up();
            }
            Wanted::Ended(gaps) => {
                for gap in gaps {
                    link.queue_reported(gap, &self.runs);
                }
            }
        }
    }
}
