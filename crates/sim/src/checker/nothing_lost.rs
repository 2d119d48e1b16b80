//! `nothing-lost`: once faults have ended, all nodes have the level of a central limiter, and the slices hold it.

use std::collections::BTreeMap;

use spillgate_core::limit::Rule;
use spillgate_core::time::{Instant, Nanos, Now};

use super::cluster_state::{ClusterState, named};
use super::extremes::fastest;
use super::tally::{Tally, Unit, percent};
use super::{Checker, Finding};
use crate::bucket::Bucket;
use crate::cluster::WALL_AT_START;
use crate::observe::{Fault, Observation};
use crate::scenario::{Endpoint, KeyIndex, LimitIndex, Scenario};
use crate::stage::Stage;

/// The rounding error of shares, in tokens and as a part of the capacity.
const ROUNDING: (f64, f64) = (0.01, 1e-6);

type Key = (LimitIndex, KeyIndex);

/// What is known about one watched key.
struct Account {
    /// Has been charged with every grant of every node.
    central: Bucket,
    /// Each node's level at the present sample.
    levels: Vec<f64>,
    /// The tokens in the slice of each running node.
    slices: BTreeMap<Endpoint, f64>,
    /// Since when the slices have held too little.
    short_since: Option<Nanos>,
}

/// Compares each watched key with a central limiter that is charged with all grants.
///
/// - No level is ever lower than the central one, because no count is taken twice.
/// - Once all counts have arrived, all levels are the same. They are higher than the central one by at most what was
///   forgotten. A node that has evicted keys may have a higher level, because an evicted key begins anew.
/// - The slices then hold at least the central level. A piece in transit is in no slice, so only a lasting lack counts.
///   Under a limit that continues, the slices of the living nodes do so while a member is dead.
///
/// Windows are exact. A bucket may be off by its refill: counts are taken late, and a full slice gains nothing. That
/// says little about a fast bucket, which `not-for-good` checks. No central window can be compared with nodes that
/// may be in different windows (see [`ClusterState::windows_differ`]). The same goes for an expiring counter whose
/// windows may have shifted.
pub(super) struct NothingLost<'s> {
    state: ClusterState<'s>,
    accounts: BTreeMap<Key, Account>,
    /// The time of the present sample.
    at: Nanos,
    /// The three rules, in the order above.
    tallies: [Tally; 3],
    found: Option<Finding>,
}

fn central_time(at: Nanos) -> Now {
    Now { at: Instant::after_start(at), wall: WALL_AT_START + at.0 }
}

impl<'s> NothingLost<'s> {
    pub fn new(scenario: &'s Scenario, strategy: &str) -> Self {
        let account = |(limit, key): Key| {
            let central = Bucket::full(scenario.rule(limit, key), central_time(Nanos::ZERO));
            ((limit, key), Account { central, levels: Vec::new(), slices: BTreeMap::new(), short_since: None })
        };
        let accounts = scenario.watched().into_iter().map(account).collect();
        let rules = ["no level is too low", "levels agree", "slices hold the level"];
        let tallies = rules.map(|rule| Tally::new(scenario, rule, Unit::Percent));
        Self { state: ClusterState::under(scenario, strategy), accounts, at: Nanos::ZERO, tallies, found: None }
    }

    /// Checks the last sample, unless that is done.
    fn check(&mut self) {
        for (&(limit, key), account) in self.accounts.iter_mut().filter(|(_, account)| !account.levels.is_empty()) {
            if let Some(what) = account.check(&self.state, (limit, key), self.at, &mut self.tallies) {
                let key = Some(named(self.state.scenario, limit, key));
                self.found.get_or_insert(Finding { at: self.at, key, what });
            }
        }
    }
}

/// How far a level or the sum of the slices may be off at this time.
fn tolerance(scenario: &Scenario, rule: &Rule, at: Nanos) -> f64 {
    let refill = rule.rate().per_second() * (1.0 + fastest(scenario)) * at.as_secs_f64();
    ROUNDING.0 + ROUNDING.1 * rule.capacity() as f64 + if rule.algorithm().windowed() { 0.0 } else { refill }
}

