//! The runs whose counts a node knows, and up to which report it knows them.
//!
//! A run is one membership of a node, and a report is a numbered batch of its updates. A run is *open* while some
//! member may lack one of its reports. It is *settled* once it has ended and all members have all its reports. Later it
//! is *folded*: its cells are dropped from the keys' PN-counters, while their tokens stay in the levels. Finally it is
//! forgotten.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};
use crdts::{CmRDT as _, Dot, VClock};

use super::counter::{Cell, RunIndex};
use crate::model::time::{Instant, Nanos};

/// The most runs that a node remembers. Only runs whose cells have been dropped are forgotten to make room, so the
/// other runs can exceed this number.
pub const RUNS_KEPT: usize = 8192;
/// How long a node may be away from its cluster, and still bring back the grants that it could not report.
///
/// The cells of a run that has ended are needed to tell which of those grants are new. They are dropped (folded) at the
/// latest this long after the run was settled. The run is forgotten after twice this time.
pub const AWAY_MAX: Nanos = Nanos::from_secs(86_400);

/// A run of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct RunId {
    /// The node's id.
    pub node: Arc<str>,
    /// The run's number.
    pub number: u64,
}

/// Which reports of a run a node has.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Progress {
    /// The run.
    pub run: RunId,
    /// The node has all reports up to this number.
    pub complete: u64,
    /// The number of the last report that the node has at least in part.
    pub highest: u64,
    /// If the run is settled (it has ended, and all members have its reports), the seconds until the node forgets the
    /// run.
    pub forgotten_in: Option<u64>,
    /// Whether the run is folded: its cells are dropped, and their tokens remain only in the keys' levels.
    pub is_folded: bool,
}

/// The state of a run. A run that has ended is first settled and then folded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// All members have the run's reports up to the number `stable`, but may lack later ones.
    Open { stable: u64 },
    /// All members have all reports of the run.
    Settled { forgotten: Instant },
    /// The run's cells are dropped, and their tokens remain only in the keys' levels.
    Folded { forgotten: Instant },
}

#[derive(Debug)]
struct Known {
    id: RunId,
    highest: u64,
    state: State,
}

/// The runs that a node knows. Indices are never reused.
#[derive(Debug, Default)]
pub struct Runs {
    known: BTreeMap<RunIndex, Known>,
    indices: BTreeMap<RunId, RunIndex>,
    /// For each run, the number up to which this node has all reports.
    digest: VClock<RunIndex>,
    last_index: u32,
    /// A generation number that changes whenever the table may have cells of folded runs to drop.
    folds: u32,
}

impl Runs {
    /// The index of a run, which is added if it is new.
    pub fn index(&mut self, id: &RunId) -> RunIndex {
        if let Some(index) = self.indices.get(id) {
            return *index;
        }
        self.last_index += 1;
        let index = RunIndex(self.last_index);
        self.indices.insert(id.clone(), index);
        self.known.insert(index, Known { id: id.clone(), highest: 0, state: State::Open { stable: 0 } });
        debug_assert_eq!(self.known.len(), self.indices.len(), "each run has an index of its own");
        index
    }

    pub fn find(&self, id: &RunId) -> Option<RunIndex> {
        self.indices.get(id).copied()
    }

    /// The number of the run's last report that this node has at least in part.
    pub fn highest(&self, run: RunIndex) -> u64 {
        self.known.get(&run).map_or(0, |known| known.highest)
    }

    /// The id of a run. `None` if the run has been forgotten.
    pub fn id(&self, run: RunIndex) -> Option<&RunId> {
        self.known.get(&run).map(|known| &known.id)
    }

    pub fn len(&self) -> usize {
        self.known.len()
    }

    /// The number up to which this node has all reports of the run.
    pub fn complete(&self, run: RunIndex) -> u64 {
        self.digest.get(&run)
    }

    /// [`Self::complete`] for a run that may be unknown.
    pub fn complete_of(&self, id: &RunId) -> u64 {
        self.find(id).map_or(0, |run| self.complete(run))
    }

    /// Notes that this node has at least a part of the given report.
    ///
    /// A new report makes a settled or folded run open again, because other members may lack that report.
    pub fn note(&mut self, run: RunIndex, report: u64) {
        if let Some(known) = self.known.get_mut(&run)
            && report > known.highest
        {
            known.highest = report;
            if !matches!(known.state, State::Open { .. }) {
                known.state = State::Open { stable: 0 };
            }
        }
    }

    /// Notes that this node has all reports of the run `dot.actor` up to the number `dot.counter`.
    pub fn advance(&mut self, dot: Dot<RunIndex>) {
        if self.known.contains_key(&dot.actor) {
            self.note(dot.actor, dot.counter);
            self.digest.apply(dot);
        }
    }

    /// The number up to which all members have the reports of a run. `u64::MAX` if the run is settled, folded or
    /// forgotten.
    pub fn stable(&self, run: RunIndex) -> u64 {
        match self.known.get(&run).map(|known| known.state) {
            Some(State::Open { stable }) => stable.min(self.complete(run)),
            _ => u64::MAX,
        }
    }

    pub fn set_stable(&mut self, run: RunIndex, report: u64) {
        if let Some(Known { state: State::Open { stable }, .. }) = self.known.get_mut(&run) {
            *stable = report.max(*stable);
        }
    }

    /// Whether all members have this version of the cell, so that this node will never have to send it again.
    pub fn is_stable(&self, cell: &Cell) -> bool {
        cell.report <= self.stable(cell.run)
    }

