//! `memory`: no node keeps more than `max_keys` keys.

use super::tally::{Tally, Unit};
use super::{Checker, Finding};
use crate::observe::Observation;
use crate::scenario::Scenario;
use crate::stage::Stage;

/// A node's table is split into shards, whose sizes are rounded down and add up to at most `max_keys`. A full shard
/// evicts a key before it takes another. So the table never holds more than `max_keys`.
pub(super) struct Memory<'s> {
    scenario: &'s Scenario,
    tally: Tally,
    found: Option<Finding>,
}

impl<'s> Memory<'s> {
    pub fn new(scenario: &'s Scenario) -> Self {
        Self { scenario, tally: Tally::new(scenario, "keys fit into the table", Unit::Percent), found: None }
    }
}

impl Checker for Memory<'_> {
    fn name(&self) -> &'static str {
        "memory"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        let Observation::Table { at, node, keys, .. } = *seen else { return };
        let most = self.scenario.nodes.max_keys;
        if self.tally.should_check(at, true, 0.0) && keys > most && self.found.is_none() {
            let what = format!("{} keeps {keys} keys, {most} are allowed", self.scenario.nodes.name(node));
            self.found = Some(Finding { at, key: None, what });
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        vec![&self.tally]
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        self.found.take()
    }
}
