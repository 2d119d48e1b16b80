//! Checkers watch a run for things that must never happen. Each has its own file, which explains why its rule holds.

mod agreement;
mod available;
mod bills;
mod cluster_state;
mod excuses;
mod extremes;
mod fallback;
mod forgotten;
mod holders;
mod ledger;
mod live_bound;
mod liveness;
mod memory;
mod nothing_lost;
mod overshoot;
mod own_trouble;
mod promise;
mod provisional;
mod same_records;
mod tally;
mod with_redis;
mod within_limit;
mod yardstick;

use serde::{Deserialize, Serialize};
use spillgate_core::time::Nanos;

pub use self::tally::{Checked, RuleCoverage, Tally, Unit};
pub use self::yardstick::Yardstick;
use crate::observe::Observation;
use crate::scenario::Scenario;
use crate::stage::Stage;

/// A rule that was broken in a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The checker that found it.
    pub checker: String,
    /// The run's seed.
    pub seed: u64,
    /// When it happened, in nanoseconds since the start of the workload.
    pub at: u64,
    /// The key, as `limit/key`, if the violation is about one.
    pub key: Option<String>,
    /// What was found, and what was expected.
    pub what: String,
    /// The command that repeats the run, if the scenario is a file in `simulations`.
    pub replay: String,
}

impl Violation {
    /// Creates a violation from what `checker` found.
    #[must_use]
    pub fn new(checker: &str, finding: Finding, scenario: &Scenario, strategy: &str, seed: u64) -> Self {
        let replay =
            format!("spillgate simulate simulations/{}.toml --strategy {strategy} --seed {seed}", scenario.name);
        let Finding { at, key, what } = finding;
        Self { checker: checker.to_owned(), seed, at: at.0, key, what, replay }
    }
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = self.at as f64 / 1e9;
        write!(f, "{}: seed {} at {seconds:.6} s", self.checker, self.seed)?;
        if let Some(key) = &self.key {
            write!(f, ", key {key}")?;
        }
        write!(f, ": {}\n  replay: {}", self.what, self.replay)
    }
}

/// The first problem that a checker found in a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// When it happened, since the start of the workload.
    pub at: Nanos,
    /// The key, as `limit/key`, if the problem is about one.
    pub key: Option<String>,
    /// What was found, and what was expected.
    pub what: String,
}

/// Watches a run for one kind of problem.
pub trait Checker {
    /// Its name in reports.
    fn name(&self) -> &'static str;

    /// Receives all observations except messages, arriving requests and denials. Denied probes are included.
    fn observe(&mut self, seen: &Observation<'_>);

    /// Receives the arrival and the decision of each request of the workload.
    fn observe_request(&mut self, _: &Observation<'_>) {}

    /// How much it has checked by each of its rules. They are complete after [`Checker::at_end`].
    fn tallies(&self) -> Vec<&Tally>;

    /// Returns what it found, once the run is over.
    fn at_end(&mut self, stage: &Stage<'_>) -> Option<Finding>;
}

/// The checkers for a run of `strategy`. Strategies of other systems have none, because they guarantee nothing that
/// could be checked.
#[must_use]
pub fn all<'s>(scenario: &'s Scenario, strategy: &str) -> Vec<Box<dyn Checker + 's>> {
    let ours = ["strict", "bounded", "gossip"].contains(&strategy);
    if !ours {
        return Vec::new();
    }

    if let Some(billing) = &scenario.billing {
        // the checkers of the limits assume that a process starts without any counts
        return vec![
            Box::new(bills::Bills::new(scenario, billing)),
            Box::new(memory::Memory::new(scenario)),
            Box::new(same_records::SameRecords::new(scenario)),
        ];
    }

    if let Some(redis) = scenario.redis
        && !scenario.has_leases()
    {
        // the other checkers of the limits assume that all tokens come from slices
        let mut checkers: Vec<Box<dyn Checker>> =
            vec![Box::new(memory::Memory::new(scenario)), Box::new(same_records::SameRecords::new(scenario))];
        if redis.is_fallback {
            checkers.push(Box::new(promise::Promise::new(scenario, strategy)));
            checkers.push(Box::new(forgotten::Forgotten::new(scenario, strategy)));
        } else {
            checkers.push(Box::new(with_redis::WithRedis::new(scenario, strategy)));
        }
        return checkers;
    }

    if scenario.has_leases() {
        return vec![
            Box::new(holders::NeverMore::new(scenario, strategy)),
            Box::new(available::Available::new(scenario)),
            Box::new(own_trouble::OwnTrouble::new(scenario, strategy)),
            Box::new(memory::Memory::new(scenario)),
            Box::new(same_records::SameRecords::new(scenario)),
        ];
    }

    let mut checkers: Vec<Box<dyn Checker>> = vec![
        Box::new(promise::Promise::new(scenario, strategy)),
        Box::new(live_bound::LiveBound::new(scenario, strategy)),
        Box::new(ledger::Ledger::new(scenario, strategy)),
        Box::new(forgotten::Forgotten::new(scenario, strategy)),
        Box::new(nothing_lost::NothingLost::new(scenario, strategy)),
        Box::new(agreement::Agreement::new(scenario)),
        Box::new(liveness::Liveness::new(scenario, strategy)),
        Box::new(within_limit::WithinLimit::new(scenario, strategy)),
        // it checks no rate, and the report should show that
        Box::new(holders::NeverMore::new(scenario, strategy)),
        Box::new(available::Available::new(scenario)),
        Box::new(own_trouble::OwnTrouble::new(scenario, strategy)),
        Box::new(memory::Memory::new(scenario)),
        Box::new(same_records::SameRecords::new(scenario)),
    ];
    if scenario.nodes.has_gateways {
        checkers.push(Box::new(provisional::Provisional::new(scenario)));
    }
    checkers
}

#[cfg(test)]
mod mutations;
#[cfg(test)]
mod tests;
