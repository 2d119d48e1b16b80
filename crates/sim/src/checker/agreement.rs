//! `agreement`: once all links work and nobody uses tokens, lent shares are back.

use std::collections::BTreeMap;

use spillgate_core::internals::escrow::policy::return_after;
use spillgate_core::time::Nanos;

use super::cluster_state::{ClusterState, named};
use super::tally::{Tally, Unit};
use super::{Checker, Finding};
use crate::observe::Observation;
use crate::scenario::{Endpoint, KeyIndex, LimitIndex, Scenario};
use crate::stage::Stage;

/// The rounding error of a share that has moved between nodes, in tokens.
const ROUNDING: f64 = 0.001;

/// A node returns a share that it got from others once nobody requests the key any more: after a quarter of
/// a second, or after a minute if there are less than two tokens for each node (see [`return_after`]). Tokens used from
/// a window stay with the node that granted them until the window ends, and so does the part of the share that they
/// fill. A debt keeps its share until it is repaid. The share of a node that has crashed is back once the others have
/// forgotten it.
pub(super) struct Agreement<'s> {
    state: ClusterState<'s>,
    /// When a node last had requests for tokens.
    asked: Nanos,
    /// How many requests have arrived, and are not decided yet. Each may be borrowing.
    waiting: u64,
    /// When a node last knew each key to be in debt.
    in_debt: BTreeMap<(LimitIndex, KeyIndex), Nanos>,
    tally: Tally,
    found: Option<Finding>,
}

impl<'s> Agreement<'s> {
    pub fn new(scenario: &'s Scenario) -> Self {
        let state = ClusterState::new(scenario);
        let tally = Tally::new(scenario, "lent shares return", Unit::Seconds);
        Self { state, asked: Nanos::ZERO, waiting: 0, in_debt: BTreeMap::new(), tally, found: None }
    }

    /// Checks a node that has lent that many tokens of a key.
    fn check(&mut self, at: Nanos, node: Endpoint, (limit, key): (LimitIndex, KeyIndex), lent: f64) {
        // denied requests and debts also draw shares to their node
        let drawn = self.in_debt.get(&(limit, key)).map_or(self.asked, |in_debt| self.asked.max(*in_debt));
        let scenario = self.state.scenario;
        let quiet = at.since(self.state.quiet_since().max(drawn));
        // shares return from one node to the next
        let way = Nanos(self.state.way().0 / 8 * scenario.nodes.all.len() as u64);
        let kept = kept_for(scenario, limit, key).plus(way).max(self.state.restored_within());
        let within = self.state.settling().unwrap_or(Nanos::MAX).plus(kept);
        let is_due = quiet >= within && self.waiting == 0 && self.state.whole() && self.state.nobody_missing(at);
        if self.tally.should_check(at, is_due, within.as_secs_f64()) && lent > ROUNDING {
            let name = scenario.nodes.name(node);
            let what = format!("{name} has not got back {lent} tokens that it lent, after {quiet} without activity");
            let key = Some(named(scenario, limit, key));
            self.found.get_or_insert(Finding { at, key, what });
        }
    }
}

/// How long a node may keep a borrowed share after all nodes have settled.
fn kept_for(scenario: &Scenario, limit: LimitIndex, key: KeyIndex) -> Nanos {
    let rule = scenario.rule(limit, key);
    let in_use = if rule.algorithm().windowed() { rule.window().plus(Nanos(rule.part())) } else { Nanos::ZERO };
    return_after(rule, scenario.nodes.all.len()).plus(in_use)
}

impl Checker for Agreement<'_> {
    fn name(&self) -> &'static str {
        "agreement"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        self.state.note(seen);
        let Observation::Known { at, node, limit, key, explanation } = *seen else { return };
        if explanation.is_some_and(|known| known.demand > 0.0) {
            self.asked = at;
        }
        if explanation.is_some_and(|known| known.level < 0.0) {
            self.in_debt.insert((limit, key), at);
        }
        // a node without an entry for the key has lent nothing
        self.check(at, node, (limit, key), explanation.map_or(0.0, |known| known.unacked));
    }

    fn observe_request(&mut self, seen: &Observation<'_>) {
        match seen {
            Observation::Offered(_) => self.waiting += 1,
            Observation::Decided(decided) => {
                self.waiting = self.waiting.saturating_sub(1);
                self.asked = decided.at;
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
