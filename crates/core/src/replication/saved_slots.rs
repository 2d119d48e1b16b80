//! Merges the metered usage on the nodes' disks as the counter that it is.
//!
//! A node saves the slots of its metered keys, and its digest. A node that begins a cluster keeps them. A node that joins
//! adds what its own slots have beyond the cluster's. So the order in which nodes stop and start makes no difference, and no
//! refund is undone.
//!
//! A disk also has usage that is in no slot any more. Only the node that begins a cluster can bring all of that, because the
//! slots of an earlier disk may have the same tokens. So if a cluster has begun without most of the last members, a node
//! with a later disk begins another one in its place. The members then join that cluster, and bring their slots.
//!
//! Version 0.3.0 saves only totals, and raises the cluster's usage that is in no slot to its own total. Beside restored
//! slots, that would count the same tokens twice. So a cluster keeps the slots only if all nodes have saved theirs. Its
//! [lineage](crate::counts::Lineage) then tells nodes of 0.3.0 to add nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Replication;
use crate::amount::Amount;
use crate::counts::{AWAY_MAX, Addition, Counter, Lineage, Progress, RunId, RunIndex, Slot};
use crate::limit::Period;
use crate::membership::TableId;
use crate::metering::Numbered;
use crate::peers::Peers;
use crate::table::{Entry, Table};
use crate::time::{Nanos, Now};
use crate::wire::usage::{Counters, SavedDigest};

/// The slots in a table come from this node's disk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SavedSlots {
    /// The wall-clock time at which their digest was saved.
    saved: u64,
    /// See [`SavedDigest::have_all_slots`].
    have_all_slots: bool,
}

/// What the metered keys of a previous table add to the cluster's.
#[derive(Debug)]
pub(super) struct MeteredAddition {
    pub addition: Addition,
    /// If the slots come from a disk, the runs whose slots can be compared with the cluster's.
    pub comparable: Option<BTreeSet<RunIndex>>,
    /// For each run, the last report that the previous table has.
    pub highest: BTreeMap<RunIndex, u64>,
    /// Whether the previous table has begun from earlier disks than the cluster's, and has folded no slots that the cluster
    /// lacks. Its usage without slots is then outdated, except in the periods that it has closed.
    pub is_superseded: bool,
    /// Whether the cluster has begun from a disk, and later than the previous table's. An import into the previous table may
    /// then have included that disk's usage.
    pub is_replaced: bool,
}

/// The tokens of each row that the cluster has in slots, and a previous table only in its usage. That table has dropped the
/// slots. Its usage without slots must not add the same tokens again.
#[derive(Debug, Default)]
pub(super) struct DroppedSlots(Vec<(Period, Amount)>);

impl DroppedSlots {
    /// Compares the `previous` entry of a key with the cluster's `own`. `highest` is as in [`MeteredAddition`].
    pub fn find(previous: &Entry, own: &Entry, highest: &BTreeMap<RunIndex, u64>) -> Self {
        let is_kept =
            |slot: &Slot| previous.counter().find(slot).is_some() || previous.periods().with_slot(slot).is_some();
        let was_known = |slot: &Slot| highest.get(&slot.run).is_some_and(|report| slot.report <= *report);
        let is_dropped = |slot: &Slot| !slot.is_restored && was_known(slot) && !is_kept(slot);
        let ended = own.periods().ended().iter().map(|ended| (ended.numbered(), ended.counter()));
        let running = own.rule.is_metered().then(|| (own.running(), own.counter()));
        let in_row = |(stay, counter): (Numbered<'_>, &Counter)| {
            let dropped = counter.slots().filter(is_dropped).filter(|slot| slot.part == stay.part);
            (previous.periods().row_of(stay).period(), dropped.map(|slot| slot.counted.net()).sum())
        };
        Self(ended.chain(running).map(in_row).collect())
    }

    /// What remains of `tokens`, which the row of `stay` in the `previous` entry has in no slot.
    pub fn subtract_from(&self, tokens: u64, previous: &Entry, stay: Numbered<'_>) -> u64 {
        let is_in_row = |row: Period| stay.rule.is_metered() && row == previous.periods().row_of(stay).period();
        let dropped: Amount = self.0.iter().filter(|(row, _)| is_in_row(*row)).map(|(_, tokens)| *tokens).sum();
        (Amount::tokens(tokens) - dropped).ceil()
    }
}

impl Replication {
    /// The digest for saved slots. `before` is the digest from before the first of them was saved. It also names the silent
    /// runs of which this node has no report, so that the next cluster awaits them too.
    pub fn digest_to_save(&self, peers: &Peers, before: &[Progress], now: Now) -> SavedDigest {
        let complete_before =
            |of: &Progress| before.iter().find(|known| known.run == of.run).map(|known| known.complete);
        let progress =
            self.runs.progress(now.at).map(|of| Progress { complete: complete_before(&of).unwrap_or(0), ..of });
        let silent = peers.membership().list().silent_runs(now.at);
        let unreported = silent.map(|(node, number)| RunId { node: Arc::clone(node), number }).filter_map(|run| {
            let has_reported = self.runs.find(&run).is_some_and(|run| self.runs.highest(run) > 0);
            (!has_reported).then_some(Progress { run, complete: 0, highest: 0, forgotten_in: None, is_folded: false })
        });
        SavedDigest { progress: progress.chain(unreported).collect(), have_all_slots: peers.do_all_save_slots() }
    }

