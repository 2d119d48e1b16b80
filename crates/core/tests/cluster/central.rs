//! Compares the grants of a cluster to what one central limiter would grant.

use spillgate_core::limit::{Algorithm, Rule};

/// The most that rounding may add up to, in tokens.
const ROUNDING: f64 = 1e-3;

/// The grants of one key: the time by the granting node's wall clock, in nanoseconds, and the tokens.
#[derive(Clone, Debug, Default)]
pub struct Grants(pub Vec<(u64, u64)>);

impl Grants {
    /// How many more tokens were granted than one central limiter would grant.
    pub fn over(&self, rule: &Rule) -> f64 {
        let over = match rule.algorithm() {
            Algorithm::TokenBucket | Algorithm::LeakyBucket => self.over_bucket(rule),
            Algorithm::FixedWindow | Algorithm::CalendarWindow => {
                self.most(|first, at| rule.part_at(first) == rule.part_at(at)) - rule.capacity() as f64
            }
            Algorithm::ExpiringCounter => self.over_counter(rule),
            Algorithm::Concurrency => panic!("a check takes no token of a concurrency"),
            Algorithm::SlidingWindow => {
                let period = rule.rate().period().0;
                self.most(|first, at| at - first < period) - rule.capacity() as f64
            }
        };
        if over > ROUNDING { over } else { 0.0 }
    }

    fn over_bucket(&self, rule: &Rule) -> f64 {
        let capacity = rule.capacity() as f64;
        let (mut level, mut last, mut over) = (capacity, 0, 0.0_f64);
        for (at, tokens) in &self.0 {
            level = (level + (at - last) as f64 * rule.rate().per_second() / 1e9).min(capacity) - *tokens as f64;
            last = *at;
            over = over.max(-level);
        }
        over
    }

    /// A window begins in the millisecond of the first grant after the last window.
    fn over_counter(&self, rule: &Rule) -> f64 {
        let (mut end, mut used, mut most) = (0, 0, 0);
        for (at, tokens) in self.0.iter().filter(|(_, tokens)| *tokens > 0) {
            if *at >= end {
                (end, used) = (at - at % 1_000_000 + rule.window().0, 0);
            }
            used += tokens;
            most = most.max(used);
        }
        most as f64 - rule.capacity() as f64
    }

    /// The most tokens in a sequence of grants. `counts` says whether a sequence may span from one time to another.
    pub fn most(&self, counts: impl Fn(u64, u64) -> bool) -> f64 {
        let from = |i: usize| {
            let (first, _) = self.0[i];
            self.0[i..].iter().take_while(|(at, _)| counts(first, *at)).map(|grant| grant.1).sum::<u64>()
        };
        (0..self.0.len()).map(from).max().unwrap_or(0) as f64
    }
}