impl Account {
    /// A piece that goes from node to node may be in transit at each sample. So a lack also ends when a piece arrives,
    /// and the slices then hold the level.
    fn note_slice(&mut self, node: Endpoint, level: f64, rule: &Rule, at: Nanos) {
        let has_grown = self.slices.insert(node, level).is_some_and(|before| level > before);
        if has_grown && self.slices.values().sum::<f64>() >= self.central.level(rule, central_time(at)) - ROUNDING.0 {
            self.short_since = None;
        }
    }

    fn check(
        &mut self,
        state: &ClusterState<'_>,
        (limit, key): Key,
        at: Nanos,
        tallies: &mut [Tally; 3],
    ) -> Option<String> {
        let rule = state.scenario.rule(limit, key);
        let central = self.central.level(rule, central_time(at));
        let tolerance = tolerance(state.scenario, rule, at);
        let levels = std::mem::take(&mut self.levels);
        let (low, high) = levels.iter().fold((f64::MAX, f64::MIN), |(low, high), l| (low.min(*l), high.max(*l)));
        let is_comparable = !state.may_shift(rule) && !state.windows_differ(rule);
        let has_all_counts = is_comparable && state.has_all_counts(at);
        let forgotten = state.forgotten(limit, key);
        let [too_low, agree, slices] = tallies;
        let part = |tokens| percent(tokens, rule.capacity());

        if too_low.should_check(at, is_comparable, part(tolerance)) && low < central - tolerance {
            return Some(format!("a node's level is {low:.3}, but a central limiter has {central:.3} left"));
        }
        if agree.should_check(at, has_all_counts && state.evictions() == 0, part(tolerance + forgotten))
            && (high > low + tolerance || high > central + forgotten + tolerance)
        {
            return Some(format!(
                "the levels are {levels:.3?}, a central limiter has {central:.3} left, and {forgotten} are forgotten"
            ));
        }

        let held: f64 = self.slices.values().sum();
        // under `gossip` there are no slices
        let has_slices = !self.slices.is_empty() && !state.may_await_majority(at);
        let has_divided = is_comparable && state.is_reported(at) && state.has_divided_limit(rule, at);
        let is_short =
            slices.should_check(at, has_divided && has_slices, part(tolerance)) && held < central - tolerance;
        self.short_since = is_short.then(|| self.short_since.unwrap_or(at));
        let is_lasting = self.short_since.is_some_and(|since| at.since(since) > state.restored_within());
        is_lasting.then(|| format!("the slices hold {held:.3} tokens, but a central limiter has {central:.3} left"))
    }
}

impl Checker for NothingLost<'_> {
    fn name(&self) -> &'static str {
        "nothing-lost"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        // a sample ends with what the nodes know
        let is_sample = matches!(
            *seen,
            Observation::Known { at, .. }
            | Observation::Table { at, .. }
            | Observation::Bound { at, .. }
            | Observation::Converged { at, .. } if at == self.at
        );
        if !is_sample {
            self.check();
        }
        self.state.note(seen);

        let scenario = self.state.scenario;
        match *seen {
            Observation::Decided(decided) | Observation::Probed(decided) if decided.verdict.allowed => {
                let request = &decided.request;
                if let Some(account) = self.accounts.get_mut(&(request.limit, request.key)) {
                    let rule = scenario.rule(request.limit, request.key);
                    account.central.charge(rule, central_time(decided.at), request.cost);
                }
            }
            Observation::Slice { at, node, limit, key, slice, .. } => {
                if let Some(account) = self.accounts.get_mut(&(limit, key)) {
                    account.note_slice(node, slice.level.as_f64(), scenario.rule(limit, key), at);
                }
            }
            Observation::Known { at, limit, key, explanation, .. } => {
                self.at = at;
                if let Some(account) = self.accounts.get_mut(&(limit, key)) {
                    let full = scenario.rule(limit, key).capacity() as f64;
                    account.levels.push(explanation.map_or(full, |known| known.level));
                }
            }
            Observation::Fault { fault: Fault::Crashed(node) | Fault::Gone(node), .. } => {
                self.accounts.values_mut().for_each(|account| _ = account.slices.remove(&node));
            }
            _ => {}
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        self.tallies.iter().collect()
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        self.check();
        self.found.take()
    }
}
