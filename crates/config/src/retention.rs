//! Finds the rates and the changes of limits under which metered usage would expire before it is billed.

use std::fmt;
use std::sync::Arc;

use spillgate_core::limit::{Algorithm, HISTORY_MAX, Limit, Rule, RuleSpec};
use spillgate_core::rate::Rate;
use spillgate_core::time::Nanos;
use spillgate_text::in_words;

/// A twelfth of the average year.
const MONTH: Nanos = Nanos::from_secs(2_629_746);

/// For how long a row is kept after its period has ended.
#[derive(Clone, Copy)]
struct Retention(Nanos);

impl Retention {
    /// The time for one of the rules of `limit`. A shorter period keeps more rows so that they last until the limit's
    /// invoice. Their time beyond the limit's own does not count.
    fn of(rule: &Rule, limit: &Limit) -> Self {
        let time = |rule: &Rule| period(rule).times(rule.history().into());
        let is_shorter = period(rule) < period(limit.rule());

        Self(if is_shorter { time(rule).min(time(limit.rule())) } else { time(rule) })
    }
}

fn period(rule: &Rule) -> Nanos {
    // a key that is blocked or unlimited keeps the periods of the rate that it would have
    let rate = rule.spec().replaced_rate.unwrap_or(rule.rate());
    match rate.months() {
        0 if rate.is_unlimited() && rule.algorithm() == Algorithm::CalendarWindow => MONTH,
        0 if rate.is_unlimited() => rule.window(),
        0 => rate.period(),
        months => MONTH.times(months.into()),
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0.0 / MONTH.0, self.0.0 % MONTH.0) {
            (1, 0) => f.write_str("1 month"),
            (months, 0) => write!(f, "{months} months"),
            _ => f.write_str(&in_words(self.0)),
        }
    }
}

/// Checks the new `rate` of a plan, an override or a key, under a limit with the settings `limit`.
///
/// # Errors
/// The first rows of one of the limit's periods would be dropped before that period ends.
pub fn check_rate(limit: &RuleSpec, rate: Rate) -> Result<(), String> {
    if !limit.outlasts_rows_of(rate) {
        return Ok(());
    }

    Err(format!(
        "the usage under the rate {rate} would expire before it is billed: at most {HISTORY_MAX} periods are kept, and \
         they must cover one period of the limit's rate {}; give a longer period, use a second limit for this rate, or \
         set history = 0 if you don't bill by this limit",
        limit.rate
    ))
}

/// Whether a change makes a limit metered, or gives a metered limit a longer period.
pub fn bills_longer_periods(old: &Limit, new: &Limit) -> bool {
    new.rule().is_metered() && (!old.rule().is_metered() || period(old.rule()) < period(new.rule()))
}

/// Says how a change of a limit shortens the time for which rows are kept, if it does. The text is about the first such
/// rate, and reveals no key.
pub fn shortening(old: &Limit, new: &Limit) -> Option<String> {
    let of_rule = |whose: &str, old_rule: &Rule, new_rule: &Rule| {
        let before = Retention::of(old_rule, old);
        let after = Retention::of(new_rule, new);

        (after.0 < before.0).then(|| match after.0 {
            Nanos::ZERO => {
                format!("new usage of {whose} is no longer kept, instead of for {before} after a period ends")
            }
            _ => format!("new usage of {whose} is kept for only {after} after a period ends, instead of {before}"),
        })
    };

    let limit = format!("limit {:?}", old.rule().limit());
    let of_plan =
        |(name, rule): (&str, &Arc<Rule>)| of_rule(&format!("plan {name:?} of {limit}"), rule, new.find_plan(name)?);
    let of_overrides = || {
        let whose = format!("some keys of {limit}, whose overrides have changed,");
        let mut patterns = old.overrides().into_iter().chain(new.overrides());
        patterns.find_map(|(pattern, _)| of_rule(&whose, old.rule_for(&pattern), new.rule_for(&pattern)))
    };
    of_rule(&limit, old.rule(), new.rule()).or_else(|| old.plans().find_map(of_plan)).or_else(of_overrides)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::read;

    fn limit(text: &str) -> Limit {
        read(&format!("[[limit]]\nname = 'm'\n{}", text.replace("; ", "\n"))).limits.find("m").unwrap().clone()
    }

    #[test]
    fn each_change_of_a_limit_that_shortens_the_time_is_found() {
        let month = "rate = '9/month'";
        let three = "rate = '9/month'; history = 3";
        let yearly_plan = "rate = '9/month'; plan = [{ name = 'p', rate = '9/year' }]";
        let yearly_key = "rate = '9/month'; override = [{ key = 'secret*', rate = '9/year' }]";

        for (old, new, part) in [
            (month, "rate = '9/m'; algorithm = 'calendar-window'", "\"m\" is kept for only 1 minute after"),
            (three, month, "only 1 month after a period ends, instead of 3 months"),
            (month, "rate = '9/month'; history = 0", "is no longer kept, instead of for 1 month"),
            (month, "rate = '9/s'", "is no longer kept"),
            ("rate = '9/d'; algorithm = 'fixed-window'; history = 7", "rate = '9/d'", "instead of for 7 days"),
            (
                yearly_plan,
                "rate = '9/month'; plan = [{ name = 'P' }]",
                "plan \"p\" of limit \"m\" is kept for only 1 month",
            ),
            (yearly_key, month, "whose overrides have changed, is kept for only 1 month"),
            (three, &format!("{three}; override = [{{ key = 'secret', rate = '9/d' }}]"), "only 36 days"),
        ] {
            let detail = shortening(&limit(old), &limit(new)).unwrap_or_default();
            assert!(detail.contains(part) && !detail.contains("secret"), "{old} to {new}: {detail}");
        }
    }

    #[test]
    fn a_change_that_keeps_usage_as_long_is_no_shortening() {
        let month = "rate = '9/month'";
        for (old, new) in [
            (month, "rate = '1/month'; timezone = 'Asia/Tokyo'; starts = '2026-01-31'"),
            (month, "rate = '9/year'"),
            (month, "rate = '9/d'; algorithm = 'calendar-window'; history = 31"),
            ("rate = '9/year'", "rate = '9/month'; history = 12"),
            (month, "rate = 'unlimited'; algorithm = 'calendar-window'"),
            (month, "rate = '9/month'; override = [{ key = 'a', rate = '0/s' }, { key = 'b', rate = 'unlimited' }]"),
            (month, "rate = '9/month'; plan = [{ name = 'new', rate = '9/d' }]"),
            (month, "rate = '9/month'; override = [{ key = 'a', rate = '9/d' }]"),
            ("rate = '9/month'; override = [{ key = 'a', rate = '9/w' }]", month),
            ("rate = '9/month'; plan = [{ name = 'p', rate = '9/year' }]", month),
            (month, "rate = '0/month'"),
            ("rate = '9/d'", "rate = '9/s'"),
        ] {
            assert_eq!(shortening(&limit(old), &limit(new)), None, "{old} to {new}");
        }
    }
}
