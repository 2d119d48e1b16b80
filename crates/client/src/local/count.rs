//! The count of one key in the process.

use std::time::{Duration, Instant};

use super::policy::Policy;
use crate::{Check, Counted, Decision};

#[derive(Clone, Copy)]
pub(super) struct Count {
    pub used: f64,
    /// When a bucket was last refilled, or since when a window is known.
    since: Instant,
    /// How many milliseconds the window had run by then.
    age: f64,
}

/// A count that goes on from what a node last said of the key.
pub(super) struct Report {
    pub count: Count,
    pub policy: Policy,
    /// The hash of the plan that the request has named.
    pub plan: Option<u64>,
    at: Instant,
    /// After this time, all tokens that the node has counted are back.
    reset_after: Duration,
    /// The tokens that the process has taken since.
    own: f64,
}

impl Count {
    pub fn new() -> Self {
        Self { used: 0.0, since: Instant::now(), age: 0.0 }
    }

    /// The count without the tokens that have come back.
    pub fn refilled(self, policy: Policy) -> Self {
        let now = Instant::now();
        let passed = (now - self.since).as_secs_f64() * 1000.0;
        if policy.is_bucket {
            return Self {
                used: (self.used - passed / policy.window * policy.capacity).max(0.0),
                since: now,
                age: 0.0,
            };
        }
        if self.used > 0.0 && self.age + passed < policy.window { self } else { Self::new() }
    }

    pub fn lower(&mut self, cost: u64) {
        self.used = (self.used - cost as f64).max(0.0);
    }

    pub fn describe(self, Policy { capacity, window, is_bucket }: Policy, check: &Check, allowed: bool) -> Counted {
        let time_for = |tokens: f64| {
            let time =
                if is_bucket { tokens * window / capacity } else { window - self.age - millis_since(self.since) };
            if tokens > 0.0 && capacity > 0.0 { time.ceil() as u64 } else { 0 }
        };
        let cost = check.cost as f64;
        let missing = if allowed { 0.0 } else { self.used + cost - capacity };

        let decision = Decision {
            capacity: capacity as u64,
            remaining: (capacity - self.used).max(0.0) as i64,
            retry_after_ms: (cost <= capacity).then(|| time_for(missing)),
            reset_after_ms: time_for(self.used),
            ..check.unanswered(allowed)
        };
        Counted { decision, used: self.used.ceil() as u64 }
    }
}

impl Report {
    pub fn new(used: f64, reset_after_ms: u64, policy: Policy, plan: Option<u64>) -> Self {
        let at = Instant::now();
        let count = Count { used, since: at, age: policy.window - reset_after_ms as f64 };
        Self { count, policy, plan, at, reset_after: Duration::from_millis(reset_after_ms), own: 0.0 }
    }

    /// The count without the tokens that have come back.
    pub fn refilled(&self, policy: Policy) -> Count {
        let mut count = self.count.refilled(policy);
        if self.at.elapsed() >= self.reset_after {
            count.used = count.used.min(self.own);
        }
        count
    }

    /// Goes on from a `count` that includes the `cost`.
    pub fn take(&mut self, count: Count, cost: u64) {
        self.count = count;
        self.own += cost as f64;
    }
}

pub(super) fn millis_since(then: Instant) -> f64 {
    then.elapsed().as_secs_f64() * 1000.0
}