    /// Whether a cell from a peer or from another table may have tokens that this node's table lacks.
    ///
    /// A folded run has no cells left to compare with, so applying one of its reports again would count tokens twice.
    /// For such a run, a report that has arrived only in part is therefore treated as complete.
    pub fn may_lack(&self, cell: &Cell) -> bool {
        self.id(cell.run).is_some() && cell.report > self.known_until(cell.run)
    }

    /// The last report of a run whose cells [`Self::may_lack`] rejects.
    pub fn known_until(&self, run: RunIndex) -> u64 {
        if self.is_folded(run) { self.highest(run) } else { self.complete(run) }
    }

    /// Whether the run is settled but not yet folded. Its node may then only be cut off, and come back with higher
    /// totals in the run's cells.
    pub fn may_return(&self, run: RunIndex) -> bool {
        self.known.get(&run).is_some_and(|known| matches!(known.state, State::Settled { .. }))
    }

    pub fn is_folded(&self, run: RunIndex) -> bool {
        self.known.get(&run).is_none_or(|known| matches!(known.state, State::Folded { .. }))
    }

    /// A generation number that changes whenever the table may have cells of folded runs to drop.
    pub const fn folds(&self) -> u32 {
        self.folds
    }

    /// The progress of every run that has reported anything.
    pub fn progress(&self, now: Instant) -> impl Iterator<Item = Progress> {
        self.known.iter().filter(|(_, known)| known.highest > 0).map(move |(run, known)| Progress {
            run: known.id.clone(),
            complete: self.complete(*run),
            highest: known.highest,
            forgotten_in: match known.state {
                State::Open { .. } => None,
                State::Settled { forgotten } | State::Folded { forgotten } => Some(forgotten.since(now).as_secs_ceil()),
            },
            is_folded: matches!(known.state, State::Folded { .. }),
        })
    }

    /// Replaces the progress of all runs, because the table is replaced.
    pub fn replace(&mut self, progress: &[Progress], now: Instant) {
        self.digest = VClock::new();
        for known in self.known.values_mut() {
            known.highest = 0;
            known.state = State::Open { stable: 0 };
        }
        for Progress { run, complete, highest, forgotten_in, is_folded } in progress {
            let index = self.index(run);
            self.digest.apply(Dot::new(index, *complete));
            let state = match forgotten_in.map(|secs| now.plus(Nanos::from_secs(secs))) {
                None => State::Open { stable: 0 },
                Some(forgotten) if *is_folded => State::Folded { forgotten },
                Some(forgotten) => State::Settled { forgotten },
            };
            self.known.insert(index, Known { id: run.clone(), highest: *highest.max(complete), state });
        }
    }

    /// Takes the progress of all runs from this node's disk. Forgets the runs of which `progress` names no report,
    /// except this node's `own` run.
    pub fn restore(&mut self, progress: &[Progress], own: RunIndex, now: Instant) {
        self.replace(progress, now);
        let unnamed = self.known.iter().filter(|(run, known)| known.highest == 0 && **run != own);
        for run in Vec::from_iter(unnamed.map(|(run, _)| *run)) {
            self.forget(run);
        }
    }

    /// Settles the runs that are no longer members, after all members have finished a recount without them.
    ///
    /// With `may_fold`, all settled runs are folded at once. Otherwise only those are folded that have been settled for
    /// `AWAY_MAX`. If more than `RUNS_KEPT` runs are known, the oldest folded ones are forgotten.
    pub fn settle(&mut self, is_member: impl Fn(&RunId) -> bool, may_fold: bool, now: Instant) {
        for known in self.known.values_mut().filter(|known| !is_member(&known.id)) {
            if let State::Open { .. } = known.state {
                known.state = State::Settled { forgotten: now.plus(AWAY_MAX.times(2)) };
            }
        }
        self.fold(if may_fold { Instant::NEVER } else { now });
        let folded = self.known.iter().filter(|(_, known)| matches!(known.state, State::Folded { .. }));
        let oldest: Vec<RunIndex> = folded.map(|(run, _)| *run).take(self.len().saturating_sub(RUNS_KEPT)).collect();
        for run in oldest {
            self.forget(run);
        }
        // Make the sweep look for cells to drop even if no run was folded just now. A table that was copied from a
        // member may have cells of runs that were folded earlier.
        self.folds = self.folds.wrapping_add(1);
    }

    /// Makes all settled runs open again, because some member may lack their reports. Returns whether there were any.
    pub fn reopen(&mut self) -> bool {
        let mut has_reopened = false;
        for known in self.known.values_mut().filter(|known| matches!(known.state, State::Settled { .. })) {
            known.state = State::Open { stable: 0 };
            has_reopened = true;
        }
        has_reopened
    }

    /// Folds the settled runs that are due, and forgets the folded runs that are due.
    pub fn expire(&mut self, now: Instant) {
        self.fold(now);
        let is_due = |known: &Known| matches!(known.state, State::Folded { forgotten } if forgotten <= now);
        let due: Vec<RunIndex> = self.known.iter().filter(|(_, known)| is_due(known)).map(|(run, _)| *run).collect();
        for run in due {
            self.forget(run);
        }
    }

    /// Folds the runs that will have been settled for `AWAY_MAX` by `time`.
    fn fold(&mut self, time: Instant) {
        for known in self.known.values_mut() {
            if let State::Settled { forgotten } = known.state
                && forgotten.minus(AWAY_MAX) <= time
            {
                known.state = State::Folded { forgotten };
                self.folds = self.folds.wrapping_add(1);
            }
        }
    }

    fn forget(&mut self, run: RunIndex) {
        if let Some(known) = self.known.remove(&run) {
            self.indices.remove(&known.id);
            self.digest.dots.remove(&run);
        }
    }
}
