//! Measures a run, as `docs/reference/scenarios.md` defines the measures.

mod durations;
mod excess;
mod holders;
mod peak;
mod queue;
mod results;
mod shortfall;
mod stated;
mod timeline;
mod wrong_denials;

use std::collections::BTreeSet;

use spillgate_core::limit::Rule;
use spillgate_core::time::{Instant, Nanos, Now};

pub use durations::{Durations, Spread};
pub use excess::Excess;
pub use holders::Holders;
pub use peak::Peak;
pub use queue::Queueing;
pub use results::{DeniedKey, KeyClass, LimitMeasures, Measures, Volume};
pub use shortfall::Shortfall;
pub use stated::{Stated, Uncovered};
pub use timeline::{FaultSpan, TimeSlice, slice_length};
pub use wrong_denials::WrongDenials;

use crate::bucket::Buckets;
use crate::cluster::WALL_AT_START;
use crate::observe::{Decided, Fault, Observation, Reason, Request};
use crate::scenario::{KeyIndex, LimitIndex, Scenario};
use holders::Queues;
use queue::CentralWaits;
use timeline::Spans;
use wrong_denials::KeyRequests;

/// What was requested and admitted under one key.
#[derive(Clone, Debug)]
struct Account {
    excess: Excess,
    offered: u64,
    admitted: u64,
    central: u64,
    false_refusals: u64,
    forgotten: u64,
    requests: KeyRequests,
}

impl Account {
    const EMPTY: Self = Self {
        excess: Excess::EMPTY,
        offered: 0,
        admitted: 0,
        central: 0,
        false_refusals: 0,
        forgotten: 0,
        requests: KeyRequests::NONE,
    };
}

/// What was requested and admitted at one node, in tokens.
#[derive(Clone, Copy, Debug, Default)]
struct Served {
    offered: u64,
    admitted: u64,
    central: u64,
}

/// How many nodes run, and how long all of them have run together.
#[derive(Debug, Default)]
struct Uptime {
    running: u32,
    since: Nanos,
    seconds: f64,
}

impl Uptime {
    fn until(&mut self, at: Nanos) {
        self.seconds += f64::from(self.running) * at.since(self.since).as_secs_f64();
        self.since = at;
    }
}

/// Measures a run while it happens. It keeps no decisions, so its memory depends only on the number of requested keys.
#[derive(Debug)]
pub struct Measure<'s> {
    scenario: &'s Scenario,
    measures: Measures,
    reasons: [u64; Reason::ALL.len()],
    /// By limit and key.
    accounts: Vec<Vec<Account>>,
    served: Vec<Served>,
    stated: Vec<Stated>,
    central: Buckets,
    queues: Queues,
    /// `None` if no workload waits.
    central_waits: Option<CentralWaits>,
    holders: Holders,
    convergence: Durations,
    waits: Durations,
    spans: Spans,
    uptime: Uptime,
    first_crash: Option<Nanos>,
    slice: Nanos,
    /// First attempts that the central bucket has granted and the strategy has not. The central bucket skips their
    /// retries, because these clients would not have retried there.
    granted: BTreeSet<u64>,
}

impl<'s> Measure<'s> {
    /// Nothing has been measured yet.
    #[must_use]
    pub fn new(scenario: &'s Scenario) -> Self {
        let limit = |(index, l): (LimitIndex, &crate::scenario::ScenarioLimit)| LimitMeasures {
            name: l.name().to_owned(),
            rate: per_second(scenario, index, l.own_rule()),
            capacity: l.own_rule().capacity(),
            ..LimitMeasures::default()
        };
        let limits: Vec<_> = scenario.limits.iter().enumerate().map(limit).collect();

        Self {
            scenario,
            reasons: [0; Reason::ALL.len()],
            accounts: vec![Vec::new(); limits.len()],
            served: vec![Served::default(); scenario.nodes.all.len()],
            stated: vec![Stated::default(); limits.len()],
            measures: Measures { limits, ..Measures::default() },
            central: Buckets::default(),
            queues: Queues::default(),
            central_waits: scenario.workloads.iter().any(|w| w.wait > Nanos::ZERO).then(CentralWaits::default),
            holders: Holders::default(),
            convergence: Durations::default(),
            waits: Durations::default(),
            spans: Spans::default(),
            uptime: Uptime::default(),
            first_crash: None,
            slice: slice_length(scenario),
            granted: BTreeSet::new(),
        }
    }

