//! Estimates the demand for a key at this node: the tokens that are requested per second, granted or not.

use crate::model::time::{Instant, Nanos};

/// Demand is counted in spans of 2^27 ns, about an eighth of a second.
const SPAN_BITS: u32 = 27;
const SPAN: f64 = (1_u64 << SPAN_BITS) as f64 / 1e9;

/// The unit of [`Demand::last`] is 2^17 ns, about a tenth of a millisecond.
const MOMENT_BITS: u32 = 17;
/// How far a request's time may lie before the last request's: about two seconds, in the unit of `Demand::last`.
///
/// Threads read the clock before they lock a key, so their requests can arrive out of order. Such an earlier time is
/// treated as the time of the last request. Otherwise it would look as if the clock had wrapped around.
const OVERTAKEN_MAX: u32 = 1 << 14;
/// A key is *quiet* once its recent rate would have led to requests for more than this many tokens since its last
/// request. For example, at 100 tokens per second a key is quiet after 80 ms.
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
    pub fn add(&mut self, now: Instant, tokens: u64) {
        let now = self.moment(now);
        let spans = self.spans_until(now);
        if spans > 0 {
            self.before = if spans == 1 { self.present } else { 0 };
            self.present = 0;
        }
        self.last = now;
        self.present = self.present.saturating_add(u32::try_from(tokens).unwrap_or(u32::MAX));
    }

    /// Tokens requested per second. This drops to 0 as soon as the gap since the last request is unusually long for
    /// that rate. The key is then called *quiet*.
    pub fn rate(&self, now: Instant) -> f64 {
        let rate = self.recent(now);
        let expected = rate * self.quiet_for(now).as_secs_f64();
        if expected > QUIET { 0.0 } else { rate }
    }

    /// Tokens requested per second, averaged over about the last eighth of a second. Unlike `rate`, this does not drop
    /// to 0 at once when the requests stop.
    pub fn recent(&self, now: Instant) -> f64 {
        let passed = (now.since_start().0 & ((1 << SPAN_BITS) - 1)) as f64 / 1e9 / SPAN;
        let (present, before) = match self.spans_until(self.moment(now)) {
            0 => (self.present, self.before),
            1 => (0, self.present),
            _ => return 0.0,
        };
        (f64::from(present) + f64::from(before) * (1.0 - passed)) / SPAN
    }

    /// Tokens requested per second at the time of the last request.
    pub fn last_rate(&self) -> f64 {
        self.recent(Instant::after_start(Nanos(u64::from(self.last) << MOMENT_BITS)))
    }

    /// The demand that has just ended: [`Self::last_rate`] if the requests have stopped within the last second,
    /// otherwise 0.
    ///
    /// If the requests have moved to a peer, this tells how much that peer will need. It is kept for a second, because
    /// the peer's request for tokens can take that long on a slow link.
    pub fn ended(&self, now: Instant) -> f64 {
        if self.rate(now) == 0.0 && self.quiet_for(now) < Nanos::SECOND { self.last_rate() } else { 0.0 }
    }

    /// The approximate time since the last request. Starts again from zero after six days.
    pub fn quiet_for(&self, now: Instant) -> Nanos {
        Nanos(u64::from(self.moment(now).wrapping_sub(self.last)) << MOMENT_BITS)
    }

    /// Whether no request has come after `at`.
    ///
    /// Both instants are first rounded to the unit of `last`, so that the result is the same for any later `now`.
    pub fn is_quiet_since(&self, at: Instant, now: Instant) -> bool {
        let at = at.since_start().0 >> MOMENT_BITS;
        let now = now.since_start().0 >> MOMENT_BITS;
        u64::from((now as u32).wrapping_sub(self.last)) >= now.saturating_sub(at)
    }

    /// Converts `now` to the unit of [`Self::last`].
    ///
    /// The result is never before the last request. A caller reads the clock before it locks the key, so another thread
    /// may have added a later request meanwhile.
    #[inline]
    const fn moment(&self, now: Instant) -> u32 {
        let now = (now.since_start().0 >> MOMENT_BITS) as u32;
        if self.last.wrapping_sub(now) < OVERTAKEN_MAX { self.last } else { now }
    }

    /// How many spans have begun between the last request and `moment`.
    #[inline]
    const fn spans_until(&self, moment: u32) -> u32 {
        const SHIFT: u32 = SPAN_BITS - MOMENT_BITS;
        moment.wrapping_sub(self.last >> SHIFT << SHIFT) >> SHIFT
    }
}

/// Counts the grants in a row with which a key has lost refill, see `requests/early.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    in_a_row: u8,
    /// The low bits of all tokens that this node had granted after the last of them.
    granted: u32,
}

impl Losses {
    /// Adds a grant of `cost` tokens, with which this node has `granted` that many in all. Returns the new count.
    ///
    /// Smaller grants in between don't end the row, such as the estimates of leases between their settlements.
    pub const fn note(&mut self, granted: u64, cost: u64) -> u8 {
        let between = (granted.wrapping_sub(cost) as u32).wrapping_sub(self.granted);
        let follows_last = (between as u64) < cost;
        self.in_a_row = if follows_last { self.in_a_row.saturating_add(1) } else { 1 };
        self.granted = granted as u32;
        self.in_a_row
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::after_start(Nanos::from_millis(ms))
    }

    #[test]
    fn a_time_before_the_last_request_counts_as_the_time_of_that_request() {
        // the second start is just before `Demand::last` wraps around, which happens after 2^49 ns
        for start in [0, (1 << 49) / 1_000_000 - 3000] {
            let mut demand = Demand::default();
            (0..3100).for_each(|ms| demand.add(at(start + ms), 2));
            let earlier = at(start + 2900);
            assert_eq!(demand.quiet_for(earlier), Nanos::ZERO);
            assert!(demand.rate(earlier) > 400.0, "{}", demand.rate(earlier));
            demand.add(earlier, 2);
            assert!(demand.rate(at(start + 3100)) > 1900.0);
        }
    }

    #[test]
    fn a_steady_demand_is_measured_and_a_quiet_key_has_none() {
        let mut demand = Demand::default();
        for ms in 0..1000 {
            demand.add(at(ms), 2);
        }
        let rate = demand.rate(at(1000));
        assert!((rate - 2000.0).abs() < 40.0, "{rate}");
        assert_eq!(demand.rate(at(1300)), 0.0);
        let ended = [1000, 1900, 2100].map(|ms| demand.ended(at(ms)) > 1900.0);
        assert_eq!(ended, [false, true, false]);
    }
}
