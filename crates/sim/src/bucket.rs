//! One central bucket for each limit and key, decided with the core's own arithmetic.

use spillgate_core::internals::algorithm::Gauge;
use spillgate_core::internals::amount::Amount;
use spillgate_core::limit::{Algorithm, Rule};
use spillgate_core::time::{Nanos, Now};

use crate::observe::{Reason, Verdict};
use crate::scenario::{KeyIndex, LimitIndex};

/// The whole limit of one key, in the form that its algorithm counts by.
#[derive(Clone, Debug)]
pub struct Bucket(Gauge);

impl Bucket {
    /// Creates a bucket from which nothing has been used.
    #[must_use]
    pub fn full(rule: &Rule, now: Now) -> Self {
        Self(Gauge::full(rule, rule.whole(), now))
    }

    /// The tokens that are left; negative if it is in debt.
    #[must_use]
    pub fn level(&self, rule: &Rule, now: Now) -> f64 {
        self.0.level(rule, rule.whole(), now).as_f64()
    }

    /// Takes tokens, even if there are too few.
    pub fn charge(&mut self, rule: &Rule, now: Now, tokens: u64) {
        let whole = rule.whole();
        let level = self.0.level(rule, rule.whole(), now);
        self.0.spend(rule, whole, now, level, Amount::tokens(tokens));
    }

    /// Decides a request, and takes its tokens if it is allowed.
    pub fn decide(&mut self, rule: &Rule, now: Now, cost: u64) -> Verdict {
        if cost > rule.capacity() {
            return Verdict { retry_after: Nanos::MAX, ..Verdict::denied(Reason::TooLarge) };
        }
        let whole = rule.whole();
        let need = Amount::tokens(cost);
        let level = self.0.level(rule, whole, now);
        let is_leaky = rule.algorithm() == Algorithm::LeakyBucket;
        let delay = if is_leaky { rule.fill().time_for(whole, whole - level) } else { Nanos::ZERO };
        let late = rule.spec().max_delay.map_or(Nanos::ZERO, |most| delay.since(most));
        if level < need || late > Nanos::ZERO {
            let retry_after = self.0.wait_for(rule, whole, now, need).max(late);
            return Verdict { retry_after, ..Verdict::denied(Reason::OverLimit) };
        }
        self.0.spend(rule, whole, now, level, need);
        Verdict { delay, ..Verdict::ALLOWED }
    }
}

/// A bucket for each limit and key that was requested.
#[derive(Clone, Debug, Default)]
pub struct Buckets(Vec<Vec<Option<Bucket>>>);

impl Buckets {
    /// Decides a request, and takes its tokens if it is allowed.
    pub fn decide(&mut self, rule: &Rule, now: Now, limit: LimitIndex, key: KeyIndex, cost: u64) -> Verdict {
        if self.0.len() <= limit {
            self.0.resize_with(limit + 1, Vec::new);
        }
        let keys = &mut self.0[limit];
        if keys.len() <= key as usize {
            keys.resize(key as usize + 1, None);
        }
        keys[key as usize].get_or_insert_with(|| Bucket::full(rule, now)).decide(rule, now, cost)
    }
}
