//! How many ended periods a plan, an override or a key keeps, if its period is shorter than that of its limit.

use super::rate::Rate;
use super::spec::{Algorithm, HISTORY_MAX, RuleSpec};
use crate::model::time::Nanos;

const LONGEST_MONTH: Nanos = Nanos::from_secs(31 * 86_400);

impl RuleSpec {
    /// [`Self::history`], or else its default.
    pub(super) fn history_or_default(&self) -> u8 {
        self.history.unwrap_or(u8::from(self.algorithm == Algorithm::CalendarWindow))
    }

    /// The `history` of a rule that has `rate` in place of this rate.
    ///
    /// A shorter period keeps its rows as long as the row of the longer period around them, as far as [`HISTORY_MAX`]
    /// periods reach. So all of them can go on one invoice.
    pub(super) fn history_for(&self, rate: Rate) -> Option<u8> {
        let own = self.history_or_default();
        let Some(needed) = self.shorter_periods(rate, u128::from(own) + 1) else { return self.history };

        Some(own.max(needed.min(HISTORY_MAX.into()) as u8))
    }

    /// Whether a rule with `rate` in place of this rate would drop rows before one period of this rate has ended.
    #[doc(hidden)]
    #[must_use]
    pub fn outlasts_rows_of(&self, rate: Rate) -> bool {
        self.shorter_periods(rate, 1).is_some_and(|needed| needed > HISTORY_MAX.into())
    }

    /// How many periods of `rate` cover `count` periods of this rate. `None` unless they are shorter, and have rows.
    fn shorter_periods(&self, rate: Rate, count: u128) -> Option<u128> {
        let own = self.periods();
        if self.history_or_default() == 0 || rate.is_blocked_or_unlimited() || rate.period() >= own.period() {
            return None;
        }

        let (long, short) = match (own.months(), rate.months()) {
            (0, _) => (own.period().0, rate.period().0),
            (months, 0) => (LONGEST_MONTH.times(months.into()).0, rate.period().0),
            (months, fewer) => (months.into(), fewer.into()),
        };
        Some((count * u128::from(long)).div_ceil(short.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn calendar(rate: &str, history: Option<u8>) -> RuleSpec {
        RuleSpec { history, ..RuleSpec::new(Algorithm::CalendarWindow, rate.parse().unwrap()) }
    }

    #[test]
    fn a_shorter_period_keeps_its_rows_as_long_as_the_period_around_them() {
        for (own, history, rate, expected) in [
            ("9/month", None, "1/d", Some(36)),
            ("9/month", None, "1/w", Some(9)),
            ("9/month", Some(3), "1/w", Some(18)),
            ("9/year", None, "1/month", Some(24)),
            ("9/d", None, "1/6h", Some(8)),
            ("unlimited", None, "1/w", Some(9)),
            ("9/100 years", Some(36), "1/ms", Some(36)),
            ("9/month", None, "1/month", None),
            ("9/month", Some(3), "1/year", Some(3)),
            ("9/month", None, "0/s", None),
            ("9/month", None, "unlimited", None),
            ("9/month", Some(0), "1/d", Some(0)),
        ] {
            let spec = calendar(own, history).with_rate(Some(rate.parse().unwrap()), None);
            assert_eq!(spec.history, expected, "{rate} under {own}");
            assert_eq!(spec.with_rate(None, None), spec, "{rate} under {own}");
        }
    }

    #[test]
    fn the_longest_history_must_cover_one_period() {
        for (own, covering, too_short) in
            [("9/month", "1/21h", "1/20h"), ("9/3 years", "1/month", "1/30d"), ("9/36s", "1/s", "1/999ms")]
        {
            let outlasts = |history, rate: &str| calendar(own, history).outlasts_rows_of(rate.parse().unwrap());
            assert!(!outlasts(None, covering) && outlasts(None, too_short), "{own}");
            assert!(!outlasts(Some(0), too_short) && !outlasts(None, "0/ms"), "{own}");
        }
    }
}
