//! A histogram of how long decisions take.
//!
//! The histograms of the metrics library keep every sample until somebody reads them. That costs a clock read, an
//! allocation now and then, and 24 MB a second at a million checks a second. This one costs two additions, to numbers
//! that few threads share.

use std::array::from_fn;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use spillgate_core::time::Nanos;

/// The upper bound of each step but the last, which has none. A decision takes from well below a microsecond to a few
/// milliseconds, the latter on an overloaded machine.
const STEPS: [Nanos; 12] = [
    Nanos(250),
    Nanos(500),
    Nanos(1_000),
    Nanos(2_500),
    Nanos(5_000),
    Nanos(10_000),
    Nanos(25_000),
    Nanos(100_000),
    Nanos(500_000),
    Nanos(2_500_000),
    Nanos(10_000_000),
    Nanos(100_000_000),
];
/// The number of places to count in. Two threads with the same place wait for each other's cache line, which is rare
/// with this many.
const PLACES: usize = 16;

/// Counts decisions by how long they took.
#[derive(Debug, Default)]
pub struct Durations([Place; PLACES]);

/// One set of counters, on its own cache lines.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Place {
    counts: [AtomicU64; STEPS.len() + 1],
    nanos: AtomicU64,
}

thread_local! {
    static PLACE: usize = {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        THREADS.fetch_add(1, Relaxed) % PLACES
    };
}

impl Durations {
    /// Counts `n` decisions that took the time `took` together.
    #[inline]
    pub(super) fn add(&self, took: Nanos, n: usize) {
        let n = n as u64;
        let each = Nanos(took.0 / n.max(1));
        let place = &self.0[PLACE.with(|place| *place)];
        place.counts[STEPS.iter().filter(|longest| **longest < each).count()].fetch_add(n, Relaxed);
        place.nanos.fetch_add(took.0, Relaxed);
    }

    /// For each step, its upper bound and how many decisions took at most that long; then the number of all decisions.
    #[must_use]
    pub fn within(&self) -> ([(Nanos, u64); STEPS.len()], u64) {
        let mut sum = 0;
        let mut up_to = |step: usize| {
            sum += self.0.iter().map(|place| place.counts[step].load(Relaxed)).sum::<u64>();
            sum
        };
        let within = from_fn(|step| (STEPS[step], up_to(step)));
        (within, up_to(STEPS.len()))
    }

    /// The total time of all decisions.
    #[must_use]
    pub fn total(&self) -> Nanos {
        Nanos(self.0.iter().map(|place| place.nanos.load(Relaxed)).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_histogram_counts_the_decisions_of_all_threads_cumulatively() {
        let durations = Durations::default();
        std::thread::scope(|threads| {
            for _ in 0..2 * PLACES {
                threads.spawn(|| {
                    durations.add(Nanos(250), 1);
                    // 251 ns each
                    durations.add(Nanos(753), 3);
                    durations.add(Nanos::SECOND, 1);
                });
            }
        });
        let threads = 2 * PLACES as u64;
        let (within, all) = durations.within();
        assert_eq!(within[..2], [(Nanos(250), threads), (Nanos(500), 4 * threads)]);
        assert_eq!((within[11].1, all), (4 * threads, 5 * threads));
        assert_eq!(durations.total(), Nanos((250 + 753 + 1_000_000_000) * threads));
    }
}
