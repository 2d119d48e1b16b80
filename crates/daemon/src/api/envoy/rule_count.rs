//! Gives a descriptor one count, whether or not it comes with a limit of its own.
//!
//! A descriptor with its own limit is decided under a rule that the request defines. That rule has a separate count,
//! and its accuracy holds among such requests. If a configured rule with the same windows matches the descriptor too,
//! the hits are also charged to that rule, and the descriptor's own limit applies to that rule's count.

use std::sync::{Arc, LazyLock};

use spillgate_core::decision::{Check, Decision, LimitRef, Reason};
use spillgate_core::limit::{Algorithm, Origin, Rule, RuleSpec};
use spillgate_core::time::Nanos;

use super::grpc::{Failure, of_problem};
use super::take_in_full;
use crate::api::Api;

/// The count that a descriptor with its own limit has under the configured rule.
#[derive(PartialEq, Eq)]
pub(super) struct RuleCount {
    limit: String,
    key: String,
    /// The capacity of the descriptor's own limit.
    own_capacity: u64,
    /// Whether the descriptor's own limit is switched off.
    is_off: bool,
    /// The length of the running window.
    window: Nanos,
}

/// What a [`RuleCount`] leaves of the descriptor's own limit.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    remaining: u64,
    /// The time until the window ends, or until the key's ban does.
    reset_after: Nanos,
    /// Why the count denies the hits, if it does.
    pub denial: Option<Reason>,
}

/// A check that is always denied. It stands in for a descriptor that its [`RuleCount`] denies. So the request's other
/// descriptors are decided without taking tokens, and the metrics count a denial.
pub(super) fn denied_check() -> Check<'static> {
    static BLOCKED: LazyLock<Arc<Rule>> = LazyLock::new(|| {
        let spec = RuleSpec::new(Algorithm::FixedWindow, "0/s".parse().expect("it is a rate"));
        Arc::new(Rule::new("blocked", Origin::Inline, spec).expect("it is a rule"))
    });
    Check { limit: LimitRef::Inline(&BLOCKED), key: "-", cost: 1, priority: "normal" }
}

impl RuleCount {
    /// The count of `key` under the configured `limit`. `None` unless it has the same windows as the `own` rule.
    pub fn find(api: &Api, limit: &str, key: String, own: &Rule) -> Option<Self> {
        let now = api.driver.now();
        let rule = api.driver.node().usage(LimitRef::Named(limit), &key, now).ok()?.rule;
        // a bucket would keep the debt from a higher limit for good
        let has_windows = matches!(rule.algorithm(), Algorithm::FixedWindow | Algorithm::CalendarWindow);
        let window = |rule: &Rule| [0, 1].map(|later| rule.part_start(rule.part_at(now.wall) + later));
        let is_shared = has_windows && rule.has_counts() && own.has_counts() && window(&rule) == window(own);
        let own_capacity = own.capacity();
        let window = own.window_at(now.wall);
        let is_off = api.driver.node().table().is_off(own.limit(), Origin::Inline);
        is_shared.then(|| Self { is_off, limit: limit.to_owned(), key, own_capacity, window })
    }

    /// Reads the count, and tells whether the descriptor's own limit has room for `hits` more. This is no check, so the
    /// metrics don't count it.
    pub async fn read(&self, api: &Api, hits: u64) -> Result<Reading, Failure> {
        let failure = |error| of_problem(api.problem(&error));
        let stored = api.driver.stored_state(self.limit(), &self.key).await.map_err(failure)?;
        let now = api.driver.now();
        let mut usage = api.driver.node().usage(self.limit(), &self.key, now).map_err(failure)?;
        if let Some(stored) = stored {
            usage.set_used(stored.used, stored.decision.reset_after, stored.wall);
        }

        if let Some(until) = usage.rule.banned_until()
            && usage.rule.spec().enforce
        {
            let reset_after = Nanos::from_millis(until).since(Nanos(now.wall));
            return Ok(Reading { remaining: 0, reset_after, denial: Some(Reason::Banned) });
        }
        Ok(Reading {
            remaining: self.own_capacity.saturating_sub(usage.used),
            reset_after: Nanos(usage.resets_at.unwrap_or_default()).since(Nanos(now.wall)),
            denial: (!self.is_off && usage.used.saturating_add(hits) > self.own_capacity).then_some(Reason::OverLimit),
        })
    }

    /// Charges the hits that the descriptor has `taken` under its own limit. Updates the decision under that limit,
    /// `own`, with the `reading` from before.
    pub async fn settle(&self, api: &Api, taken: u64, reading: &Reading, own: &mut Decision) -> Result<(), Failure> {
        if taken > 0 {
            take_in_full(api, &Check { limit: self.limit(), key: &self.key, cost: taken, priority: "normal" }).await?;
        }

        let remaining = reading.remaining.saturating_sub(taken);
        if reading.denial.is_some() {
            own.allowed = false;
            own.reason = reading.denial;
            own.retry_after = reading.reset_after;
            own.capacity = self.own_capacity;
            own.window = self.window;
            own.remaining = remaining;
        }
        own.remaining = own.remaining.min(remaining);
        own.reset_after = own.reset_after.max(reading.reset_after);
        Ok(())
    }

    /// Gives `hits` back.
    pub async fn refund(&self, api: &Api, hits: u64) -> Result<(), Failure> {
        let refunded = api.driver.refund(self.limit(), &self.key, hits).await;
        refunded.map(drop).map_err(|e| of_problem(api.problem(&e)))
    }

    /// The configured limit.
    pub fn limit(&self) -> LimitRef<'_> {
        LimitRef::Named(&self.limit)
    }
}
