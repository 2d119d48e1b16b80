//! A request that waits, and the queues in which it belongs.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::crdt::lease_state::{LeaseId, Terms};
use crate::model::amount::Amount;
use crate::model::decision::{Check, Decision, LimitRef, Reason};
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos, Now};
use crate::requests::leases::Context;
use crate::requests::needed;
use crate::requests::queues::deadlines::{SOONEST, awaited, next};
use crate::table::Table;

/// A request for a lease that waits for a peer's piece is tried this often.
const TRY_LEASE_EVERY: Nanos = Nanos::from_millis(10);

/// A [`LimitRef`] that owns its parts.
#[derive(Clone, Debug)]
enum OwnedLimit {
    Named(Box<str>),
    Plan(Box<str>, Box<str>),
    Inline(Arc<Rule>),
}

/// A [`Check`] that owns its strings.
#[derive(Clone, Debug)]
struct Owned {
    limit: OwnedLimit,
    key: Box<str>,
    cost: u64,
    priority: Box<str>,
}

impl Owned {
    fn new(check: &Check<'_>) -> Self {
        Self {
            limit: match check.limit {
                LimitRef::Named(name) => OwnedLimit::Named(name.into()),
                LimitRef::Plan(name, plan) => OwnedLimit::Plan(name.into(), plan.into()),
                LimitRef::Inline(rule) => OwnedLimit::Inline(Arc::clone(rule)),
            },
            key: check.key.into(),
            cost: check.cost,
            priority: check.priority.into(),
        }
    }

    fn as_check(&self) -> Check<'_> {
        let limit = match &self.limit {
            OwnedLimit::Named(name) => LimitRef::Named(name),
            OwnedLimit::Plan(name, plan) => LimitRef::Plan(name, plan),
            OwnedLimit::Inline(rule) => LimitRef::Inline(rule),
        };
        Check { limit, key: &self.key, cost: self.cost, priority: &self.priority }
    }
}

/// A request's place in the queue of a key.
#[derive(Clone, Debug)]
pub struct QueueEntry {
    pub key: KeyId,
    pub rule: Arc<Rule>,
    /// The tokens that the request's priority must leave. The fewer, the higher the priority.
    pub reserved: u64,
    pub cost: u64,
    /// The time from the last attempt until refill gives this node's slice enough tokens for the request.
    pub refilled_in: Nanos,
}

impl QueueEntry {
    pub fn is_same(&self, other: &Self) -> bool {
        (self.key, self.reserved, self.cost) == (other.key, other.reserved, other.cost)
    }
}

/// A waiting request: one check, several that are granted together or not at all, or a request for a lease.
#[derive(Debug)]
pub struct Waiter {
    checks: Vec<Owned>,
    /// The terms of a lease under a concurrency limit.
    pub terms: Option<Terms>,
    /// The keys of the checks.
    pub keys: Vec<KeyId>,
    /// The decisions of the last attempt, one for each check.
    pub denied: Vec<Decision>,
    /// The queues that the request is in. Empty if it waits outside any queue.
    pub places: Vec<QueueEntry>,
    /// The tokens that the request has claimed of each key, see [`Self::claim`].
    claims: Vec<(KeyId, u64)>,
    /// When the request arrived. `wait` is how long its caller is willing to wait.
    pub start: Now,
    pub wait: Nanos,
    /// When the request was last tried.
    pub tried: Instant,
}

