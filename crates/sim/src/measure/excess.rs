//! How far a key really exceeded its limit, computed from what all nodes admitted.

use std::collections::VecDeque;

use spillgate_core::limit::{Algorithm, Rule};
use spillgate_core::time::Nanos;

use crate::cluster::WALL_AT_START;

/// Fewer tokens than this are a rounding error of nanoseconds and floating-point numbers.
const NOTHING: f64 = 1e-6;

/// How much was admitted under one key beyond its limit.
///
/// - *Buckets*: each charge goes into a virtual queue, which drains at the limit's rate. The excess is what the queue
///   holds above the capacity.
/// - *Fixed and calendar windows*: the excess is what a window admitted above the capacity.
/// - *Expiring counters*: the same, for a window that begins with the first admission after the last window.
/// - *Sliding windows*: the same, for any time span as long as the window.
#[derive(Clone, Debug, PartialEq)]
pub struct Excess {
    /// The tokens in the queue, or those admitted in the window.
    used: f64,
    /// For sliding windows: when tokens were admitted, in nanoseconds, and how many.
    admitted: VecDeque<(u64, f64)>,
    /// When the queue was last updated, on the scenario's clock. For fixed windows, the number of the window. For
    /// expiring counters, its end.
    since: u64,
    worst: f64,
}

impl Excess {
    /// Nothing has been admitted yet.
    pub const EMPTY: Self = Self { used: 0.0, admitted: VecDeque::new(), since: 0, worst: 0.0 };

    /// Adds tokens that were admitted at `now` since the start of the workload. Returns how far the limit is exceeded,
    /// at least 0.
    pub fn admit(&mut self, rule: &Rule, now: Nanos, tokens: u64) -> f64 {
        self.admit_faster(rule, now, tokens, 0.0)
    }

    /// Like [`Excess::admit`], with a refill that is faster by the fraction `faster`.
    pub fn admit_faster(&mut self, rule: &Rule, now: Nanos, tokens: u64, faster: f64) -> f64 {
        self.advance(rule, now, faster);
        if rule.algorithm() == Algorithm::ExpiringCounter && self.used == 0.0 {
            let millisecond = Nanos::from_millis(1).0;
            self.since = now.0 - (WALL_AT_START + now.0) % millisecond + rule.window().as_millis_ceil() * millisecond;
        }
        self.used += tokens as f64;
        if rule.algorithm() == Algorithm::SlidingWindow {
            self.admitted.push_back((now.0, tokens as f64));
        }
        let over = self.used - rule.capacity() as f64;
        let over = if over > NOTHING { over } else { 0.0 };
        self.worst = self.worst.max(over);
        over
    }

    /// The tokens that are really left at `now`. A negative level means that the limit is exceeded.
    pub fn level(&mut self, rule: &Rule, now: Nanos) -> f64 {
        self.advance(rule, now, 0.0);
        rule.capacity() as f64 - self.used
    }

    /// Forgets what a bucket has admitted above its capacity. A window keeps that until it ends.
    pub fn forgive(&mut self, rule: &Rule) {
        if !rule.algorithm().windowed() {
            self.used = self.used.min(rule.capacity() as f64);
        }
    }

    /// The most by which the limit was ever exceeded, in tokens.
    #[must_use]
    pub const fn worst(&self) -> f64 {
        self.worst
    }

    fn advance(&mut self, rule: &Rule, now: Nanos, faster: f64) {
        if !rule.algorithm().windowed() {
            let passed = now.since(Nanos(self.since)).as_secs_f64();
            self.used = (self.used - rule.rate().per_second() * (1.0 + faster) * passed).max(0.0);
            self.since = now.0;
            return;
        }
        let period = rule.rate().period().0;
        if rule.algorithm() == Algorithm::SlidingWindow {
            while let Some((_, tokens)) = self.admitted.front().filter(|(at, _)| at + period <= now.0) {
                self.used -= tokens;
                self.admitted.pop_front();
            }
            return;
        }
        if rule.algorithm() == Algorithm::ExpiringCounter {
            self.used = if now.0 < self.since { self.used } else { 0.0 };
            return;
        }
        let present = rule.part_at(WALL_AT_START + now.0);
        if self.since != present {
            self.used = 0.0;
            self.since = present;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use spillgate_core::limit::{Origin, RuleSpec};

    fn rule(algorithm: Algorithm, burst: Option<u64>) -> Rule {
        let spec = RuleSpec { burst, ..RuleSpec::new(algorithm, "10/s".parse().unwrap()) };
        Rule::new("test", Origin::Configured, spec).unwrap()
    }

    #[test]
    fn a_bucket_is_over_by_what_its_queue_holds_above_the_burst() {
        let (rule, mut excess) = (rule(Algorithm::TokenBucket, Some(5)), Excess::EMPTY);
        assert_eq!(excess.admit(&rule, Nanos::ZERO, 5), 0.0);
        // two tokens have come back, and four are taken
        assert_eq!(excess.admit(&rule, Nanos::from_millis(200), 4), 2.0);
        assert_eq!(excess.level(&rule, Nanos::from_millis(500)), 1.0);
        assert_eq!((excess.admit(&rule, Nanos::from_secs(10), 5), excess.worst()), (0.0, 2.0));
    }

    #[test]
    fn a_fixed_window_is_over_by_what_it_admitted_above_its_content() {
        let (rule, mut excess) = (rule(Algorithm::FixedWindow, None), Excess::EMPTY);
        excess.admit(&rule, Nanos::from_millis(999), 10);
        assert_eq!(excess.admit(&rule, Nanos::from_millis(1000), 10), 0.0);
        assert_eq!(excess.admit(&rule, Nanos::from_millis(1999), 3), 3.0);
    }

    #[test]
    fn an_expiring_counter_is_over_by_what_it_admitted_in_one_period_from_its_first_request() {
        let (rule, mut excess) = (rule(Algorithm::ExpiringCounter, None), Excess::EMPTY);
        excess.admit(&rule, Nanos::from_millis(700), 10);
        assert_eq!(excess.admit(&rule, Nanos::from_millis(1699), 2), 2.0);
        assert_eq!(excess.admit(&rule, Nanos::from_millis(1900), 10), 0.0);
        assert_eq!(excess.admit(&rule, Nanos::from_millis(2899), 1), 1.0);
    }

    #[test]
    fn a_sliding_window_counts_any_stretch_as_long_as_it_is() {
        let (rule, mut excess) = (rule(Algorithm::SlidingWindow, None), Excess::EMPTY);
        excess.admit(&rule, Nanos::from_millis(900), 10);
        assert_eq!(excess.admit(&rule, Nanos::from_millis(1500), 5), 5.0);
        assert_eq!(excess.admit(&rule, Nanos::from_millis(1900), 5), 0.0);
        assert_eq!(excess.admit(&rule, Nanos::from_millis(3500), 10), 0.0);
    }
}
