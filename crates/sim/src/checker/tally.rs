//! Counts what a checker has checked, and what it has excused.

use serde::{Deserialize, Serialize};
use spillgate_core::time::Nanos;

use crate::scenario::Scenario;

/// The unit of a tolerance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// Percent of the limit's capacity.
    Percent,
    /// Seconds.
    Seconds,
}

/// How much of something there was, and how much of it was checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checked {
    /// How many were checked.
    #[serde(rename = "judged")]
    pub checked: u64,
    /// How many there were.
    pub all: u64,
}

impl Checked {
    /// The checked part in percent. It is 0 if there was nothing to check.
    #[must_use]
    pub fn percent(self) -> f64 {
        100.0 * self.checked as f64 / self.all.max(1) as f64
    }
}

/// How much of one run a checker has checked by one of its rules.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RuleCoverage {
    /// The checker.
    pub checker: String,
    /// The rule, in a few words.
    pub rule: String,
    /// The cases that the rule is about, such as grants or samples.
    pub cases: Checked,
    /// The run's intervals of `sample_every`. An interval counts as checked if one of its cases was.
    pub intervals: Checked,
    /// The largest tolerance in a checked case.
    pub tolerance: f64,
    /// The unit of the tolerance.
    pub unit: Unit,
}

/// Counts the cases of one rule. A checker applies the rule only if `should_check` says so. So it can't excuse a case
/// that counts as checked.
#[derive(Clone, Debug)]
pub struct Tally {
    rule: &'static str,
    unit: Unit,
    cases: Checked,
    intervals: Checked,
    interval: Nanos,
    /// When the last checked interval ends.
    counted_until: Nanos,
    tolerance: f64,
}

impl Tally {
    pub(super) fn new(scenario: &Scenario, rule: &'static str, unit: Unit) -> Self {
        let interval = scenario.sample_every;
        let intervals = Checked { checked: 0, all: scenario.end().since(scenario.start()).0 / interval.0 + 1 };
        Self { rule, unit, cases: Checked::default(), intervals, interval, counted_until: Nanos::ZERO, tolerance: 0.0 }
    }

    /// Counts a case, and returns `is_checked`. The cases must come in the order of their times.
    pub(super) fn should_check(&mut self, at: Nanos, is_checked: bool, tolerance: f64) -> bool {
        self.cases.all += 1;
        if is_checked {
            self.cases.checked += 1;
            self.tolerance = self.tolerance.max(tolerance);
            if at >= self.counted_until {
                self.intervals.checked += 1;
                self.counted_until = self.interval.times(at.0 / self.interval.0 + 1);
            }
        }
        is_checked
    }

    /// The result, once the run is over.
    #[must_use]
    pub fn result(&self, checker: &str) -> RuleCoverage {
        let Self { cases, intervals, tolerance, unit, .. } = *self;
        RuleCoverage { checker: checker.to_owned(), rule: self.rule.to_owned(), cases, intervals, tolerance, unit }
    }
}

/// These tokens as a tolerance in [`Unit::Percent`].
pub(super) fn percent(tokens: f64, capacity: u64) -> f64 {
    100.0 * tokens / capacity.max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excused_case_adds_neither_time_nor_tolerance() {
        let text =
            "duration = '1s'\nsettle = '1s'\n[nodes]\ncount = 1\n[[limit]]\nrate = '9/s'\n[[workload]]\nload = 1";
        let scenario = Scenario::parse("test", text, &|_| Err(String::new())).unwrap();
        let mut tally = Tally::new(&scenario, "rule", Unit::Seconds);
        for (ms, is_checked, tolerance) in [(0, true, 1.0), (99, true, 2.0), (100, false, 9.0), (200, true, 1.0)] {
            assert_eq!(tally.should_check(Nanos::from_millis(ms), is_checked, tolerance), is_checked);
        }
        let RuleCoverage { cases, intervals, tolerance, .. } = tally.result("checker");
        assert_eq!(
            (cases, intervals, tolerance),
            (Checked { checked: 3, all: 4 }, Checked { checked: 2, all: 26 }, 2.0)
        );
    }
}