    /// Takes in an observation.
    pub fn note(&mut self, seen: &Observation<'_>) {
        match seen {
            Observation::Offered(request) => self.offered(request),
            Observation::Decided(decided) => self.decided(decided),
            Observation::Ended { request, .. } => self.holders.end(request),
            Observation::Sent { bytes, .. } => self.measures.traffic.add(*bytes as u64),
            Observation::Converged { took, .. } => self.convergence.add(*took),
            Observation::Bound { at, limit, tokens, .. } => self.bound(*at, *limit, *tokens),
            Observation::Forgotten { limit, key, tokens, .. } => self.account(*limit, *key).forgotten += tokens,
            Observation::Links { .. } => self.spans.note(self.scenario, seen),
            Observation::Fault { at, fault } => {
                self.spans.note(self.scenario, seen);
                self.uptime.until(*at);
                if matches!(fault, Fault::Crashed(_)) {
                    self.first_crash.get_or_insert(*at);
                }
                match fault {
                    Fault::Up(_) => self.uptime.running += 1,
                    Fault::Crashed(_) | Fault::Gone(_) => self.uptime.running = self.uptime.running.saturating_sub(1),
                    _ => {}
                }
            }
            _ => {}
        }
    }

    fn is_after_crash(&self, request: &Request) -> bool {
        self.first_crash.is_some_and(|at| request.at > at)
    }

    fn offered(&mut self, request: &Request) {
        self.measures.offered.add(request.cost);
        let is_after_crash = self.is_after_crash(request);
        let account = self.account(request.limit, request.key);
        account.offered += request.cost;
        account.requests.all += 1;
        account.requests.after_crash += u64::from(is_after_crash);
        self.slice(request.limit, request.at).offered += request.cost;
        if let Some(node) = self.served.get_mut(request.node) {
            node.offered += request.cost;
        }

        if request.attempt > 1 && self.granted.contains(&request.first) {
            return;
        }
        let rule = self.scenario.rule(request.limit, request.key);
        let now = Now { at: Instant::after_start(request.at), wall: WALL_AT_START + request.at.0 };
        let (is_allowed, wait) = if rule.is_concurrency() {
            let wait = self.queues.admit(self.scenario, request);
            (wait.is_some(), wait)
        } else {
            let wait = self.central_waits.as_mut().and_then(|waits| waits.admit(self.scenario, request));
            (self.central.decide(rule, now, request.limit, request.key, request.cost).allowed, wait)
        };
        if let (Some(waits), Some(wait)) = (&mut self.central_waits, wait) {
            waits.offered(request, wait);
        }
        if !is_allowed {
            self.account(request.limit, request.key).requests.keeps_limit = false;
            return;
        }

        self.measures.central.add(request.cost);
        self.measures.limits[request.limit].central += request.cost;
        self.account(request.limit, request.key).central += request.cost;
        self.slice(request.limit, request.at).central += request.cost;
        if let Some(node) = self.served.get_mut(request.node) {
            node.central += request.cost;
        }
        if self.scenario.workloads[usize::from(request.workload)].retry.is_some() {
            self.granted.insert(request.first);
        }
    }

