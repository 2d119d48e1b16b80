//! Finds the changes after which metered usage is kept for a shorter time, so that it may expire before it is billed.

use std::fmt;
use std::sync::Arc;

use spillgate_core::limit::{Algorithm, KeySettings, Limit, Rule};
use spillgate_core::time::Nanos;

use crate::responses::Warning;
use crate::text::in_words;

/// A twelfth of the average year.
const MONTH: Nanos = Nanos::from_secs(2_629_746);

/// For how long a row is kept after its period has ended.
#[derive(Clone, Copy)]
struct Retention(Nanos);

impl Retention {
    fn of(rule: &Rule) -> Self {
        // a key that is blocked or unlimited keeps the periods of the rate that it would have
        let rate = rule.spec().replaced_rate.unwrap_or(rule.rate());
        let period = match rate.months() {
            0 if rate.is_unlimited() && rule.algorithm() == Algorithm::CalendarWindow => MONTH,
            0 if rate.is_unlimited() => rule.window(),
            0 => rate.period(),
            months => MONTH.times(months.into()),
        };
        Self(period.times(rule.history().into()))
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

/// Warns if `new` keeps usage for a shorter time than `old`. `whose` names the keys, without revealing any.
fn of_rule(whose: &str, old: &Rule, new: &Rule) -> Option<Warning> {
    let [before, after] = [old, new].map(Retention::of);
    if after.0 >= before.0 {
        return None;
    }

    let effect = if new.is_metered() {
        format!("is now kept for only {after} after a period ends, instead of {before}: bill it within that time")
    } else {
        format!("is no longer kept, instead of for {before} after a period ends: set history if you bill it")
    };
    Some(Warning::shorter_history(format!("new usage of {whose} {effect}, or undo the change")))
}

/// Warns if a change of a limit shortens the time for any of its rates. The warning is about the first such rate.
pub fn of_limit(old: &Limit, new: &Limit) -> Option<Warning> {
    if !old.rule().is_metered() {
        return None;
    }
    let limit = format!("limit {:?}", old.rule().limit());

    let of_plan = |(name, rule): (&str, &Arc<Rule>)| {
        of_rule(&format!("plan {name:?} of {limit}"), rule, new.find_plan(name).unwrap_or(new.rule()))
    };
    let of_overrides = || {
        let whose = format!("some keys of {limit}, whose overrides have changed,");
        let mut patterns = old.overrides().into_iter().chain(new.overrides());
        patterns.find_map(|(pattern, _)| of_rule(&whose, old.rule_for(&pattern), new.rule_for(&pattern)))
    };
    of_rule(&limit, old.rule(), new.rule()).or_else(|| old.plans().find_map(of_plan)).or_else(of_overrides)
}

/// Warns if the `new` settings of `key` shorten the time. A key without settings has the default ones.
pub fn of_key(limit: &Limit, key: &str, old: &KeySettings, new: &KeySettings) -> Option<Warning> {
    let keeps_rate = (&old.plan, &old.rate) == (&new.plan, &new.rate);
    if keeps_rate || !limit.rule().is_metered() {
        return None;
    }

    let new = KeySettings { plan: new.plan.as_deref().map(|plan| plan.trim().to_owned()), ..new.clone() };
    of_rule("the key", &old.rule_for(limit, key), &new.rule_for(limit, key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::read;

    fn limit(text: &str) -> Limit {
        read(&format!("[[limit]]\nname = 'm'\n{}", text.replace("; ", "\n"))).limits.find("m").unwrap().clone()
    }

    #[test]
    fn each_change_of_a_limit_that_shortens_the_time_has_a_warning() {
        let month = "rate = '9/month'";
        let yearly_plan = "rate = '9/month'; plan = [{ name = 'p', rate = '9/year' }]";
        let yearly_key = "rate = '9/month'; override = [{ key = 'secret*', rate = '9/year' }]";

        for (old, new, part) in [
            (month, "rate = '9/m'; algorithm = 'calendar-window'", "\"m\" is now kept for only 1 minute after"),
            ("rate = '9/month'; history = 3", month, "only 1 month after a period ends, instead of 3 months"),
            (month, "rate = '9/month'; history = 0", "is no longer kept, instead of for 1 month"),
            (month, "rate = '9/s'", "is no longer kept"),
            ("rate = '9/d'; algorithm = 'fixed-window'; history = 7", "rate = '9/d'", "instead of for 7 days"),
            (yearly_plan, month, "plan \"p\" of limit \"m\" is now kept for only 1 month"),
            (yearly_plan, "rate = '9/month'; plan = [{ name = 'P', rate = '9/h' }]", "only 1 hour"),
            (yearly_key, month, "whose overrides have changed, is now kept for only 1 month"),
            (month, "rate = '9/month'; override = [{ key = 'secret', rate = '9/d' }]", "only 1 day"),
        ] {
            let detail = of_limit(&limit(old), &limit(new)).unwrap_or_default().detail;
            assert!(detail.contains(part) && !detail.contains("secret"), "{old} to {new}: {detail}");
        }
    }

    #[test]
    fn a_change_that_keeps_usage_as_long_has_no_warning() {
        let month = "rate = '9/month'";
        for (old, new) in [
            (month, "rate = '1/month'; timezone = 'Asia/Tokyo'; starts = '2026-01-31'"),
            (month, "rate = '9/year'"),
            (month, "rate = '9/d'; algorithm = 'calendar-window'; history = 31"),
            ("rate = '9/year'", "rate = '9/month'; history = 12"),
            (month, "rate = 'unlimited'; algorithm = 'calendar-window'"),
            (month, "rate = '9/month'; override = [{ key = 'a', rate = '0/s' }, { key = 'b', rate = 'unlimited' }]"),
            (month, "rate = '9/month'; plan = [{ name = 'new', rate = '9/d' }]"),
            ("rate = '9/d'", "rate = '9/s'"),
        ] {
            assert_eq!(of_limit(&limit(old), &limit(new)), None, "{old} to {new}");
        }
    }
}
