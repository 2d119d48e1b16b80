//! Token bucket and leaky bucket: a level that grows with time.

use crate::model::amount::Amount;
use crate::model::limit::Fill;
use crate::model::time::{Instant, Nanos};

/// A bucket's level at an instant. Both algorithms use this type: what drains from a leaky bucket is what refills a
/// token bucket.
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

    /// Sets the level, but never moves the bucket's instant back. Callers read the clock before they lock the key, so
    /// `now` may lie before the stored instant. The time in between would otherwise be refilled twice.
    #[inline]
    pub(super) fn set(&mut self, level: Amount, now: Instant) {
        *self = Self { level, at: self.at.max(now) };
    }

    /// Takes `amount`. `level` must be the bucket's level at `now`.
    ///
    /// The refill since the stored instant is rounded down. If every grant stored the new level with a new instant,
    /// every grant would lose that fraction. So unless the bucket is full, the instant moves only by whole fill times.
    #[inline]
    pub(super) fn spend(&mut self, fill: &Fill, capacity: Amount, now: Instant, level: Amount, amount: Amount) {
        let passed = now.since(self.at);
        if level >= capacity {
            self.set(level - amount, now);
        } else if passed >= fill.time() {
            let rest = Nanos(passed.0 % fill.time().0);
            self.set(level - amount - fill.refilled(capacity, rest), now.minus(rest));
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
