//! Token bucket and leaky bucket: a level that grows with time.

use crate::fill::Fill;
use crate::time::Nanos;

/// The level at an instant. Both algorithms share it: what drains from a leaky bucket is what refills a token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bucket {
    level: i64,
    at: Nanos,
}

impl Bucket {
    pub(super) const fn new(level: i64, at: Nanos) -> Self {
        Self { level, at }
    }

    #[inline(always)]
    pub(super) fn level(self, fill: &Fill, capacity: i64, now: Nanos) -> i64 {
        if self.level >= capacity {
            return capacity;
        }
        self.level.saturating_add(fill.refilled(capacity, now.since(self.at))).min(capacity)
    }

    /// Moves the instant only if the bucket is full or has had the time to fill. Otherwise every grant would lose a
    /// part of the refill to rounding.
    #[inline]
    pub(super) fn spend(&mut self, fill: &Fill, capacity: i64, now: Nanos, level: i64, amount: i64) {
        if level >= capacity || now.since(self.at) >= fill.time() {
            *self = Self { level: level.saturating_sub(amount), at: now };
        } else {
            self.level = self.level.saturating_sub(amount);
        }
    }

    #[inline(always)]
    pub(super) fn wait_for(self, fill: &Fill, capacity: i64, now: Nanos, amount: i64) -> Nanos {
        let missing = amount.saturating_sub(self.level);
        if missing <= 0 { Nanos::ZERO } else { self.at.plus(fill.time_for(capacity, missing)).since(now) }
    }
}
