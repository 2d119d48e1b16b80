//! `own-trouble`: a node denies a request only for what it knows of the key.

use spillgate_core::limit::OnPartition;

use super::cluster_state::{ByKey, named};
use super::excuses::continues;
use super::tally::{Tally, Unit};
use super::{Checker, Finding};
use crate::observe::{Decided, Observation, Reason};
use crate::scenario::Scenario;
use crate::stage::Stage;

/// Checks what an application is told by a node that has no share, because the node joins, stays out or only borrows.
/// Such a node may always say that it is unavailable. It may deny a request in these cases:
///
/// - The request can never be granted, or its limit has `on_partition = "deny"`.
/// - The key may be used up: the tokens that all nodes have granted for it in the whole run, and those that other
///   requests wait for, leave too few.
/// - The node is ready, so it has asked its peers. One that may have the tokens has not answered.
///
/// A takeover gives such a node a share of the limits that continue. `within-limit` then checks its denials under those.
pub(super) struct OwnTrouble<'s> {
    scenario: &'s Scenario,
    is_strict: bool,
    granted: ByKey<u64>,
    tally: Tally,
    found: Option<Finding>,
}

impl<'s> OwnTrouble<'s> {
    pub fn new(scenario: &'s Scenario, strategy: &str) -> Self {
        let tally = Tally::new(scenario, "a denial has a cause", Unit::Percent);
        Self { scenario, is_strict: strategy == "strict", granted: ByKey::new(scenario), tally, found: None }
    }

    fn check(&mut self, Decided { at, request, verdict }: &Decided, was_ready: bool, awaited: u64) {
        let rule = self.scenario.rule(request.limit, request.key);
        let may_be_used_up =
            *self.granted.at(request.limit, request.key, &0) + awaited + request.cost > rule.capacity();
        let has_cause = match verdict.reason {
            Reason::OverLimit => may_be_used_up,
            Reason::Unconfirmed => was_ready,
            Reason::Partition => was_ready || rule.spec().on_partition == OnPartition::Deny,
            Reason::TooLarge => request.cost > rule.capacity(),
            _ => true,
        };
        if self.tally.should_check(*at, true, 0.0) && !has_cause {
            let name = self.scenario.nodes.name(request.node);
            let reason = verdict.reason.as_str();
            let what =
                format!("{name} has no share, and denies a request ({reason}) although it should be unavailable");
            let key = Some(named(self.scenario, request.limit, request.key));
            self.found.get_or_insert(Finding { at: *at, key, what });
        }
    }
}

impl Checker for OwnTrouble<'_> {
    fn name(&self) -> &'static str {
        "own-trouble"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        match *seen {
            Observation::Decided(decided) | Observation::Probed(decided) if decided.verdict.allowed => {
                *self.granted.at(decided.request.limit, decided.request.key, &0) += decided.request.cost;
            }
            Observation::DeniedWithoutShare { decided, was_ready, had_taken_over, awaited } => {
                let rule = self.scenario.rule(decided.request.limit, decided.request.key);
                let has_share = had_taken_over && continues(rule, self.is_strict);
                if !has_share {
                    self.check(decided, was_ready, awaited);
                }
            }
            _ => {}
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        vec![&self.tally]
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        self.found.take()
    }
}
