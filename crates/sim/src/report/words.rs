//! Describes a run in one sentence.

use super::value;
use crate::run::RunResult;

/// What happened in the run.
pub(super) fn sentence(result: &RunResult) -> String {
    let measures = &result.measures;
    let of = |name| value(measures, name);
    let over = if of("overshoot") > 0.0 {
        format!(
            "went over by {} tokens at worst ({} % of the capacity)",
            short(of("overshoot")),
            short(of("overshoot_percent"))
        )
    } else {
        "never went over the limit".to_owned()
    };
    let used = format!("admitted {} % of what one central bucket would have", short(of("utilisation_percent")));
    let mut more = String::new();
    let wrong = measures.wrong_refusals;
    if wrong.requests > 0 {
        more.push_str(&format!(
            "; it refused {} requests of keys that kept their limit ({} of {} such keys)",
            wrong.requests, wrong.keys, wrong.keys_within_limit
        ));
    }
    if of("false_refusals") > 0.0 {
        more.push_str(&format!(
            "; {} % of the requests were refused although tokens were left",
            short(of("false_refusals_percent"))
        ));
    }
    if of("unanswered") > 0.0 {
        more.push_str(&format!("; {} requests were never answered", short(of("unanswered"))));
    }
    if !result.violations.is_empty() {
        more.push_str(&format!("; it broke its promise: {} violation(s)", result.violations.len()));
    }
    format!("{} {over} and {used}{more}.", result.strategy)
}

/// A number with about three digits.
pub(super) fn short(value: f64) -> String {
    let digits = match value.abs() {
        v if v >= 100.0 || v == v.trunc() || v < 0.00005 => 0,
        v if v >= 10.0 => 1,
        v if v >= 0.1 => 2,
        _ => 4,
    };
    format!("{value:.digits$}")
}
