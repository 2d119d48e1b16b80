//! The recent demand for a key.

use crate::time::Nanos;

/// Demand is counted in spans of 2^27 ns, about an eighth of a second.
const SPAN_BITS: u32 = 27;
const SPAN: f64 = (1_u64 << SPAN_BITS) as f64 / 1e9;

/// The unit of [`Demand::last`] is 2^17 ns, about a tenth of a millisecond.
const MOMENT_BITS: u32 = 17;
/// A key is quiet after a time without requests in which this many were expected.
const QUIET: f64 = 8.0;

/// Tokens requested in the current span of time and in the one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    present: u32,
    before: u32,
    /// When tokens were last requested.
    last: u32,
}

impl Demand {
    /// Adds a request for `tokens`.
    #[inline]
    pub fn add(&mut self, now: Nanos, tokens: u64) {
        let now = (now.0 >> MOMENT_BITS) as u32;
        let spans = span_of(now).wrapping_sub(span_of(self.last));
        if spans > 0 {
            self.before = if spans == 1 { self.present } else { 0 };
            self.present = 0;
        }
        self.last = now;
        self.present = self.present.saturating_add(u32::try_from(tokens).unwrap_or(u32::MAX));
    }

    /// Tokens requested per second; 0 once the key is quiet.
    pub fn rate(&self, now: Nanos) -> f64 {
        let rate = self.recent(now);
        let expected = rate * self.quiet_for(now).as_secs_f64();
        if expected > QUIET { 0.0 } else { rate }
    }

    /// The same, but for a key that has just gone quiet, the rate before that.
    pub fn recent(&self, now: Nanos) -> f64 {
        let passed = (now.0 & ((1 << SPAN_BITS) - 1)) as f64 / 1e9 / SPAN;
        let now = (now.0 >> MOMENT_BITS) as u32;
        let (present, before) = match span_of(now).wrapping_sub(span_of(self.last)) {
            0 => (self.present, self.before),
            1 => (0, self.present),
            _ => return 0.0,
        };
        (f64::from(present) + f64::from(before) * (1.0 - passed)) / SPAN
    }

    /// Tokens requested per second at the time of the last request.
    pub fn last_rate(&self) -> f64 {
        self.recent(Nanos(u64::from(self.last) << MOMENT_BITS))
    }

    /// [`Self::last_rate`] if the key has gone quiet within the last second, otherwise 0. On a slow link, a peer's
    /// request for tokens can take that long.
    pub fn ended(&self, now: Nanos) -> f64 {
        if self.rate(now) == 0.0 && self.quiet_for(now) < Nanos::SECOND { self.last_rate() } else { 0.0 }
    }

    /// The approximate time since the last request. Starts again from zero after six days.
    pub fn quiet_for(&self, now: Nanos) -> Nanos {
        let now = (now.0 >> MOMENT_BITS) as u32;
        Nanos(u64::from(now.wrapping_sub(self.last)) << MOMENT_BITS)
    }
}

const fn span_of(moment: u32) -> u32 {
    moment >> (SPAN_BITS - MOMENT_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_demand_is_measured_and_a_quiet_key_has_none() {
        let mut demand = Demand::default();
        for ms in 0..1000 {
            demand.add(Nanos::from_millis(ms), 2);
        }
        let rate = demand.rate(Nanos::from_millis(1000));
        assert!((rate - 2000.0).abs() < 40.0, "{rate}");
        assert_eq!(demand.rate(Nanos::from_millis(1300)), 0.0);
        let ended = [1000, 1900, 2100].map(|ms| demand.ended(Nanos::from_millis(ms)) > 1900.0);
        assert_eq!(ended, [false, true, false]);
    }
}
