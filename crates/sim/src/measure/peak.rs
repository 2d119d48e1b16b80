//! When a limit was exceeded most, and in which fault.

use serde::{Deserialize, Serialize};
use spillgate_core::time::Nanos;

use super::{FaultSpan, LimitMeasures, Measures, TimeSlice};

/// The overshoot of the key that was furthest beyond its limit, relative to its capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Peak {
    /// How far the key was beyond its limit.
    pub tokens: f64,
    /// When the overshoot had reached a tenth of that, in milliseconds since the start of the workload.
    pub from_ms: f64,
    /// When it had reached nine tenths. The very highest value may come much later, because an overshoot lasts for as long
    /// as the key uses its whole rate.
    pub until_ms: f64,
}

impl Peak {
    /// Finds the times in the `slices` of the limit, each of that length.
    pub(super) fn locate(&mut self, slices: &[TimeSlice], length: Nanos) {
        let reached = |part: f64| slices.iter().position(|slice| slice.overshoot >= part * self.tokens).unwrap_or(0);
        let [from, until] = [reached(0.1), reached(0.9) + 1].map(|place| place as f64 * length.0 as f64 / 1e6);
        (self.from_ms, self.until_ms) = (from, until);
    }

    /// The middle of the time in which the overshoot has built up.
    #[must_use]
    pub const fn middle_ms(self) -> f64 {
        self.from_ms.midpoint(self.until_ms)
    }
}

impl Measures {
    /// The limit with the highest overshoot in percent, and its peak. `None` if no limit was exceeded.
    #[must_use]
    pub fn most_exceeded(&self) -> Option<(&LimitMeasures, Peak)> {
        let exceeded = self.limits.iter().filter_map(|limit| Some((limit, limit.peak?)));
        exceeded.max_by(|(one, _), (other, _)| one.overshoot_percent.total_cmp(&other.overshoot_percent))
    }

    /// The latest fault that is under way in the middle of the `peak`, or else the one that has ended last before it.
    #[must_use]
    pub fn fault_at(&self, peak: Peak) -> Option<&FaultSpan> {
        let middle = peak.middle_ms();
        let begun = self.spans.iter().filter(|span| span.from_ms <= middle);
        begun.max_by(|one, other| one.until_ms.min(middle).total_cmp(&other.until_ms.min(middle)))
    }
}
