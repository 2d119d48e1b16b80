//! Measures by how much each key exceeds its limit, if each side of a split has had its own refill.

use std::collections::VecDeque;

use spillgate_core::limit::Rule;
use spillgate_core::time::Nanos;

use super::cluster_state::{ByKey, ClusterState};
use super::excuses::Excuses;
use super::extremes::fastest;
use crate::measure::Excess;
use crate::observe::{Decided, Observation};
use crate::scenario::Scenario;

pub(super) struct Overshoot {
    /// See [`fastest`].
    faster: f64,
    grants: ByKey<Grants>,
}

/// What all nodes have granted under one key.
#[derive(Clone, Debug)]
struct Grants {
    excess: Excess,
    /// For a bucket, the excess of the grants before the cluster was last calm, and the time and the cost of each later
    /// one.
    settled: Excess,
    recent: VecDeque<(Nanos, u64)>,
}

impl Grants {
    const NONE: Self = Self { excess: Excess::EMPTY, settled: Excess::EMPTY, recent: VecDeque::new() };

    /// Adds the grants before `calm` to the settled ones.
    fn settle(&mut self, rule: &Rule, calm: Nanos, faster: f64) {
        while let Some((at, cost)) = self.recent.front().copied().filter(|(at, _)| *at < calm) {
            self.settled.admit_faster(rule, at, cost, faster);
            self.recent.pop_front();
        }
    }
}

impl Overshoot {
    pub fn new(scenario: &Scenario) -> Self {
        Self { faster: fastest(scenario), grants: ByKey::new(scenario) }
    }

    /// Passes an observation to `state`, and follows evictions and changes of the excuses.
    pub fn note(&mut self, state: &mut ClusterState<'_>, seen: &Observation<'_>) {
        let before = state.excuses();
        state.note(seen);
        if state.excuses() != before {
            self.follow_excuses(state, before);
        }

        if let Observation::Evicted { limit, key, .. } = *seen {
            *self.grants.at(limit, key, &Grants::NONE) = Grants::NONE;
        }
    }

    /// Adds a grant, and returns the tokens that its key has got beyond one capacity.
    pub fn admit(&mut self, state: &ClusterState<'_>, Decided { at, request, .. }: &Decided) -> f64 {
        let rule = state.scenario.rule(request.limit, request.key);
        let faster = self.faster + (state.excuses().refills(rule) - 1) as f64;

        let grants = self.grants.at(request.limit, request.key, &Grants::NONE);
        if !rule.algorithm().windowed() {
            grants.settle(rule, state.calm(), faster);
            grants.recent.push_back((*at, request.cost));
        }
        grants.excess.admit_faster(rule, *at, request.cost, faster)
    }

    /// Adapts each bucket to a change of the excuses.
    fn follow_excuses(&mut self, state: &ClusterState<'_>, before: Excuses) {
        let after = state.excuses();
        let calm = state.calm();

        for (limit, key, grants) in self.grants.iter_mut() {
            let rule = state.scenario.rule(limit, key);
            if rule.algorithm().windowed() {
                continue;
            }

            let faster = |excuses: Excuses| self.faster + (excuses.refills(rule) - 1) as f64;
            grants.settle(rule, calm, faster(before));
            grants.settled.admit_faster(rule, calm, 0, faster(before));
            if after.buckets(rule) < before.buckets(rule) {
                grants.settled.forgive(rule);
            }

            // each side has had the refill since the fault began
            grants.excess = grants.settled.clone();
            for (at, cost) in &grants.recent {
                grants.excess.admit_faster(rule, *at, *cost, faster(after));
            }
        }
    }
}