    /// Gives the slots of a part that was saved at the wall-clock time `saved` this node's indices of their runs. Drops them
    /// unless the node is joining a cluster.
    pub fn restore_slots(&mut self, counters: &mut Counters, saved: u64, now: Now) {
        let joining = self.joining.as_mut().filter(|_| !counters.runs.is_empty() || counters.digest.is_some());
        let slots = joining.map(|joining| joining.saved_slots.get_or_insert_default());
        let runs: Vec<_> = counters.runs.iter().filter(|_| slots.is_some()).map(|id| self.runs.index(id)).collect();
        let index = |saved: RunIndex| runs.get(saved.0 as usize).copied();
        for key in &mut counters.keys {
            key.carrier = key.carrier.and_then(|(run, report)| Some((index(run)?, report)));
            for period in &mut key.periods {
                period.slots =
                    period.slots.iter().filter_map(|slot| Some(Slot { run: index(slot.run)?, ..*slot })).collect();
                period.slots.iter().for_each(|slot| self.runs.note(slot.run, slot.report));
            }
        }
        if let Some((slots, SavedDigest { progress, have_all_slots })) = slots.zip(counters.digest.take()) {
            *slots = SavedSlots { saved, have_all_slots };
            self.runs.restore(&progress, self.own, now.at);
            if let Some(joining) = &mut self.joining {
                joining.silent_runs = progress.into_iter().filter(|of| of.highest == 0).map(|of| of.run).collect();
            }
        }
    }

    /// The members' table, if the one with `slots` from this node's disk has to replace it. The disk names the `last_members`.
    pub(super) fn outdated_table(
        &self,
        slots: SavedSlots,
        last_members: &[Arc<str>],
        peers: &Peers,
        now: Now,
    ) -> Option<TableId> {
        let tables = peers.live_members(now.at).filter_map(|(_, member)| Some((member.status.table?, &member.status)));
        let (table, status) = tables.max_by_key(|(table, _)| table.rank())?;
        let lineage = Lineage { cluster: table.cluster, ancestors: status.ancestors.clone() };
        let has_slots = slots.have_all_slots && peers.do_all_save_slots();
        let is_young = Nanos(now.wall).since(Nanos(table.cluster)) < AWAY_MAX;
        let is_minority = 2 * peers.membership().count_joined(last_members) <= last_members.len();
        (has_slots && is_young && is_minority && lineage.has_begun_without(&self.lineage, slots.saved)).then_some(table)
    }

    /// Prepares a table with `slots` from this node's disk to be the first of a cluster. Returns whether it keeps them.
    pub(super) fn begin_with_slots(&mut self, slots: SavedSlots, peers: &mut Peers, table: &Table, now: Now) -> bool {
        if !slots.have_all_slots {
            self.runs.restore(&[], self.own, now.at);
        }
        let runs = self.runs.progress(now.at).filter(|of| !of.is_folded).filter_map(|of| self.runs.find(&of.run));
        self.await_runs(runs, peers, now);
        for mut shard in table.each_shard() {
            shard.fold(&self.runs);
        }
        slots.have_all_slots
    }

    /// Keeps the slots of these `runs` from being folded, because their nodes may yet start with later ones.
    pub(super) fn await_runs(&self, runs: impl Iterator<Item = RunIndex>, peers: &mut Peers, now: Now) {
        for run in runs.filter_map(|run| self.runs.id(run)) {
            peers.membership_mut().note_absent(run, now.at);
        }
    }

    /// What the metered keys of a previous table add, if its other keys add `addition`. The table has that `lineage` and
    /// that `digest`. `slots` says whether its slots come from a disk.
    pub(super) fn metered_addition(
        &self,
        addition: Addition,
        (lineage, digest): (&Lineage, &[Progress]),
        slots: Option<SavedSlots>,
        now: Now,
    ) -> MeteredAddition {
        let is_known = |run: RunIndex| self.runs.highest(run) > 0;
        let runs = || digest.iter().filter_map(|of| Some((self.runs.find(&of.run)?, of)));
        // a cluster that has begun without slots knows none of their runs
        let shares_runs = runs().any(|(run, _)| is_known(run));
        let has_slots =
            self.lineage.has_slots_of(lineage) && (shares_runs || self.lineage.has_kept_slots_since(lineage));
        let has_folded_more = runs().any(|(run, of)| of.is_folded && of.highest > self.runs.highest(run));
        let is_replaced = addition == Addition::Both && self.lineage.has_begun_beside(lineage);
        let is_superseded = addition == Addition::Both && self.lineage.supersedes(lineage) && !has_folded_more;
        let addition = if has_slots || is_superseded { Addition::Slots } else { addition };
        let comparable = slots.map(|SavedSlots { saved, .. }| {
            // after that time, the cluster may have had a run's counts and forgotten the run
            let is_recent = Nanos(now.wall).since(Nanos(saved)) < AWAY_MAX;
            let is_comparable = |(run, of): &(RunIndex, &Progress)| {
                !of.is_folded && !self.runs.is_folded(*run) && (is_recent || is_known(*run))
            };
            let has_use = addition == Addition::Slots || shares_runs;
            runs().filter(|run| has_use && is_comparable(run)).map(|(run, _)| run).collect()
        });
        let highest = runs().map(|(run, of)| (run, of.highest)).collect();
        MeteredAddition { addition, comparable, highest, is_superseded, is_replaced }
    }
}
