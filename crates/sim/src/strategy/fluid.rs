//! A bucket for fractions of tokens. Its rate and size can change, for strategies that give a node a changing part of a
//! limit.

use spillgate_core::limit::Rule;
use spillgate_core::time::Nanos;

use crate::observe::{Reason, Verdict};

/// A bucket whose level is a floating-point number.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fluid {
    level: f64,
    at: Nanos,
}

impl Fluid {
    /// Creates a full bucket.
    pub const fn full(size: f64, now: Nanos) -> Self {
        Self { level: size, at: now }
    }

    /// Refills the bucket at `rate` tokens a second, or drains it if `rate` is negative. The level stays between 0 and
    /// `size`.
    pub fn settle(&mut self, now: Nanos, rate: f64, size: f64) {
        let come = rate * now.since(self.at).as_secs_f64();
        self.level = (self.level + come).clamp(0.0, size.max(0.0));
        self.at = self.at.max(now);
    }

    /// Takes `cost` tokens if there are enough.
    pub fn take(&mut self, cost: u64, rate: f64) -> Verdict {
        let lacking = cost as f64 - self.level;
        // a smaller difference is only a rounding error
        if lacking <= 1e-9 {
            self.level -= cost as f64;
            return Verdict::ALLOWED;
        }
        let wait = lacking / rate * 1e9;
        let retry_after = if wait.is_finite() && wait > 0.0 { Nanos(wait as u64) } else { Nanos::ZERO };
        Verdict { retry_after, ..Verdict::denied(Reason::OverLimit) }
    }
}

/// Denies a cost that is above the capacity of the whole limit.
pub(super) fn too_large(rule: &Rule, cost: u64) -> Option<Verdict> {
    (cost > rule.capacity()).then_some(Verdict { retry_after: Nanos::MAX, ..Verdict::denied(Reason::TooLarge) })
}

/// The limit's rate in tokens a second. For a window, this is its capacity divided by its length.
pub(super) fn rate(rule: &Rule) -> f64 {
    rule.rate().per_second()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fluid_bucket_fills_to_its_capacity_and_drains_to_zero() {
        let mut bucket = Fluid::full(5.0, Nanos::ZERO);
        assert!(bucket.take(5, 10.0).allowed);
        bucket.settle(Nanos::from_millis(150), 10.0, 5.0);
        let denied = bucket.take(2, 10.0);
        assert_eq!((denied.allowed, denied.retry_after), (false, Nanos::from_millis(50)));
        bucket.settle(Nanos::from_secs(9), 10.0, 5.0);
        assert!(bucket.take(5, 10.0).allowed && !bucket.take(1, 10.0).allowed);
        bucket.settle(Nanos::from_secs(10), -10.0, 5.0);
        assert_eq!(bucket.take(1, -10.0).retry_after, Nanos::ZERO);
    }
}
