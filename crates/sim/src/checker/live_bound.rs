//! `live-bound`: no limit is exceeded by more than the nodes state.

use spillgate_core::time::Nanos;

use super::cluster_state::{ClusterState, named};
use super::overshoot::Overshoot;
use super::tally::{Tally, Unit, percent};
use super::{Checker, Finding};
use crate::measure::{Stated, Uncovered};
use crate::observe::{Decided, Observation};
use crate::scenario::{LimitIndex, Scenario};
use crate::stage::Stage;

const ROUNDING: f64 = 1e-4;

/// A node states how far all nodes together may have exceeded a limit: not at all under `strict`, and under `bounded`
/// by the debts that all members may have (see `promise`). Under `gossip` it states nothing, because every node counts
/// the whole limit by itself. [`Overshoot`] tells how far the limit was really exceeded, and [`Stated`] compares that
/// with the bounds.
///
/// Keys with their own rule are left out, because the bound is that of the limit's rule. No node can state what is
/// forgotten, what other sides grant, or what it has evicted. So forgotten tokens are subtracted, and `promise` checks
/// the rest.
pub(super) struct LiveBound<'s> {
    state: ClusterState<'s>,
    overshoot: Overshoot,
    stated: Vec<Stated>,
    tally: Tally,
    found: Option<Finding>,
}

impl<'s> LiveBound<'s> {
    pub fn new(scenario: &'s Scenario, strategy: &str) -> Self {
        Self {
            state: ClusterState::under(scenario, strategy),
            overshoot: Overshoot::new(scenario),
            stated: vec![Stated::default(); scenario.limits.len()],
            tally: Tally::new(scenario, "a stated bound holds", Unit::Percent),
            found: None,
        }
    }

    fn admitted(&mut self, decided: &Decided) {
        let Decided { at, request, .. } = decided;
        let rule = self.state.scenario.rule(request.limit, request.key);
        let over = self.overshoot.admit(&self.state, decided);

        let forgotten = self.state.forgotten(request.limit, request.key);
        let stated = &mut self.stated[request.limit];
        let own = rule == self.state.scenario.limits[request.limit].own_rule();
        let applies = stated.has_bound() && own && self.state.further_limits(rule) == 0;
        if self.tally.should_check(*at, applies, percent(forgotten, rule.capacity()) + 100.0 * ROUNDING) {
            stated.admitted(*at, request.key, over - forgotten);
        }
    }

    fn bound(&mut self, at: Nanos, limit: LimitIndex, tokens: f64) {
        let uncovered = self.stated[limit].state(at, tokens);
        self.compare(limit, uncovered);
    }

    fn compare(&mut self, limit: LimitIndex, uncovered: Option<Uncovered>) {
        let Some(Uncovered { at, key, over, stated }) = uncovered else { return };
        let scenario = self.state.scenario;
        let rounding = ROUNDING * scenario.rule(limit, key).capacity() as f64;
        if self.found.is_none() && over > stated + rounding {
            let what = format!("the limit was exceeded by {over:.3} tokens, but the nodes state at most {stated:.3}");
            self.found = Some(Finding { at, key: Some(named(scenario, limit, key)), what });
        }
    }
}

impl Checker for LiveBound<'_> {
    fn name(&self) -> &'static str {
        "live-bound"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        self.overshoot.note(&mut self.state, seen);
        match seen {
            Observation::Decided(decided) | Observation::Probed(decided) if decided.verdict.allowed => {
                self.admitted(decided);
            }
            Observation::Bound { at, limit, tokens, .. } => self.bound(*at, *limit, *tokens),
            _ => {}
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        vec![&self.tally]
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        for limit in 0..self.stated.len() {
            self.compare(limit, self.stated[limit].uncovered());
        }
        self.found.take()
    }
}