impl Waiter {
    /// A request that was denied just now.
    pub fn new(
        table: &Table,
        checks: &[Check<'_>],
        terms: Option<Terms>,
        denied: Vec<Decision>,
        wait: Nanos,
        now: Now,
    ) -> Self {
        let mut waiter = Self {
            checks: checks.iter().map(Owned::new).collect(),
            terms,
            keys: Vec::new(),
            denied,
            places: Vec::new(),
            claims: Vec::new(),
            start: now,
            wait,
            tried: now.at,
        };
        waiter.hash_keys(table);
        waiter
    }

    /// Computes the ids of the keys. They change when the node joins a cluster.
    pub fn hash_keys(&mut self, table: &Table) {
        let ids = self.checks.iter().map(Owned::as_check).map(|check| table.key_id(check.limit, check.key));
        self.keys = ids.map(|id| if self.terms.is_some() { id.of_slots() } else { id }).collect();
    }

    /// Claims the request's tokens if it waits outside any queue, and its keys have them. See
    /// [`crate::table::QueuedTokens::claimed`].
    pub fn claim(&mut self, table: &Table) {
        debug_assert!(self.claims.is_empty(), "a request claims its tokens only once");
        let is_fetching = awaited(&self.denied).all(|decision| decision.awaits_peers() && decision.has_tokens);
        if !self.places.is_empty() || !is_fetching {
            return;
        }
        for (key, decision) in self.keys.iter().zip(&self.denied) {
            let is_open = !decision.allowed || decision.awaits_peers();
            if is_open {
                table.lock(*key).claim(*key, decision.cost);
                self.claims.push((*key, decision.cost));
            }
        }
    }

    pub const fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// Undoes [`Self::claim`].
    pub fn release_claims(&mut self, table: &Table) {
        for (key, tokens) in self.claims.drain(..) {
            table.lock(key).release_claim(key, tokens);
        }
    }

    /// Keeps the `decisions` of another attempt.
    ///
    /// Such an attempt ignores all claims, because it can't tell the earlier ones from the later ones. So the attempt that
    /// begins a wait for peers settles how long that wait may be.
    pub fn note_attempt(&mut self, mut decisions: Vec<Decision>, now: Instant) {
        for (decision, before) in decisions.iter_mut().zip(&self.denied) {
            if before.reason == Some(Reason::Unconfirmed) {
                decision.has_tokens &= before.has_tokens;
                if decision.reason == before.reason {
                    decision.confirm_wait = before.confirm_wait;
                }
            }
        }
        self.denied = decisions;
        self.tried = now;
    }

    pub fn checks(&self) -> Vec<Check<'_>> {
        self.checks.iter().map(Owned::as_check).collect()
    }

    /// Whether the request is for that lease.
    pub fn is_for(&self, id: LeaseId) -> bool {
        self.terms.as_ref().is_some_and(|terms| terms.id == id)
    }

    /// Whether the request is a single check that waits for the refill of a bucket.
    pub fn waits_for_bucket(&self) -> bool {
        self.checks.len() == 1 && self.places.iter().all(|place| !place.rule.algorithm().windowed())
    }

    /// Returns the response to a request that stops waiting without another attempt.
    ///
    /// A request for a lease is denied even under a dry run, because no lease is made for it.
    pub fn last_decisions(mut self) -> Vec<Decision> {
        if self.terms.is_some() {
            for decision in &mut self.denied {
                decision.allowed = false;
            }
        }
        self.denied
    }

    /// The end of the caller's wait.
    pub const fn deadline(&self) -> Instant {
        self.start.at.plus(self.wait)
    }

    /// Whether the caller's wait is over. The request may still wait for a peer's piece.
    pub fn is_overdue(&self, now: Instant) -> bool {
        now >= self.deadline()
    }

    /// When to retry if no tokens arrive. `None` if the request may wait no longer.
    pub fn next(&self, now: Instant) -> Option<Instant> {
        next(&self.denied, self.start.at, self.wait, now)
    }

    /// The time until the next attempt of a request that is first in a queue or past its deadline. It is at most
    /// `longest` under a rate.
    pub fn pause(&self, longest: Nanos) -> Nanos {
        let lease_awaits_piece =
            self.terms.is_some() && self.denied.iter().any(|decision| decision.reason != Some(Reason::OverLimit));
        if lease_awaits_piece {
            return TRY_LEASE_EVERY;
        }
        let refilled_in = self.places.iter().map(|place| place.refilled_in).max().filter(|time| *time > Nanos::ZERO);
        refilled_in.map_or(longest, |time| time.clamp(SOONEST, longest))
    }

