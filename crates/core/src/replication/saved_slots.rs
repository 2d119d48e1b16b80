//! Merges the metered usage on the nodes' disks as the counter that it is.
//!
//! A node saves the slots of its metered keys, and its digest. A node that begins a cluster keeps them. A node that joins
//! adds what its own slots have beyond the cluster's. So the order in which nodes stop and start makes no difference, and no
//! refund is undone.
//!
//! Version 0.3.0 saves only totals, and raises the cluster's usage that is in no slot to its own total. Beside restored
//! slots, that would count the same tokens twice. So a cluster keeps the slots only if all nodes have saved theirs. Its
//! [lineage](crate::counts::Lineage) then tells nodes of 0.3.0 to add nothing.

use std::collections::BTreeSet;

use super::Replication;
use crate::counts::{AWAY_MAX, Addition, Lineage, Progress, RunIndex, Slot};
use crate::peers::Peers;
use crate::table::Table;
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
}

impl Replication {
    /// The digest for saved slots. `before` is the digest from before the first of them was saved.
    pub fn digest_to_save(&self, peers: &Peers, before: &[Progress], now: Now) -> SavedDigest {
        let complete_before =
            |of: &Progress| before.iter().find(|known| known.run == of.run).map(|known| known.complete);
        let progress =
            self.runs.progress(now.at).map(|of| Progress { complete: complete_before(&of).unwrap_or(0), ..of });
        SavedDigest { progress: progress.collect(), have_all_slots: peers.do_all_save_slots() }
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
        }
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
        let addition = if has_slots { Addition::Slots } else { addition };
        let comparable = slots.map(|SavedSlots { saved, .. }| {
            // after that time, the cluster may have had a run's counts and forgotten the run
            let is_recent = Nanos(now.wall).since(Nanos(saved)) < AWAY_MAX;
            let is_comparable = |(run, of): &(RunIndex, &Progress)| {
                !of.is_folded && !self.runs.is_folded(*run) && (is_recent || is_known(*run))
            };
            let has_use = addition == Addition::Slots || shares_runs;
            runs().filter(|run| has_use && is_comparable(run)).map(|(run, _)| run).collect()
        });
        MeteredAddition { addition, comparable }
    }
}