    fn decided(&mut self, decided: &Decided) {
        let Decided { at, request, verdict } = decided;
        self.reasons[verdict.reason as usize] += 1;
        self.waits.add(decided.waited());
        if let Some(waits) = &mut self.central_waits {
            waits.decided(decided);
        }

        let rule = self.scenario.rule(request.limit, request.key);
        let held = rule
            .is_concurrency()
            .then(|| if verdict.allowed { self.holders.begin(request) } else { self.holders.of(request) });
        let free = held.map(|held| rule.capacity() as f64 - held as f64);
        let is_after_crash = self.is_after_crash(request);
        let account = self.account(request.limit, request.key);
        if !verdict.allowed {
            let blamed = !matches!(verdict.reason, Reason::TooLarge | Reason::Unanswered | Reason::Unavailable);
            account.requests.refused += u64::from(blamed);
            account.requests.refused_after_crash += u64::from(blamed && is_after_crash);
            if blamed && free.unwrap_or_else(|| account.excess.level(rule, *at)) >= request.cost as f64 {
                account.false_refusals += 1;
                self.measures.false_refusals.add(request.cost);
            }
            return;
        }

        account.admitted += request.cost;
        let over = free.map_or_else(|| account.excess.admit(rule, *at, request.cost), |free| 0.0 - free.min(0.0));
        self.granted.remove(&request.first);
        self.measures.admitted.add(request.cost);
        if let Some(node) = self.served.get_mut(request.node) {
            node.admitted += request.cost;
        }

        self.stated[request.limit].admitted(*at, request.key, over);
        let slice = self.slice(request.limit, *at);
        slice.admitted += request.cost;
        slice.overshoot = slice.overshoot.max(over);

        let limit = &mut self.measures.limits[request.limit];
        limit.admitted += request.cost;
        limit.holders_max = limit.holders_max.max(held.unwrap_or(0));
        let second = (at.0 / Nanos::SECOND.0) as usize;
        if limit.by_second.len() <= second {
            limit.by_second.resize(second + 1, 0);
        }
        limit.by_second[second] += request.cost;

        if over > limit.overshoot {
            limit.overshoot = over;
            limit.worst_key = Some(self.scenario.shown_key(request.limit, request.key).into_owned());
        }
        let percent = 100.0 * over / rule.capacity() as f64;
        if percent > limit.overshoot_percent {
            limit.overshoot_percent = percent;
            limit.peak = Some(Peak { tokens: over, ..Peak::default() });
        }
    }

    fn bound(&mut self, at: Nanos, limit: LimitIndex, tokens: f64) {
        let uncovered = self.stated[limit].state(at, tokens);
        self.exceeded(limit, uncovered);
        let measured = &mut self.measures.limits[limit];
        measured.bound_max = measured.bound_max.max(tokens);
        let slice = self.slice(limit, at);
        slice.bound = slice.bound.max(tokens);
    }

    fn exceeded(&mut self, limit: LimitIndex, uncovered: Option<Uncovered>) {
        let exceeded = &mut self.measures.limits[limit].bound_exceeded;
        *exceeded = exceeded.max(uncovered.map_or(0.0, |worst| worst.over - worst.stated));
    }

    fn account(&mut self, limit: LimitIndex, key: KeyIndex) -> &mut Account {
        let keys = &mut self.accounts[limit];
        if keys.len() <= key as usize {
            keys.resize(key as usize + 1, Account::EMPTY);
        }
        &mut keys[key as usize]
    }

    fn slice(&mut self, limit: LimitIndex, at: Nanos) -> &mut TimeSlice {
        let place = (at.0 / self.slice.0) as usize;
        let slices = &mut self.measures.limits[limit].slices;
        if slices.len() <= place {
            slices.resize(place + 1, TimeSlice::default());
        }
        &mut slices[place]
    }

    /// Computes the results.
    #[must_use]
    pub fn finish(mut self) -> Measures {
        let end = self.scenario.end().since(self.scenario.start());
        self.uptime.until(end);

        for limit in 0..self.stated.len() {
            let uncovered = self.stated[limit].uncovered();
            self.exceeded(limit, uncovered);
            self.classify(limit);
            self.measures.limits[limit].most_refused = self.most_denied(limit);
            let keys = self.accounts[limit].iter().map(|account| account.requests);
            self.measures.limits[limit].wrong_refusals = WrongDenials::of(keys);
            self.measures.limits[limit].forgotten = self.accounts[limit].iter().map(|a| a.forgotten).max().unwrap_or(0);
            // all plots of a scenario have the same length, whatever was observed last
            let last = Nanos(end.0.saturating_sub(1));
            self.slice(limit, last);
            let LimitMeasures { slices, refused, peak, .. } = &mut self.measures.limits[limit];
            *refused = Shortfall::of(slices, self.slice);
            if let Some(peak) = peak {
                peak.locate(slices, self.slice);
            }
        }

        let counts = Reason::ALL.iter().zip(self.reasons);
        let over = self.accounts.iter().flatten().map(|a| a.admitted.saturating_sub(a.central)).sum();
        let served = |of: fn(&Served) -> u64| {
            let nodes = self.served.iter().filter(|s| s.offered > 0);
            jain(nodes.map(move |s| of(s) as f64 / s.offered as f64))
        };

        Measures {
            reasons: counts.map(|(reason, count)| (reason.as_str().to_owned(), count)).collect(),
            over_admitted: over,
            wrong_refusals: WrongDenials::of(self.accounts.iter().flatten().map(|account| account.requests)),
            fairness: served(|s| s.admitted),
            fairness_oracle: served(|s| s.central),
            share_error: share_error(&self.served),
            node_seconds: self.uptime.seconds,
            convergence: self.convergence.spread(),
            waits: self.waits.spread(),
            queueing: self.central_waits.map(|waits| waits.results).unwrap_or_default(),
            spans: self.spans.finish(end),
            slice_ms: self.slice.0 as f64 / 1e6,
            ..self.measures
        }
    }

