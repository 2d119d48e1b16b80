//! `holders`: clients never hold more of a concurrency limit than its accuracy allows.

use std::collections::BTreeMap;

use spillgate_core::internals::escrow::policy::overshoot_max;
use spillgate_core::limit::OnPartition;

use super::tally::{Tally, Unit, percent};
use super::{Checker, Finding};
use crate::measure::Holders;
use crate::observe::{Decided, Observation};
use crate::scenario::{KeyIndex, LimitIndex, Scenario};
use crate::stage::Stage;

/// A slice pays for each lease until it ends, and the slices add up to the limit. Leases that died unsent with their
/// node come on top, and so do the overdrafts of `bounded`. Each side that has ended the others has a whole limit.
pub(super) struct NeverMore<'s> {
    scenario: &'s Scenario,
    is_strict: bool,
    holders: Holders,
    forgotten: BTreeMap<(LimitIndex, KeyIndex), u64>,
    /// The most sides that there have been.
    sides: u64,
    tally: Tally,
    found: Option<Finding>,
}

impl<'s> NeverMore<'s> {
    pub fn new(scenario: &'s Scenario, strategy: &str) -> Self {
        let (holders, forgotten) = Default::default();
        let tally = Tally::new(scenario, "a concurrency holds", Unit::Percent);
        Self { scenario, is_strict: strategy == "strict", holders, forgotten, sides: 1, tally, found: None }
    }

    fn begin(&mut self, Decided { at, request, .. }: &Decided) {
        let rule = self.scenario.rule(request.limit, request.key);
        let nodes = self.scenario.nodes.all.len();
        let overdrafts = if self.is_strict { 0 } else { overshoot_max(rule, nodes as u16).ceil() };
        let sides = if rule.spec().on_partition == OnPartition::Continue { nodes as u64 } else { self.sides };
        let forgotten = self.forgotten.get(&(request.limit, request.key)).copied().unwrap_or(0);
        let most = sides * (rule.capacity() + overdrafts) + forgotten;
        if !self.tally.should_check(
            *at,
            rule.is_concurrency(),
            percent((most - rule.capacity()) as f64, rule.capacity()),
        ) {
            return;
        }
        let held = self.holders.begin(request);
        if held > most && self.found.is_none() {
            let key = format!("{}/{}", rule.limit(), self.scenario.shown_key(request.limit, request.key));
            self.found =
                Some(Finding { at: *at, key: Some(key), what: format!("{held} tokens are held, {most} may be") });
        }
    }
}

impl Checker for NeverMore<'_> {
    fn name(&self) -> &'static str {
        "holders"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        match *seen {
            Observation::Decided(decided) => self.begin(decided),
            Observation::Ended { request, .. } => self.holders.end(request),
            Observation::Forgotten { limit, key, tokens, .. } => {
                *self.forgotten.entry((limit, key)).or_default() += tokens
            }
            Observation::Sides { sides, apart, .. } => self.sides = self.sides.max(sides.max(1 + apart.min(1)) as u64),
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

#[cfg(test)]
mod tests {
    use crate::run::{Options, run_watched};
    use crate::scenario::Scenario;
    use crate::strategy::find;

    #[test]
    fn a_cluster_that_grants_one_more_than_the_limit_is_caught() {
        let scenario = |concurrency: u64| {
            let text = format!(
                "duration = '1s'\n[[limit]]\nconcurrency = {concurrency}\n[[workload]]\nload = 3\nlasts = '50ms'"
            );
            Scenario::parse("test", &text, &|_| Err(String::new())).unwrap()
        };
        for (promised, violations) in [(scenario(3), 0), (scenario(2), 1)] {
            let options = Options { checkers: crate::checker::all(&promised, "strict"), observers: Vec::new() };
            assert_eq!(run_watched(&scenario(3), find("strict").unwrap(), 1, options).violations.len(), violations);
        }
    }
}