    /// Returns the queues in which the request belongs after its last attempt.
    ///
    /// A batch waits only in the queues of the keys that have denied it. Otherwise a batch that waits for one
    /// customer's key would hold up a key that all customers share.
    ///
    /// A batch does keep its place in a queue if its remaining wait is no longer than that key takes to refill the
    /// cost. Otherwise it could lose its place at one key each time that it waits for the other.
    pub fn find_places(&self, cx: &Context<'_>, now: Now) -> Vec<QueueEntry> {
        let checks = self.checks.iter().map(Owned::as_check).zip(&self.keys).zip(&self.denied);
        if self.terms.is_some() {
            let place = |((check, key), _): ((Check<'_>, &KeyId), _)| {
                let rule = cx.rule_of(&check, now).ok()?;
                Some(QueueEntry { key: *key, rule, reserved: 0, cost: check.cost, refilled_in: Nanos::ZERO })
            };
            return checks.filter_map(place).collect();
        }
        if self.is_overdue(now.at) {
            return Vec::new();
        }
        let is_denial = |decision: &Decision| !decision.allowed && decision.reason.is_some();
        let longest = self.denied.iter().filter(|d| is_denial(d)).map(|d| d.retry_after).max().unwrap_or(Nanos::MAX);
        let is_kept = |key| self.places.iter().any(|at| at.key == key && longest <= at.rule.rate().time_for(at.cost));
        let mut wanted = BTreeMap::new();
        for ((check, key), decision) in checks {
            let (sum, is_needed) = wanted.entry(*key).or_insert((Check { cost: 0, ..check }, is_kept(*key)));
            sum.cost += check.cost;
            *is_needed |= is_denial(decision);
        }
        let needed = wanted.into_iter().filter(|(_, (_, is_needed))| *is_needed);
        let places = needed.map(|(key, (check, _))| self.place_under_rate(cx, key, &check, now));
        places.collect::<Option<_>>().unwrap_or_default()
    }

    /// The request's place in the queue of a key. `None` if refill can't bring the tokens before the wait ends.
    ///
    /// Also `None` if refill plays no part, for example if the cost is 0, the rate is blocked, or the key is banned or
    /// has no entry.
    fn place_under_rate(&self, cx: &Context<'_>, key: KeyId, check: &Check<'_>, now: Now) -> Option<QueueEntry> {
        let mut shard = cx.table().lock(key);
        let summary = cx.limiter.summary().get();
        let has_tokens = |rule: &Rule| {
            !rule.rate().is_blocked_or_unlimited() && !rule.is_concurrency() && rule.banned_until().is_none()
        };
        let has_tokens = shard.rule(key, check.limit, check.key, now).is_ok_and(|rule| has_tokens(&rule));
        if check.cost == 0 || !has_tokens {
            return None;
        }
        let index = shard.index_of(key)?;
        let entry = shard.at(index, now);
        let rule = Arc::clone(entry.rule());
        let reserved = entry.rule().reserved(check.priority)?;
        let all = Amount::tokens(check.cost + reserved);
        let refilled_in = entry.wait_for(needed(entry, Amount::tokens(check.cost), reserved), now);
        // The shares of silent members can't be borrowed, so only the other members' part of the limit is in reach.
        let summary = cx.limiter.summary().for_rule(summary, &rule);
        let heard = summary.members.saturating_sub(summary.silent);
        let is_in_reach = all <= rule.whole().scaled(heard.into(), summary.members.max(1).into());
        let together = if is_in_reach { entry.wait_for_level(all, now) } else { Nanos::MAX };
        let soonest = refilled_in.min(together).max(entry.used_up_for(Amount::tokens(check.cost), now, summary));
        if soonest > self.deadline().since(now.at) {
            return None;
        }
        Some(QueueEntry { key, rule, reserved, cost: check.cost, refilled_in })
    }
}
