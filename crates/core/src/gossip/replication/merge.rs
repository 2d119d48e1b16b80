//! A merge: takes in the counts that other runs report. `table/entry/merge.rs` applies them to a key.

use std::sync::Arc;

use crdts::Dot;

use super::metering::Place;
use super::{Replication, has_announcement, metering, reset_stage};
use crate::cluster::membership::{Membership, Peer};
use crate::crdt::{CellUpdate, RunIndex};
use crate::escrow::NO_RECOUNT;
use crate::gossip::peers::{Gap, PeerIndex, PeerRef, Peers};
use crate::model::amount::Amount;
use crate::model::limit::{Rule, RuledKey};
use crate::model::time::{Instant, Now};
use crate::table::{Entry, EntryIndex, Received, Shard, Timing};

impl Replication {
    /// Merges a cell that a peer has reported for a key. `key` has the peer's rule, and `shard` is the key's shard.
    ///
    /// This is the merge of a PN-counter: skip a cell that is known, find the key's counter, and let [`Entry::merge`] put
    /// the cell into it. Each other step is an exception, and does nothing for an ordinary update:
    ///
    /// | exception | steps |
    /// | --- | --- |
    /// | a metered key, whose cell may belong to another of its counts | `place_of`, `after_merge` |
    /// | an import or a snapshot | `fold_before_import` |
    /// | a reset | `survives_reset` |
    /// | a peer whose rule has no slices | `missing_before_unsliced`, `pay_for_unsliced` |
    /// | a takeover | `beside_takeover` |
    /// | a key with several windows | `drop_delivered_cells` |
    ///
    /// Passes the key's entry to `visit` if the cell may be new. Returns whether the key's level has risen.
    pub fn handle_update(
        &mut self,
        from: PeerRef<'_>,
        shard: &mut Shard,
        key: RuledKey<'_>,
        update: CellUpdate,
        now: Now,
        visit: impl FnOnce(&mut Entry),
    ) -> bool {
        let Some((sender, received)) = self.accept(from, update) else { return false };
        let membership = from.peers.membership();

        // find the counter
        let place = metering::place_of(shard, key, &received.update, now);
        let entry = shard.follow_definition(place.index, key.rule, now);
        if update.cell.is_restored {
            self.fold_before_import(entry, membership, sender, now.at);
        }
        let level_before = entry.levels(now).total;

        // merge the cell
        let is_valid = survives_reset(entry, &place, &update, from.peers, now);
        let missing_before = missing_before_unsliced(entry, key.rule, &update, now);
        if is_valid {
            let received = beside_takeover(received, membership, sender, entry.rule());
            entry.merge(&received, key.rule, now);
        }

        // finish the exceptions
        metering::after_merge(entry, &place);
        entry.drop_delivered_cells(received.update.cell.run, &self.runs);
        if let Some(missing_before) = missing_before {
            pay_for_unsliced(shard, place.index, missing_before, now);
        }

        note_outcome(shard, place.index, level_before, now, visit)
    }

