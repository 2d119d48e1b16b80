//! `with-redis`: a cluster keeps its limits in the mode `always`, whichever of its nodes reach Redis.

use std::collections::{BTreeMap, VecDeque};

use spillgate_core::limit::Rule;
use spillgate_core::time::Nanos;

use super::cluster_state::{ByKey, ClusterState, named};
use super::extremes::fastest;
use super::promise::{ROUNDING, promised};
use super::tally::{Tally, Unit, percent};
use super::{Checker, Finding};
use crate::measure::Excess;
use crate::observe::{Decided, Fault, Observation};
use crate::scenario::{Endpoint, EventKind, Scenario};
use crate::stage::Stage;

/// A bucket's slices may grant this much refill beyond its level.
const DOUBTED: Nanos = Nanos::from_secs(60);

/// Redis grants without regard to the slices. So a node that loses Redis may hold tokens that are gone, and only its level
/// keeps it from granting them. From then on, its peers keep to their slices too.
///
/// Beyond what its accuracy allows, a limit may therefore be exceeded by the grants of other nodes that have not been
/// reported yet. A bucket adds the refill of a minute. Together that is at most one capacity, and the refill until the
/// peers have heard of the loss. For a bucket, it is counted anew after each switch between Redis and the slices.
///
/// The checker ends at the first fault that is not one of Redis or of a link to it.
pub(super) struct WithRedis<'s> {
    state: ClusterState<'s>,
    strict: bool,
    /// When the nodes may stop hearing each other. Zero if the strategy guarantees nothing.
    until: Nanos,
    /// Whether Redis alone decides for each node.
    users: BTreeMap<Endpoint, bool>,
    grants: ByKey<Grants>,
    tally: Tally,
    found: Option<Finding>,
}

/// What all nodes have granted under one key.
#[derive(Clone, Debug)]
struct Grants {
    excess: Excess,
    /// The time, the node and the cost of the grants that may be unreported.
    recent: VecDeque<(Nanos, Endpoint, u64)>,
}

impl Grants {
    const NONE: Self = Self { excess: Excess::EMPTY, recent: VecDeque::new() };
}

impl<'s> WithRedis<'s> {
    pub fn new(scenario: &'s Scenario, strategy: &str) -> Self {
        Self {
            state: ClusterState::under(scenario, strategy),
            strict: strategy == "strict",
            until: if strategy == "gossip" { Nanos::ZERO } else { first_fault_of_nodes(scenario) },
            users: BTreeMap::new(),
            grants: ByKey::new(scenario),
            tally: Tally::new(scenario, "a limit holds beside Redis", Unit::Percent),
            found: None,
        }
    }

    fn note_user(&mut self, node: Endpoint, uses_redis: bool) {
        if self.users.insert(node, uses_redis) != Some(uses_redis) {
            for (limit, key, grants) in self.grants.iter_mut() {
                grants.excess.forgive(self.state.scenario.rule(limit, key));
            }
        }
    }

    fn admitted(&mut self, &Decided { at, request, .. }: &Decided) {
        let scenario = self.state.scenario;
        let rule = scenario.rule(request.limit, request.key);

        let grants = self.grants.at(request.limit, request.key, &Grants::NONE);
        let reported_within = self.state.reported_within(rule.is_slow());
        while grants.recent.pop_front_if(|(made, ..)| at.since(*made) > reported_within).is_some() {}
        grants.recent.push_back((at, request.node, request.cost));

        let of_others = grants.recent.iter().filter(|(_, node, _)| *node != request.node);
        let unreported = of_others.map(|(.., cost)| cost).sum::<u64>() as f64;
        let over = grants.excess.admit_faster(rule, at, request.cost, fastest(scenario));

        let further = (self.state.further_limits(rule) as f64 + ROUNDING) * rule.capacity() as f64;
        let in_slices = (unreported + refill(rule, DOUBTED)).min(rule.capacity() as f64);
        let allowed = promised(scenario, &request, self.strict) + in_slices + refill(rule, self.state.way()) + further;
        let is_checked = at < self.until && !scenario.is_crowded();
        if self.tally.should_check(at, is_checked, percent(allowed, rule.capacity())) && over > allowed {
            let what = format!("the limit was exceeded by {over:.3} tokens, and at most {allowed:.3} are allowed");
            self.found.get_or_insert(Finding { at, key: Some(named(scenario, request.limit, request.key)), what });
        }
    }
}

/// The tokens that a bucket gains in that time. Zero for a window.
fn refill(rule: &Rule, time: Nanos) -> f64 {
    if rule.algorithm().windowed() { 0.0 } else { rule.rate().per_second() * time.as_secs_f64() }
}

/// The time of the first event that affects a node, or a link between two nodes.
fn first_fault_of_nodes(scenario: &Scenario) -> Nanos {
    let store = scenario.nodes.store();
    let affects_nodes = |what: &EventKind| match what {
        EventKind::Redis(_) | EventKind::Heal => false,
        EventKind::Links(change, _) => change.links.iter().any(|(from, to)| *from != store && *to != store),
        _ => true,
    };
    scenario.events.iter().filter(|event| affects_nodes(&event.what)).map(|event| event.at).min().unwrap_or(Nanos::MAX)
}

impl Checker for WithRedis<'_> {
    fn name(&self) -> &'static str {
        "with-redis"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        match seen {
            // the state would excuse these as a fallback
            Observation::Redis { node, is_up, decides_alone, .. } => self.note_user(*node, *is_up && *decides_alone),
            Observation::Fault { at, fault: Fault::PeerDead { .. } } => self.until = self.until.min(*at),
            Observation::Decided(decided) | Observation::Probed(decided) if decided.verdict.allowed => {
                self.admitted(decided);
            }
            _ => self.state.note(seen),
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        vec![&self.tally]
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        self.found.take()
    }
}
