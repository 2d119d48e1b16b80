//! For how long, and to what part, requests were denied that a central limiter grants.

use serde::{Deserialize, Serialize};
use spillgate_core::time::Nanos;

use super::timeline::TimeSlice;

/// A second counts as a shortfall if more than this part of the central limiter's tokens is missing. Less is the noise
/// of moving shares.
const SHORTFALL_PART: f64 = 0.1;

/// The worst shortfall of one limit against a central limiter, taken second by second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Shortfall {
    /// The longest time in which more than a tenth was missing in every second, in seconds.
    pub seconds: f64,
    /// The largest part that was missing in one second, in percent of what the central limiter granted.
    pub percent: f64,
}

impl Shortfall {
    /// Measures a timeline whose slices have that length. A slice that is longer than a second stays whole.
    pub(super) fn of(slices: &[TimeSlice], length: Nanos) -> Self {
        let joined = Nanos::SECOND.0.div_ceil(length.0);
        let mut worst = Self::default();
        let mut lasted = 0.0;
        for second in slices.chunks(joined as usize) {
            let sum = |of: fn(&TimeSlice) -> u64| second.iter().map(of).sum::<u64>();
            let central = sum(|slice| slice.central);
            let part = central.saturating_sub(sum(|slice| slice.admitted)) as f64 / central.max(1) as f64;
            lasted = if part > SHORTFALL_PART { lasted + length.times(second.len() as u64).as_secs_f64() } else { 0.0 };
            worst = Self { seconds: worst.seconds.max(lasted), percent: worst.percent.max(100.0 * part) };
        }
        worst
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_time_and_the_largest_part_may_come_from_different_faults() {
        let admitted = [50, 50, 0, 0, 50, 45, 40, 40, 25, 25, 30, 30, 60, 60];
        let slices = admitted.map(|admitted| TimeSlice { admitted, central: 50, ..TimeSlice::default() });
        assert_eq!(Shortfall::of(&slices, Nanos::from_millis(500)), Shortfall { seconds: 3.0, percent: 100.0 });
        assert_eq!(Shortfall::of(&slices[4..6], Nanos::from_millis(500)), Shortfall { seconds: 0.0, percent: 5.0 });
    }
}
