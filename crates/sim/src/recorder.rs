//! Passes each observation of a run to the hash, the measures, the checkers and the observers.

use crate::checker::Checker;
use crate::hash::WordHash;
use crate::measure::Measure;
use crate::observe::{Fate, Observation, Observer};
use crate::scenario::Scenario;
use crate::trace;

pub(crate) struct Recorder<'s> {
    pub hash: WordHash,
    pub measure: Measure<'s>,
    pub checkers: Vec<Box<dyn Checker + 's>>,
    observers: Vec<Box<dyn Observer + 's>>,
    /// Whether the workload has begun. Until then only faults and changes of links are recorded.
    pub on: bool,
}

impl std::fmt::Debug for Recorder<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recorder").field("hash", &self.hash).finish_non_exhaustive()
    }
}

impl<'s> Recorder<'s> {
    pub fn new(
        scenario: &'s Scenario,
        checkers: Vec<Box<dyn Checker + 's>>,
        observers: Vec<Box<dyn Observer + 's>>,
    ) -> Self {
        Self { hash: WordHash::default(), measure: Measure::new(scenario), checkers, observers, on: false }
    }

    pub fn note(&mut self, seen: &Observation<'_>) {
        if !self.on && !matches!(seen, Observation::Fault { .. } | Observation::Links { .. }) {
            return;
        }

        trace::note(&mut self.hash, seen);
        self.measure.note(seen);

        // most observations are messages, arrivals and denials, and most checkers need only the messages that meet a
        // full link
        let of_interest = match seen {
            Observation::Sent { fate, .. } => *fate == Fate::Full,
            Observation::Offered(_) => false,
            Observation::Decided(decided) => decided.verdict.allowed,
            _ => true,
        };
        if of_interest {
            for checker in &mut self.checkers {
                checker.observe(seen);
            }
        }
        if matches!(seen, Observation::Offered(_) | Observation::Decided(_)) {
            for checker in &mut self.checkers {
                checker.observe_request(seen);
            }
        }

        for observer in &mut self.observers {
            observer.observe(seen);
        }
    }
}
