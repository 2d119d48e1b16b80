//! The busiest keys, by the tokens that their requests have asked for in about the last 15 seconds.
//!
//! The table can't tell: it measures demand over a fraction of a second, and drops a key as soon as its bucket is full.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use spillgate_core::decision::LimitRef;
use spillgate_core::limit::Origin;

use super::stripes::{STRIPES, own_stripe};

/// A thread samples about this many requests a second, or all if there are fewer.
const SAMPLES: u64 = 64;
/// With more keys than this, the quieter half is forgotten.
const KEYS_MAX: usize = 4096;
/// What is left of a request's weight after a second.
const DECAY: f64 = 14.0 / 15.0;
/// The tokens of a new key are spread over this many seconds. A single request is no rate.
const SECONDS_MIN: f64 = 5.0;
/// A key is forgotten after this many seconds without a request.
const IDLE_SECONDS_MAX: u32 = 15;

#[derive(Default)]
pub struct BusyKeys {
    samplers: [Sampler; STRIPES],
    keys: Mutex<HashMap<KeyName, Demand>>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub struct KeyName {
    pub limit: String,
    pub origin: Origin,
    pub key: String,
}

/// Two threads may share a sampler and lose an update. That only changes the sample a little.
#[derive(Default)]
#[repr(align(128))]
struct Sampler {
    /// The requests to leave out before the next sample.
    skip: AtomicU64,
    /// How many there were at first.
    gap: AtomicU64,
    /// The requests in the running second, and in the one before.
    requests: [AtomicU64; 2],
}

#[derive(Default)]
struct Demand {
    tokens: f64,
    /// The time since the key's first request. It decays like `tokens`.
    seconds: f64,
    idle_seconds: u32,
}

impl Demand {
    fn rate(&self) -> f64 {
        self.tokens / self.seconds.max(SECONDS_MIN)
    }
}

impl Sampler {
    /// Draws the next gap. Returns the number of requests that the present sample stands for.
    fn advance(&self) -> u64 {
        let weight = self.gap.load(Relaxed) + 1;
        let requests = self.requests[0].fetch_add(weight, Relaxed).max(self.requests[1].load(Relaxed));

        // a fixed gap could always hit the same one of several keys that take turns
        self.set_gap(rand::random_range(0..=requests / SAMPLES * 2));
        weight
    }

    fn set_gap(&self, gap: u64) {
        self.gap.store(gap, Relaxed);
        self.skip.store(gap, Relaxed);
    }
}

impl BusyKeys {
    /// Counts a request for so many `tokens`, whether it was allowed or not.
    #[inline]
    pub fn add(&self, limit: LimitRef<'_>, key: &str, tokens: u64) {
        let sampler = &self.samplers[own_stripe()];
        match sampler.skip.load(Relaxed) {
            0 => self.add_sample(limit, key, tokens as f64 * sampler.advance() as f64),
            skip => sampler.skip.store(skip - 1, Relaxed),
        }
    }

    #[cold]
    fn add_sample(&self, limit: LimitRef<'_>, key: &str, tokens: f64) {
        let name = KeyName { limit: limit.name().to_owned(), origin: limit.origin(), key: key.to_owned() };
        let mut keys = self.keys.lock();
        if keys.len() >= KEYS_MAX {
            let mut rates = Vec::from_iter(keys.values().map(Demand::rate));
            let median = *rates.select_nth_unstable_by(KEYS_MAX / 2, f64::total_cmp).1;
            keys.retain(|_, demand| demand.rate() > median);
        }

        let demand = keys.entry(name).or_default();
        demand.tokens += tokens;
        demand.idle_seconds = 0;
    }

    pub fn end_second(&self) {
        for sampler in &self.samplers {
            sampler.requests[1].store(sampler.requests[0].swap(0, Relaxed), Relaxed);
            sampler.set_gap(0);
        }

        self.keys.lock().retain(|_, demand| {
            demand.tokens *= DECAY;
            demand.seconds = (demand.seconds + 1.0) * DECAY;
            demand.idle_seconds += 1;
            demand.idle_seconds <= IDLE_SECONDS_MAX
        });
    }

    /// All keys with their tokens per second, the busiest first.
    pub fn list(&self) -> Vec<(KeyName, f64)> {
        let mut all = Vec::from_iter(self.keys.lock().iter().map(|(name, demand)| (name.clone(), demand.rate())));
        all.retain(|(_, rate)| *rate > 0.0);
        all.sort_unstable_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.key.cmp(&b.0.key)));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const API: LimitRef<'static> = LimitRef::Named("api");

    #[test]
    fn a_steady_key_has_its_rate_among_keys_with_one_request() {
        for (rate, tolerance) in [(2, 1e-9), (10_000, 0.2)] {
            let busy = BusyKeys::default();
            for second in 0..30 {
                for n in 0..rate {
                    busy.add(API, "steady", 1);
                    busy.add(API, &format!("{second}-{n}"), 1);
                }
                busy.end_second();
            }

            let all = busy.list();
            assert_eq!(all[0].0.key, "steady");
            assert!((all[0].1 / f64::from(rate) - 1.0).abs() < tolerance, "{}", all[0].1);
            assert!(all[1].1 < all[0].1 / 10.0 && all.len() <= KEYS_MAX);

            (0..IDLE_SECONDS_MAX).for_each(|_| busy.end_second());
            assert!(busy.list().is_empty());
        }
    }
}
