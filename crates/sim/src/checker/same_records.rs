//! `same-records`: after the last change and the last fault, all nodes have the same limits, settings and bans.

use spillgate_core::internals::records::{COMPARE_EVERY, PULL_TIMEOUT};
use spillgate_core::time::Nanos;

use super::cluster_state::ClusterState;
use super::tally::{Tally, Unit};
use super::{Checker, Finding};
use crate::observe::Observation;
use crate::scenario::{Endpoint, EventKind, Scenario};
use crate::stage::Stage;

/// A node whose wall clock is further off than this may forget removals and bans that its peers still have.
const CLOCK_ERROR_MAX: Nanos = Nanos::from_secs(10 * 86_400);

/// A pull that a fault has broken ends after [`PULL_TIMEOUT`]. From then on, a node pulls from each of its peers in
/// turn, and so gets the latest record of every name.
pub(super) struct SameRecords<'s> {
    state: ClusterState<'s>,
    /// How long after the last change and the last fault the nodes must agree. `None` if they need not.
    within: Option<Nanos>,
    /// When a node or a link has last failed or recovered.
    troubled: Nanos,
    /// The time of the last sample, and a node with the number and the hash of its records at that time.
    last: Option<(Nanos, Endpoint, usize, u64)>,
    tally: Tally,
    found: Option<Finding>,
}

impl<'s> SameRecords<'s> {
    pub fn new(scenario: &'s Scenario) -> Self {
        let state = ClusterState::new(scenario);
        let turns = COMPARE_EVERY.max(state.way()).times(scenario.nodes.all.len() as u64 - 1);
        let jumps =
            scenario.events.iter().map(|event| if let EventKind::Clock { jump, .. } = event.what { jump } else { 0 });
        let errors = jumps.chain(scenario.nodes.all.iter().map(|node| node.wall_offset));
        let error = errors.fold(Nanos::ZERO, |sum, error| sum.plus(Nanos(error.unsigned_abs())));
        let settling = if error <= CLOCK_ERROR_MAX { state.settling() } else { None };
        let within = settling.map(|settling| settling.plus(PULL_TIMEOUT).plus(turns));
        let tally = Tally::new(scenario, "all have the same records", Unit::Seconds);
        Self { state, within, troubled: Nanos::ZERO, last: None, tally, found: None }
    }
}

impl Checker for SameRecords<'_> {
    fn name(&self) -> &'static str {
        "same-records"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        self.state.note(seen);
        if let Observation::Fault { at, .. } | Observation::Links { at, .. } = *seen {
            self.troubled = at;
        }
        let Observation::Records { at, node, count, hash } = *seen else { return };
        let scenario = self.state.scenario;
        let last = self.last.replace((at, node, count, hash));
        let quiet = at.since(self.troubled.max(scenario.duration));
        let Some((_, other, theirs, their_hash)) = last.filter(|(then, ..)| *then == at) else { return };
        let within = self.within.unwrap_or(Nanos::MAX);
        if self.tally.should_check(at, self.state.whole() && quiet >= within, within.as_secs_f64())
            && their_hash != hash
        {
            let name = scenario.nodes.name(node);
            let other = scenario.nodes.name(other);
            let what = format!(
                "the {count} records of {name} differ from the {theirs} of {other}, {quiet} after the last change or fault"
            );
            self.found.get_or_insert(Finding { at, key: None, what });
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        vec![&self.tally]
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        self.found.take()
    }
}
