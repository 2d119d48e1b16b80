//! Validates the settings of a rule, and builds the rule from them.

use std::sync::Arc;

use super::{Origin, Rule, RuleSource, StayNumber, held_back};
use crate::model::limit::calendar::Calendar;
use crate::model::limit::error::LimitError;
use crate::model::limit::fill::Fill;
use crate::model::limit::rate::{CAPACITY_MAX, Rate};
use crate::model::limit::spec::{Accuracy, Algorithm, COST_MAX, NAME_BYTES_MAX, RuleSpec};

/// Whether `name` is valid for a limit or a plan. A valid name can be used in labels, headers and paths.
pub(in crate::model::limit) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:".contains(c))
}

impl Rule {
    /// Validates `spec`.
    ///
    /// # Errors
    /// [`LimitError`] names the value that is out of range.
    pub fn new(limit: &str, origin: Origin, spec: RuleSpec) -> Result<Self, LimitError> {
        if !is_name(limit) {
            return Err(LimitError::Name(limit.chars().take(NAME_BYTES_MAX).collect()));
        }
        spec.validate_leases()?;
        let is_calendar = spec.algorithm == Algorithm::CalendarWindow;
        let lacks_calendar = spec.rate.months() > 0 && !is_calendar && !spec.rate.is_blocked();
        if lacks_calendar {
            return Err(LimitError::MonthsOfOther(spec.rate, spec.algorithm.as_str()));
        }
        if spec.ban.is_some_and(|ban| ban.after > COST_MAX || Rate::new(ban.after, ban.time).is_err()) {
            return Err(LimitError::Ban);
        }

        let capacity = match (spec.algorithm.windowed(), spec.burst) {
            (_, Some(b)) if spec.rate.is_blocked_or_unlimited() => {
                return Err(LimitError::BurstOfBlockedOrUnlimited(b, spec.rate));
            }
            (_, None) if spec.rate.is_unlimited() => CAPACITY_MAX,
            (_, None) => spec.rate.tokens(),
            (true, Some(b)) => return Err(LimitError::BurstOfWindow(b, spec.algorithm.as_str())),
            (false, Some(b)) => b,
        };
        let lacks_capacity = capacity == 0 && !spec.rate.is_blocked();
        if lacks_capacity || capacity > CAPACITY_MAX {
            return Err(LimitError::Burst(capacity));
        }

        if spec.max_delay.is_some() && spec.algorithm != Algorithm::LeakyBucket {
            return Err(LimitError::DelayOfOther(spec.algorithm.as_str()));
        }
        if let Accuracy::Bounded { max_overshoot } = spec.accuracy
            && !(max_overshoot > 0.0 && max_overshoot <= 1.0)
        {
            return Err(LimitError::MaxOvershoot(max_overshoot));
        }
        for r in &spec.reserve {
            if !(0.0..=1.0).contains(&r.fraction) {
                return Err(LimitError::Reserve(r.priority.clone(), r.fraction));
            }
        }

        Ok(Self::of_valid(limit, origin, spec.valid_history(origin)?, capacity, spec))
    }

    /// Returns this rule as an enforced one, or as a dry run. It must have no top-up.
    pub(crate) fn with_enforce(&self, enforce: bool) -> Self {
        let spec = RuleSpec { enforce, ..self.spec.clone() };
        let rule = Self::of_valid(&self.limit, self.origin, self.history, self.capacity, spec);
        rule.with_count_tag(self.count_tag).chosen_by(self.source.clone(), self.plan.clone())
    }

    pub(super) fn of_valid(limit: &str, origin: Origin, history: u8, capacity: u64, spec: RuleSpec) -> Self {
        debug_assert!(capacity <= CAPACITY_MAX, "the capacity has been validated");
        let allows_all = !spec.enforce || spec.rate.is_unlimited();
        let counts_all = history > 0 && allows_all;

        let fill = Fill::new(capacity.max(1), spec.rate);
        let periods = if counts_all { spec.periods() } else { spec.rate };
        let window = if spec.algorithm.windowed() { periods.period() } else { fill.time() };
        // a tenth is rounded up, so that ten of them are never shorter than the window
        let part = if spec.algorithm == Algorithm::SlidingWindow { window.0.div_ceil(10) } else { window.0 };
        let is_calendar = spec.algorithm == Algorithm::CalendarWindow;

        let rule = Self {
            limit: limit.into(),
            origin,
            calendar: is_calendar.then(|| Arc::new(Calendar::new(periods, &spec.anchor))),
            spec,
            capacity,
            fill,
            window,
            part,
            held_back: 0,
            history,
            counts_all,
            source: RuleSource::default(),
            plan: None,
            count_tag: 0,
            stay: StayNumber::FIRST,
            plain: None,
            banned_until: None,
        };
        Self { held_back: held_back::total(&rule), ..rule }
    }
}
