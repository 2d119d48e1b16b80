//! How fast a bucket refills. Until the bucket is full, integer arithmetic keeps the error near a millionth of a token,
//! for any rate and capacity.

use super::rate::{CAPACITY_MAX, Rate};
use crate::model::amount::Amount;
use crate::model::time::Nanos;

/// The time in which an empty bucket fills. It is the same for a bucket with half the capacity and half the refill, so
/// one value serves the whole limit and every slice of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fill {
    /// The time is `mantissa / 2^shift` nanoseconds, rounded up to 64 significant bits.
    mantissa: u64,
    shift: i32,
    /// The time in whole nanoseconds, rounded up.
    time: u64,
}

impl Fill {
    /// Computes the fill time of a bucket of `capacity` tokens that is refilled at `rate`.
    pub fn new(capacity: u64, rate: Rate) -> Self {
        // at most 2^102: a capacity is below 2^40, a period below 2^62
        let time = (u128::from(capacity) * u128::from(rate.period().0)).max(1);
        // blocked and unlimited rates count no tokens, so their time only has to be valid
        let tokens = u128::from(rate.tokens().clamp(1, CAPACITY_MAX));
        let up = time.leading_zeros();
        // at least 2^87, since there are less than 2^40 tokens
        let precise = (time << up).div_ceil(tokens);
        let down = 64 - precise.leading_zeros();
        let rounded = precise.div_ceil(1 << down);
        // rounding up may have carried into a 65th bit
        let carry = u32::from(rounded > u128::from(u64::MAX));
        let mantissa = u64::try_from(rounded >> carry).unwrap_or(u64::MAX);
        let shift = up.cast_signed() - (down + carry).cast_signed();
        Self { mantissa, shift, time: u64::try_from(time.div_ceil(tokens)).unwrap_or(u64::MAX) }
    }

    /// The time in whole nanoseconds, rounded up.
    pub const fn time(&self) -> Nanos {
        Nanos(self.time)
    }

    /// The tokens that a slice of `capacity` gains in `passed`, rounded down.
    #[inline(always)]
    pub fn refilled(&self, capacity: Amount, passed: Nanos) -> Amount {
        let capacity = capacity.millionths();
        if passed.0 < self.time {
            return Amount::from_millionths(self.part(capacity, passed.0));
        }
        let times = passed.0 / self.time;
        let whole = capacity.saturating_mul(i64::try_from(times).unwrap_or(i64::MAX));
        Amount::from_millionths(whole.saturating_add(self.part(capacity, passed.0 % self.time)))
    }

    /// [`Self::refilled`] in millionths of a token, if `passed` is shorter than [`Self::time`].
    #[inline(always)]
    fn part(&self, capacity: i64, passed: u64) -> i64 {
        let Ok(capacity) = u64::try_from(capacity) else { return 0 };
        let shift = self.shift.unsigned_abs();
        let passed = if self.shift >= 0 { u128::from(passed) << shift } else { u128::from(passed) >> shift };
        // a capacity is below 2^60, so the product fits
        let part = u128::from(capacity) * passed.min(u128::from(self.mantissa)) / u128::from(self.mantissa);
        part as i64
    }

    /// The shortest time in which a slice of `capacity` gains `amount`, or [`Nanos::MAX`] if it never does.
    #[inline(always)]
    pub fn time_for(&self, capacity: Amount, amount: Amount) -> Nanos {
        let capacity = capacity.millionths();
        let amount = amount.millionths();
        let Ok(amount) = u64::try_from(amount) else { return Nanos::ZERO };
        let Some(capacity) = u64::try_from(capacity).ok().filter(|c| *c > 0) else { return Nanos::MAX };
        let (times, amount) = if amount < capacity { (0, amount) } else { (amount / capacity, amount % capacity) };
        let whole = Nanos(self.time).times(times);
        let scaled = (u128::from(amount) * u128::from(self.mantissa) + u128::from(capacity - 1)) / u128::from(capacity);
        let rest = if self.shift >= 0 { scaled.div_ceil(1 << self.shift) } else { scaled << self.shift.unsigned_abs() };
        whole.plus(Nanos(u64::try_from(rest).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::limit::rate::{PERIOD_MAX, PERIOD_MIN};

    #[test]
    fn common_rates_are_exact() {
        let fill = Fill::new(5, "10/s".parse().expect("a rate"));
        assert_eq!(fill.time(), Nanos::from_millis(500));
        assert_eq!(fill.refilled(Amount::tokens(5), Nanos::from_millis(100)), Amount::TOKEN);
        assert_eq!(fill.refilled(Amount::tokens(5), Nanos(99_999_999)), Amount::from_millionths(999_999));
        assert_eq!(fill.time_for(Amount::tokens(5), Amount::TOKEN), Nanos::from_millis(100));
        assert_eq!(fill.time_for(Amount::tokens(5), Amount::tokens(6)), Nanos::from_millis(600));
        let third = Fill::new(1, "3/s".parse().expect("a rate"));
        assert_eq!(third.time_for(Amount::TOKEN, Amount::TOKEN), Nanos(333_333_334));
        assert_eq!(third.refilled(Amount::TOKEN, Nanos(333_333_334)), Amount::TOKEN);
    }

    proptest! {
        /// The amount is refilled after the returned time and not earlier. No refill exceeds what the rate gives.
        #[test]
        fn refill_time_and_refilled_amount_agree(
            tokens in 1..=CAPACITY_MAX, period in PERIOD_MIN.0..=PERIOD_MAX.0, capacity in 1..=CAPACITY_MAX,
            part in 1..1_000u64, amount in 0.0..1.0f64, passed in 0..=PERIOD_MAX.0,
        ) {
            let fill = Fill::new(capacity, Rate::new(tokens, Nanos(period)).expect("in range"));
            let slice = i64::try_from(capacity * 1_000_000 / part).expect("fits").max(1);
            let amount = (slice as f64 * amount) as i64;
            let time = fill.time_for(Amount::from_millionths(slice), Amount::from_millionths(amount));
            let refilled = |time| fill.refilled(Amount::from_millionths(slice), time).millionths();
            if time < Nanos::MAX {
                prop_assert!(refilled(time) >= amount.min(slice));
                prop_assert!(time.0 == 0 || refilled(Nanos(time.0 - 1)) < amount.max(1));
            }
            let exact = slice as f64 * passed as f64 * tokens as f64 / (capacity as f64 * period as f64);
            let got = refilled(Nanos(passed));
            prop_assert!(got as f64 <= exact * (1.0 + 1e-12) + 1.0, "{got} {exact}");
        }
    }
}
