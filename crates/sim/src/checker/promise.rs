//! `promise`: no limit is exceeded by more than its accuracy allows.

use super::cluster_state::{ClusterState, named};
use super::overshoot::Overshoot;
use super::tally::{Tally, Unit, percent};
use super::{Checker, Finding};
use crate::observe::{Decided, Observation, Request};
use crate::scenario::Scenario;
use crate::stage::Stage;

/// The rounding error of floating-point sums over a run, as a part of the capacity.
pub(super) const ROUNDING: f64 = 1e-4;

/// The shares add up to at most the whole limit, and no slice holds more than its share of the tokens (see `ledger`).
/// So all nodes together grant at most what one central bucket would, and a strict limit is never exceeded. Under
/// `bounded`, a node whose peers do not respond may go into debt by its part of `max_overshoot`, or by one token if
/// that is more and the limit refills in less than a minute.
///
/// The checker allows for these things:
/// - Nodes refill by their own clocks, so the limit refills as fast as the fastest clock runs.
/// - Grants that have died with their node can be made again. The checker `forgotten` limits them.
/// - Nodes that are apart have one limit for each side (see [`ClusterState::further_limits`]). So do running nodes that
///   can't reach each other, if the limit continues. A side has not heard of the other's grants since the fault
///   began, so its bucket has had the whole refill since then.
/// - Redis as a fallback is one more bucket beside the slices (see `fallback`).
/// - An evicted key has all its tokens again, once.
///
/// The excuses for sides and for Redis end when the cluster has recovered.
pub(super) struct Promise<'s> {
    state: ClusterState<'s>,
    strict: bool,
    /// Whether the strategy guarantees anything. Gossip does not.
    promises: bool,
    overshoot: Overshoot,
    tally: Tally,
    /// The worst excess beyond all that is allowed, in capacities.
    worst: Option<(f64, Finding)>,
}

impl<'s> Promise<'s> {
    pub fn new(scenario: &'s Scenario, strategy: &str) -> Self {
        Self {
            state: ClusterState::under(scenario, strategy),
            strict: strategy == "strict",
            promises: strategy != "gossip",
            overshoot: Overshoot::new(scenario),
            tally: Tally::new(scenario, "a limit holds", Unit::Percent),
            worst: None,
        }
    }

    fn admitted(&mut self, decided: &Decided) {
        let Decided { at, request, .. } = decided;
        let scenario = self.state.scenario;
        let rule = scenario.rule(request.limit, request.key);
        let further = self.state.further_limits(rule) as f64;
        let allowed = promised(scenario, request, self.strict) + self.state.forgotten(request.limit, request.key);
        if !self.tally.should_check(
            *at,
            self.promises,
            percent(allowed, rule.capacity()) + 100.0 * (further + ROUNDING),
        ) {
            return;
        }

        let over = self.overshoot.admit(&self.state, decided);
        let over = (over - further * rule.capacity() as f64).max(0.0);
        let beyond = (over - allowed) / rule.capacity() as f64 - ROUNDING;
        if beyond > self.worst.as_ref().map_or(0.0, |(worst, _)| *worst) {
            let what = format!("the limit was exceeded by {over:.3} tokens, and at most {allowed:.3} are allowed");
            let key = Some(named(scenario, request.limit, request.key));
            self.worst = Some((beyond, Finding { at: *at, key, what }));
        }
    }
}

/// The tokens by which the accuracy lets the key of `request` exceed its limit.
pub(super) fn promised(scenario: &Scenario, request: &Request, is_strict: bool) -> f64 {
    if is_strict {
        return 0.0;
    }

    let rule = scenario.rule(request.limit, request.key);
    let part = scenario.limits[request.limit].max_overshoot() * rule.capacity() as f64;
    if rule.is_slow() { (part + ROUNDING).floor() } else { part.max(scenario.nodes.all.len() as f64) }
}

impl Checker for Promise<'_> {
    fn name(&self) -> &'static str {
        "promise"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        self.overshoot.note(&mut self.state, seen);
        if let Observation::Decided(decided) | Observation::Probed(decided) = seen
            && decided.verdict.allowed
        {
            self.admitted(decided);
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        vec![&self.tally]
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        self.worst.take().map(|(_, finding)| finding)
    }
}
