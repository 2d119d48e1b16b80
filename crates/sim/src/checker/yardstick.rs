//! A central bucket with a little less than a key's limit. A healthy cluster must grant whatever it grants.

use spillgate_core::limit::Rule;
use spillgate_core::time::Nanos;

/// The part of the rate and of the capacity that a [`Yardstick`] has.
const PART: f64 = 0.9;

/// A token bucket with 90 % of a rule's rate and capacity.
#[derive(Clone, Copy, Debug, Default)]
pub struct Yardstick {
    /// The tokens that it lacked after its last grant.
    missing: f64,
    granted_at: Nanos,
    /// When it was last full before that grant.
    full_at: Nanos,
}

impl Yardstick {
    /// Takes `cost` tokens if it has them at that time, and returns whether it had.
    pub fn take(&mut self, rule: &Rule, at: Nanos, cost: u64) -> bool {
        let refilled = PART * rule.rate().per_second() * at.since(self.granted_at).as_secs_f64();
        let missing = (self.missing - refilled).max(0.0);
        if missing + cost as f64 > PART * rule.capacity() as f64 {
            return false;
        }

        let full_at = if missing == 0.0 { at } else { self.full_at };
        *self = Self { missing: missing + cost as f64, granted_at: at, full_at };
        true
    }

    /// The tokens that it had left after its last grant.
    pub(super) fn left(&self, rule: &Rule) -> f64 {
        PART * rule.capacity() as f64 - self.missing
    }

    pub(super) const fn full_at(&self) -> Nanos {
        self.full_at
    }
}
