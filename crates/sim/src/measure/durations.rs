//! A histogram of durations in constant memory.

use serde::{Deserialize, Serialize};
use spillgate_core::time::Nanos;

/// How many slots an octave has.
const PARTS: u64 = 16;
/// Enough slots for every number of nanoseconds in a `u64`.
const SLOTS: usize = 64 * PARTS as usize;

/// A histogram of durations. Quantiles are never too low, and too high by a sixteenth at most. The largest duration is
/// exact.
#[derive(Clone, Debug)]
pub struct Durations {
    slots: Vec<u64>,
    most: Nanos,
}

impl Default for Durations {
    fn default() -> Self {
        Self { slots: vec![0; SLOTS], most: Nanos::ZERO }
    }
}

/// A summary of durations.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Spread {
    /// How many durations there were.
    pub count: u64,
    /// The median, in milliseconds.
    pub median_ms: f64,
    /// The 99th percentile, in milliseconds.
    pub p99_ms: f64,
    /// The longest duration, in milliseconds.
    pub max_ms: f64,
    /// The bars of a histogram: the longest duration of each bar in milliseconds, and its count. Empty bars are left
    /// out.
    pub bars: Vec<(f64, u64)>,
}

fn slot(nanos: u64) -> usize {
    if nanos < PARTS {
        return nanos as usize;
    }
    let octave = u64::from(nanos.ilog2());
    ((octave - 3) * PARTS + (nanos >> (octave - 4)) - PARTS) as usize
}

/// The longest duration that a slot counts.
const fn upper(slot: usize) -> u64 {
    let slot = slot as u64;
    if slot < PARTS {
        return slot;
    }
    let octave = slot / PARTS + 3;
    let part = slot % PARTS;
    let low = (PARTS + part) << (octave - 4);
    low + (1 << (octave - 4)) - 1
}

impl Durations {
    /// Counts a duration.
    pub fn add(&mut self, took: Nanos) {
        self.slots[slot(took.0)] += 1;
        self.most = self.most.max(took);
    }

    /// Summarizes the durations.
    #[must_use]
    pub fn spread(&self) -> Spread {
        let ms = |nanos: u64| nanos as f64 / 1e6;
        let count: u64 = self.slots.iter().sum();
        let quantile = |part: f64| {
            let rank = (count as f64 * part).ceil() as u64;
            let mut seen = 0;
            let place = self.slots.iter().position(|n| {
                seen += n;
                seen >= rank.max(1)
            });
            place.map_or(0.0, |place| ms(upper(place).min(self.most.0)))
        };
        // four bars for each octave are enough for a plot
        let bars = self.slots.chunks(4).enumerate().filter_map(|(at, slots)| {
            let sum: u64 = slots.iter().sum();
            (sum > 0).then(|| (ms(upper(at * 4 + 3)), sum))
        });
        Spread {
            count,
            median_ms: quantile(0.5),
            p99_ms: quantile(0.99),
            max_ms: ms(self.most.0),
            bars: bars.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn quantiles_match_the_recorded_durations() {
        let mut all = Durations::default();
        for ms in 1..=100 {
            all.add(Nanos::from_millis(ms));
        }
        let spread = all.spread();
        assert_eq!((spread.count, spread.max_ms), (100, 100.0));
        assert!((50.0..=54.0).contains(&spread.median_ms), "{spread:?}");
        assert!((99.0..=100.0).contains(&spread.p99_ms), "{spread:?}");
        assert_eq!(spread.bars.iter().map(|(_, n)| n).sum::<u64>(), 100);
    }

    #[test]
    fn an_empty_histogram_has_an_empty_spread() {
        assert_eq!(Durations::default().spread(), Spread::default());
    }

    proptest! {
        #[test]
        fn a_slot_rounds_a_duration_up_by_at_most_a_sixteenth(nanos in 0..u64::MAX / 2) {
            let top = upper(slot(nanos));
            prop_assert!(top >= nanos && top - nanos <= nanos / 16, "{nanos} {top}");
        }
    }
}
