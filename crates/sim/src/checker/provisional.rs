//! `provisional`: a node without a share limits each key as one limiter without peers would.

use std::collections::BTreeMap;

use spillgate_core::decision::Decision;
use spillgate_core::time::{Nanos, Now};

use super::cluster_state::{ByKey, named};
use super::extremes::wall_jumps;
use super::tally::{Tally, Unit};
use super::{Checker, Finding};
use crate::bucket::Bucket;
use crate::observe::{Fault, Observation, Request};
use crate::scenario::{Endpoint, KeyIndex, LimitIndex, Scenario};
use crate::stage::Stage;

/// A process may drop its provisional counts if it has made no such decision for this long.
const COUNTS_KEPT: Nanos = Nanos::from_secs(59);
/// The rounding error of a level.
const ROUNDING: f64 = 1e-3;

/// What one process has granted provisionally.
#[derive(Default)]
struct Granted {
    /// A central limiter for each key, which has only these grants.
    buckets: BTreeMap<(LimitIndex, KeyIndex), Bucket>,
    last_at: Nanos,
}

/// Checks both sides of the provisional decisions:
///
/// - The provisional grants of one process fit into the limit. So each such process adds at most one limit to what the
///   cluster grants. A full table and a jump of the clock excuse that, as they do at a single node.
/// - A provisional denial has a cause: all grants of the run leave the key too few tokens.
///
/// Neither applies to a key whose settings the node lacks.
pub(super) struct Provisional<'s> {
    scenario: &'s Scenario,
    by_process: BTreeMap<Endpoint, Granted>,
    /// The tokens that all nodes have granted, provisionally or not.
    in_all: ByKey<u64>,
    fits: Tally,
    has_cause: Tally,
    found: Option<Finding>,
}

impl<'s> Provisional<'s> {
    pub fn new(scenario: &'s Scenario) -> Self {
        Self {
            scenario,
            by_process: BTreeMap::new(),
            in_all: ByKey::new(scenario),
            fits: Tally::new(scenario, "a node adds at most one limit", Unit::Percent),
            has_cause: Tally::new(scenario, "a provisional denial has a cause", Unit::Percent),
            found: None,
        }
    }

    fn check(&mut self, at: Nanos, request: &Request, now: Now, decision: &Decision) -> Result<(), &'static str> {
        let rule = self.scenario.rule(request.limit, request.key);
        let has_rule = decision.capacity == rule.capacity() && !rule.rate().is_blocked_or_unlimited();
        let in_all = self.in_all.at(request.limit, request.key, &0);

        if !decision.allowed {
            let may_be_used_up = *in_all + request.cost > rule.capacity() || rule.spec().max_delay.is_some();
            let is_wrong = self.has_cause.should_check(at, has_rule, 0.0) && !may_be_used_up;
            return if is_wrong { Err("denies a key that has its tokens") } else { Ok(()) };
        }
        *in_all += request.cost;

        let granted = self.by_process.entry(request.node).or_default();
        if at.since(std::mem::replace(&mut granted.last_at, at)) >= COUNTS_KEPT {
            granted.buckets.clear();
        }
        let is_exact = has_rule && !self.scenario.is_crowded() && wall_jumps(self.scenario) == 0;
        if !self.fits.should_check(at, is_exact, 0.0) {
            return Ok(());
        }

        let bucket = granted.buckets.entry((request.limit, request.key)).or_insert_with(|| Bucket::full(rule, now));
        bucket.charge(rule, now, request.cost);
        if bucket.level(rule, now) < -ROUNDING { Err("allows more than the limit") } else { Ok(()) }
    }
}

impl Checker for Provisional<'_> {
    fn name(&self) -> &'static str {
        "provisional"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        match *seen {
            Observation::Decided(decided) | Observation::Probed(decided) if decided.verdict.allowed => {
                *self.in_all.at(decided.request.limit, decided.request.key, &0) += decided.request.cost;
            }
            Observation::Fault { fault: Fault::Up(node), .. } => _ = self.by_process.remove(&node),
            Observation::Provisional { at, request, now, decision } => {
                if let Err(what) = self.check(at, request, now, decision) {
                    let what = format!("{} has no share, and {what}", self.scenario.nodes.name(request.node));
                    let key = Some(named(self.scenario, request.limit, request.key));
                    self.found.get_or_insert(Finding { at, key, what });
                }
            }
            _ => {}
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        vec![&self.fits, &self.has_cause]
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        self.found.take()
    }
}
