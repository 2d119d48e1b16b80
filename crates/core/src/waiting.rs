//! Requests that wait for tokens, in order of arrival, found by key and by time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::decision::{Check, Decision, LimitRef, Reason};
use crate::key::KeyId;
use crate::limit::Rule;
use crate::time::{Instant, Nanos};

/// The shortest time until a retry, unless tokens arrive.
const SOONEST: Nanos = Nanos(100_000);
/// A request that waits for peers is retried after a round trip, clamped to these bounds.
const LOOK_AGAIN: (Nanos, Nanos) = (Nanos::from_millis(20), Nanos::from_millis(200));

/// A [`Check`] that owns its strings.
#[derive(Clone, Debug)]
pub(crate) struct Owned {
    /// The request's own rule, or else the name of a configured limit.
    limit: Result<Arc<Rule>, Box<str>>,
    plan: Option<Box<str>>,
    key: Box<str>,
    cost: u64,
    priority: Box<str>,
}

impl Owned {
    pub fn new(check: &Check<'_>) -> Self {
        Self {
            limit: match check.limit {
                LimitRef::Inline(rule) => Ok(Arc::clone(rule)),
                LimitRef::Named(name) | LimitRef::Plan(name, _) => Err(name.into()),
            },
            plan: if let LimitRef::Plan(_, plan) = check.limit { Some(plan.into()) } else { None },
            key: check.key.into(),
            cost: check.cost,
            priority: check.priority.into(),
        }
    }

    pub fn as_check(&self) -> Check<'_> {
        let limit = match &self.limit {
            Ok(rule) => LimitRef::Inline(rule),
            Err(name) => LimitRef::Named(name).or_plan(self.plan.as_deref()),
        };
        Check { limit, key: &self.key, cost: self.cost, priority: &self.priority }
    }
}

/// A waiting request: one check, or several that are granted together or not at all.
#[derive(Clone, Debug)]
pub struct Request {
    checks: Vec<Owned>,
    /// The keys of the checks.
    pub keys: Vec<KeyId>,
    /// The decisions of the last attempt, one for each check.
    pub refused: Vec<Decision>,
    /// When the request arrived. `wait` is how long its caller is willing to wait.
    start: Instant,
    wait: Nanos,
    /// When the request was last tried.
    tried: Instant,
}

impl Request {
    /// A request that was refused just now.
    #[must_use]
    pub fn new(checks: &[Check<'_>], keys: Vec<KeyId>, refused: Vec<Decision>, start: Instant, wait: Nanos) -> Self {
        Self { checks: checks.iter().map(Owned::new).collect(), keys, refused, start, wait, tried: start }
    }

    /// The request's checks.
    #[must_use]
    pub fn checks(&self) -> Vec<Check<'_>> {
        self.checks.iter().map(Owned::as_check).collect()
    }

    /// Records another refusal.
    pub fn refuse(&mut self, refused: Vec<Decision>, now: Instant) {
        (self.refused, self.tried) = (refused, now);
    }

    /// When to retry if no tokens arrive. `None` if the request may wait no longer.
    #[must_use]
    pub fn next(&self, now: Instant) -> Option<Instant> {
        next(&self.refused, self.start, self.wait, now)
    }

    /// Whether the request may wait no longer and its last decision still holds, because no tokens can have arrived
    /// since.
    #[must_use]
    pub fn is_settled(&self, now: Instant) -> bool {
        let is_over = |d: &Decision| d.reason != Some(Reason::Unconfirmed) && self.tried.plus(d.retry_after) > now;
        self.next(now).is_none() && awaited(&self.refused).all(is_over)
    }
}

/// How long a refused request may wait in total, if its caller is willing to wait for `wait`.
#[must_use]
pub fn hold_time(decision: &Decision, wait: Nanos) -> Nanos {
    match decision.reason {
        Some(Reason::TooLarge | Reason::Banned) | None => Nanos::ZERO,
        // a dry run reports what an enforced limit would do, so it also waits for peers
        Some(Reason::Unconfirmed) if decision.allowed => decision.confirm_wait,
        Some(Reason::Unconfirmed) => wait.max(decision.confirm_wait),
        Some(Reason::OverLimit | Reason::Partition) if decision.allowed => Nanos::ZERO,
        Some(Reason::OverLimit | Reason::Partition) => wait,
    }
}

/// The decisions that a request waits for. A dry run refuses nothing. So the decision of a dry run is awaited only if
/// all checks are allowed, and only while peers may still have the tokens for it.
fn awaited(decisions: &[Decision]) -> impl Iterator<Item = &Decision> {
    let is_granted = decisions.iter().all(|d| d.allowed);
    decisions.iter().filter(move |d| match is_granted {
        true => d.reason == Some(Reason::Unconfirmed),
        false => !d.allowed && d.reason.is_some(),
    })
}

/// When to retry after these refusals. `None` if waiting any longer is useless.
#[must_use]
pub fn next(refused: &[Decision], start: Instant, wait: Nanos, now: Instant) -> Option<Instant> {
    // all checks must be granted, so the shortest wait counts
    let until = awaited(refused).map(|d| start.plus(hold_time(d, wait))).min()?;
    let again = awaited(refused).map(|d| match d.reason {
        Some(Reason::OverLimit) => now.plus(d.retry_after.max(SOONEST)),
        // a response from a peer triggers a retry at once
        _ => now.plus(d.retry_after.clamp(LOOK_AGAIN.0, LOOK_AGAIN.1)),
    });
    let again = again.max();
    (until > now).then(|| again.map_or(until, |again| again.min(until)))
}

/// All requests that wait.
#[derive(Debug, Default)]
pub struct Waiting {
    requests: BTreeMap<u64, (Request, Instant)>,
    by_key: BTreeSet<(KeyId, u64)>,
    by_time: BTreeSet<(Instant, u64)>,
}

impl Waiting {
    /// Whether no request waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Adds a request, to be retried at `next`. `ticket` identifies the request, and later requests must have higher
    /// tickets.
    pub fn add(&mut self, ticket: u64, request: Request, next: Instant) {
        self.by_key.extend(request.keys.iter().map(|key| (*key, ticket)));
        self.by_time.insert((next, ticket));
        self.requests.insert(ticket, (request, next));
    }

    /// Removes a request.
    pub fn remove(&mut self, ticket: u64) -> Option<Request> {
        let (request, next) = self.requests.remove(&ticket)?;
        request.keys.iter().for_each(|key| {
            self.by_key.remove(&(*key, ticket));
        });
        self.by_time.remove(&(next, ticket));
        Some(request)
    }

    /// The tickets of the requests that wait for a key, in order of arrival.
    #[must_use]
    pub fn of(&self, key: KeyId) -> Vec<u64> {
        self.by_key.range((key, 0)..=(key, u64::MAX)).map(|(_, ticket)| *ticket).collect()
    }

    /// The tickets of all requests.
    #[must_use]
    pub fn all(&self) -> Vec<u64> {
        self.requests.keys().copied().collect()
    }

    /// The tickets of the requests that are due for a retry.
    #[must_use]
    pub fn due(&self, now: Instant) -> Vec<u64> {
        self.by_time.range(..=(now, u64::MAX)).map(|(_, ticket)| *ticket).collect()
    }

    /// When the next retry is due.
    #[must_use]
    pub fn next(&self) -> Option<Instant> {
        self.by_time.first().map(|(at, _)| *at)
    }
}