    fn most_denied(&self, limit: LimitIndex) -> Vec<DeniedKey> {
        const NAMED_MAX: usize = 5;
        let keys = self.accounts[limit].iter().map(|account| account.requests).zip(0..);
        let mut refused: Vec<_> = keys.filter(|(requests, _)| requests.refused > 0).collect();
        refused.sort_by_key(|(requests, _)| std::cmp::Reverse(requests.refused));
        let named = |(KeyRequests { all, refused, .. }, key)| DeniedKey {
            key: self.scenario.shown_key(limit, key).into_owned(),
            requests: all,
            refused,
        };
        refused.into_iter().take(NAMED_MAX).map(named).collect()
    }

    fn classify(&mut self, limit: LimitIndex) {
        let lasts = self.scenario.duration.as_secs_f64();
        let named = |name: &str| KeyClass { name: name.to_owned(), ..KeyClass::default() };
        let mut classes = [named("below the limit"), named("above the limit")];
        for (key, account) in self.accounts[limit].iter().enumerate().filter(|(_, a)| a.offered > 0) {
            let rate = per_second(self.scenario, limit, self.scenario.rule(limit, key as KeyIndex));
            let class = &mut classes[usize::from(account.offered as f64 >= rate * lasts)];
            class.keys += 1;
            class.keys_over += u64::from(account.excess.worst() > 0.0);
            class.overshoot = class.overshoot.max(account.excess.worst());
            class.offered += account.offered;
            class.admitted += account.admitted;
            class.central += account.central;
            class.false_refusals += account.false_refusals;
        }
        self.measures.limits[limit].classes = classes.into_iter().filter(|c| c.keys > 0).collect();
    }
}

/// The tokens that a rule of that limit allows in a second. Under a concurrency, its first workload says how long each
/// is held.
fn per_second(scenario: &Scenario, limit: LimitIndex, rule: &Rule) -> f64 {
    let lasts = scenario.workloads.iter().find(|workload| workload.limit == limit).and_then(|workload| workload.lasts);
    lasts.map_or_else(|| rule.rate().per_second(), |lasts| rule.capacity() as f64 / lasts.as_secs_f64())
}

/// See [`Measures::share_error`].
fn share_error(served: &[Served]) -> f64 {
    let sum = |of: fn(&Served) -> u64| served.iter().map(of).sum::<u64>().max(1) as f64;
    let admitted = sum(|s| s.admitted);
    let offered = sum(|s| s.offered);
    let errors = served.iter().map(|s| (s.admitted as f64 / admitted - s.offered as f64 / offered).abs());
    errors.fold(0.0, f64::max)
}

/// Jain's index of fairness: 1 if all parts are equal, 1/n if one of n has everything, and 1 if there is nothing.
fn jain(parts: impl Iterator<Item = f64>) -> f64 {
    let mut n = 0.0;
    let mut sum = 0.0;
    let mut squares = 0.0;
    for part in parts {
        n += 1.0;
        sum += part;
        squares += part * part;
    }
    if squares > 0.0 { sum * sum / (n * squares) } else { 1.0 }
}

#[cfg(test)]
mod tests;
