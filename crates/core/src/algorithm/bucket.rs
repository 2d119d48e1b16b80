//! Token bucket and leaky bucket: a level that grows with time.

use crate::amount::Amount;
use crate::limit::Fill;
use crate::time::{Instant, Nanos};

/// The level at an instant. Both algorithms share it: what drains from a leaky bucket is what refills a token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bucket {
    level: Amount,
    at: Instant,
}

impl Bucket {
    pub(super) const fn new(level: Amount, at: Instant) -> Self {
        Self { level, at }
    }

    #[inline(always)]
    pub(super) fn level(self, fill: &Fill, capacity: Amount, now: Instant) -> Amount {
        if self.level >= capacity {
            return capacity;
        }
        (self.level + fill.refilled(capacity, now.since(self.at))).min(capacity)
    }

    /// The instant never moves back. Callers read the clock before they lock the key, so `now` may lie before it, and
    /// the time in between would be refilled twice.
    #[inline]
    pub(super) fn set(&mut self, level: Amount, now: Instant) {
        *self = Self { level, at: self.at.max(now) };
    }

    /// Moves the instant only if the bucket is full or has had the time to fill. Otherwise every grant would lose a
    /// part of the refill to rounding.
    #[inline]
    pub(super) fn spend(&mut self, fill: &Fill, capacity: Amount, now: Instant, level: Amount, amount: Amount) {
        if level >= capacity || now.since(self.at) >= fill.time() {
            self.set(level - amount, now);
        } else {
            self.level -= amount;
        }
    }

    #[inline(always)]
    pub(super) fn wait_for(self, fill: &Fill, capacity: Amount, now: Instant, amount: Amount) -> Nanos {
        let missing = amount - self.level;
        if missing <= Amount::ZERO { Nanos::ZERO } else { self.at.plus(fill.time_for(capacity, missing)).since(now) }
    }
}
