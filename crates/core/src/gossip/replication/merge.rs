//! A merge: takes in the counts that other runs report. `table/entry/merge.rs` applies them to a key.

use std::sync::Arc;

use crdts::Dot;

use super::{Replication, reset_stage};
use crate::cluster::membership::{Membership, Peer};
use crate::crdt::{CellUpdate, RunIndex};
use crate::gossip::peers::{Gap, PeerIndex, PeerRef, Peers};
use crate::metering::Numbered;
use crate::model::limit::RuledKey;
use crate::model::time::{Instant, Now};
use crate::table::{Entry, Shard, Timing};

use super::has_announcement;

impl Replication {
    /// Applies a cell that a peer has reported for a key. `rule` is the key's rule at the peer, and `shard` is the
    /// key's shard.
    ///
    /// Returns `None` for a rejected or already known cell. Otherwise passes the key's entry to `visit`, and returns
    /// whether the key's level has risen.
    pub fn handle_update(
        &mut self,
        PeerRef { peers, index: peer }: PeerRef<'_>,
        shard: &mut Shard,
        RuledKey { key, rule }: RuledKey<'_>,
        mut count: CellUpdate,
        now: Now,
        visit: impl FnOnce(&mut Entry),
    ) -> Option<bool> {
        let member = peers.member(peer).filter(|member| peers.membership().shares_table_with(member))?;
        let run = self.reporter(peers, peer, count.cell.run)?;
        count.cell.run = run;
        if !self.runs.may_lack(&count.cell) {
            return None;
        }

        let complete = self.runs.complete(run);
        self.runs.note(run, count.cell.report);
        let closed = peers.membership().closed_for(member);
        let rule =
            &if peers[peer].merges_stays() { shard.in_last_stay(key, rule, count.cell.part) } else { Arc::clone(rule) };

        let stay = Numbered { rule, part: count.cell.part };
        let holder = shard.metered().holder_of_cell(key, stay, &count.cell, now);
        // The cell may belong to another of the key's counts than the one that the peer has named. Each count has its
        // own resets, so the peer's reset mark is ignored in that case.
        let has_moved = holder != key;
        let key = holder;
        let index = shard.index_for(key, rule, now);
        if count.cell.counted.granted > 0 && !shard.at_touched(index).running().excludes(stay, now) {
            shard.note_latest(index);
        }

        let entry = shard.at_touched(index);
        if count.cell.is_restored {
            self.fold_like_sender(entry, peers.membership(), member, now.at);
        }

        let before = entry.levels(now).total;
        entry.metered().spare_rows(count.reset, rule);
        let survives_resets = has_moved
            || entry.follow_reset(count.reset, reset_stage(peers), now)
            || entry.cancelled_until(rule, count.cell.part, now) == 0;
        if survives_resets {
            let rule = if peers[peer].ignores_cancellations() { &entry.periods().skip_cancelled(stay) } else { rule };
            entry.count(&count, rule, complete, closed.map_or(Timing::Open, Timing::PeerClosed), peers.debtors(), now);
        }
        if entry.periods().is_cancelled(stay) {
            // the peer may have evicted the key, and forgotten the reset
            entry.metered().rename();
        }

        visit(entry);
        let level = entry.levels(now).total;
        let tally = entry.tally;
        let is_announcing = has_announcement(entry);
        if !entry.rule.is_sliced() && level < before {
            shard.tallies().note_debt(tally, -level);
        }
        if is_announcing {
            shard.note_urgent(key);
        }
        Some(level > before)
    }

    /// Notes that a peer has sent all counts in a range of reports. `gap.run` is the peer's number for the run.
    pub fn handle_reported(&mut self, peers: &Peers, peer: PeerIndex, gap: Gap) {
        if !peers.shares_counts(peer) {
            return;
        }
        let Some(run) = self.reporter(peers, peer, gap.run) else { return };
        if self.runs.complete(run) >= gap.after {
            self.runs.advance(Dot::new(run, gap.until));
        }
    }

    /// Drops the entry's cells of the runs that `sender` has folded, without waiting for the sweep.
    ///
    /// A restored cell, from an import or a snapshot, states the sender's base usage. That includes the tokens of
    /// folded runs, so they would count twice if this node still had their cells.
    fn fold_like_sender(&self, entry: &mut Entry, membership: &Membership, sender: &Peer, now: Instant) {
        // A node imports only after it has settled its recount. If that is the recount that this node has yet to
        // settle, the sender has already folded the runs that are no longer members.
        let list = membership.list();
        let has_folded_ended = membership.may_have_settled_first(sender) && !list.has_silent(now);
        let is_member = |run| self.runs.id(run).is_some_and(|id| list.has(&id.node, id.number));
        let is_folded_at_sender = |run| has_folded_ended && !is_member(run);
        entry.retain_cells(|cell| !self.runs.is_folded(cell.run) && !is_folded_at_sender(cell.run));
    }

    /// The run that a peer names by `number`, if the peer may send that run's counts. A member may only send its own
    /// counts, and the counts of runs that have ended.
    fn reporter(&self, peers: &Peers, peer: PeerIndex, number: RunIndex) -> Option<RunIndex> {
        let run = peers[peer].run_of(number)?;
        let id = self.runs.id(run)?;
        let is_peers_run = peers[peer].is_run(&id.node, id.number);
        let may_send = is_peers_run || !peers.membership().list().has(&id.node, id.number);
        may_send.then_some(run)
    }
}