    /// Notes an update in the digest, and returns it with its sender. `None` if the peer may not send it, or if this node
    /// has it already.
    #[inline(always)]
    fn accept<'p>(&mut self, from: PeerRef<'p>, mut update: CellUpdate) -> Option<(&'p Peer, Received)> {
        let membership = from.peers.membership();
        let member = from.peers.member(from.index).filter(|member| membership.shares_table_with(member))?;
        update.cell.run = self.permitted_run(from.peers, from.index, update.cell.run)?;
        if !self.runs.may_lack(&update.cell) {
            return None;
        }

        let complete = self.runs.complete(update.cell.run);
        self.runs.note(update.cell.run, update.cell.report);

        let timing = membership.closed_for(member).map_or(Timing::Open, Timing::PeerClosed);
        let lapsing = from.peers[from.index].feed().lapsing;
        let debtors = from.peers.debtors();
        Some((member, Received { update, lapsing, complete, timing, debtors, is_from_other_side: false }))
    }

    /// Notes that a peer has sent all counts in a range of reports. `gap.run` is the peer's number for the run.
    pub fn handle_reported(&mut self, peers: &Peers, peer: PeerIndex, gap: Gap) {
        if !peers.shares_counts(peer) {
            return;
        }
        let Some(run) = self.permitted_run(peers, peer, gap.run) else { return };
        if self.runs.complete(run) >= gap.after {
            self.runs.advance(Dot::new(run, gap.until));
        }
    }

    /// Drops the entry's cells of the runs that `sender` has folded, without waiting for the sweep.
    ///
    /// A restored cell, from an import or a snapshot, states the sender's base usage. That includes the tokens of
    /// folded runs, so they would count twice if this node still had their cells.
    fn fold_before_import(&self, entry: &mut Entry, membership: &Membership, sender: &Peer, now: Instant) {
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
    fn permitted_run(&self, peers: &Peers, peer: PeerIndex, number: RunIndex) -> Option<RunIndex> {
        let run = peers[peer].run_of(number)?;
        let id = self.runs.id(run)?;
        let is_peers_run = peers[peer].is_run(&id.node, id.number);
        let may_send = is_peers_run || !peers.membership().list().has(&id.node, id.number);
        may_send.then_some(run)
    }
}

/// Applies the reset that the update carries, if it is new here. Returns whether the cell still counts. One from before
/// the key's last reset does not, unless that reset has spared its period.
#[inline(always)]
fn survives_reset(entry: &mut Entry, place: &Place<'_>, update: &CellUpdate, peers: &Peers, now: Now) -> bool {
    let is_after_reset = place.has_own_resets || entry.follow_reset(update.reset, reset_stage(peers), now);
    is_after_reset || metering::is_spared_by_reset(entry, place, now)
}

/// The tokens that the entry lacks before the merge, if no slice has paid for the update. That is so if the peer's rule
/// has no slices, and the entry's rule has.
#[inline(always)]
fn missing_before_unsliced(entry: &Entry, peers_rule: &Rule, update: &CellUpdate, now: Now) -> Option<Amount> {
    let is_unpaid = !peers_rule.is_sliced() && entry.rule().is_sliced() && !update.cell.is_restored;
    is_unpaid.then(|| entry.missing(now))
}

/// Lets the slice of the entry at `index` pay for an update that a peer has made under a rule without slices.
#[inline(never)]
fn pay_for_unsliced(shard: &mut Shard, index: EntryIndex, missing_before: Amount, now: Now) {
    let entry = shard.at_touched(index);
    let (key, rule) = (entry.key(), Arc::clone(entry.rule()));
    let added = entry.missing(now) - missing_before;

    let usual = shard.usual_share(key, &rule);
    shard.at_touched(index).pay_for_unsliced(added, usual, now);
}

/// Adds what a takeover means for an update that `sender` has made under `rule`.
#[inline]
fn beside_takeover(received: Received, membership: &Membership, sender: &Peer, rule: &Rule) -> Received {
    if membership.has_taken_over_first(sender) && membership.continues(rule) {
        // the sender's new slice pays for these grants
        Received { timing: Timing::PeerClosed(NO_RECOUNT), ..received }
    } else {
        Received { is_from_other_side: membership.overlaps_with(sender) && membership.continues(rule), ..received }
    }
}

/// Passes the entry at `index` to `visit`. Then notes a debt for the statistics, and an announcement for the next
/// report. Returns whether the level has risen.
#[inline(always)]
fn note_outcome(
    shard: &mut Shard,
    index: EntryIndex,
    level_before: Amount,
    now: Now,
    visit: impl FnOnce(&mut Entry),
) -> bool {
    let entry = shard.at_touched(index);
    visit(entry);

    let level = entry.levels(now).total;
    let key = entry.key();
    let tally = entry.tally();
    let is_announcing = has_announcement(entry);
    if !entry.rule().is_sliced() && level < level_before {
        shard.tallies().note_debt(tally, -level);
    }
    if is_announcing {
        shard.note_urgent(key);
    }

    level > level_before
}
