//! Describes runs and numbers in words.

use super::value;
use crate::measure::{Measures, Peak};
use crate::run::RunResult;

/// The longest line on a terminal, in characters.
const LINE_CHARS_MAX: usize = 100;

/// The overshoot, the utilisation and the wrong denials of a run, to follow the strategy's name.
fn outcome(result: &RunResult) -> String {
    let measures = &result.measures;
    let of = |name| value(measures, name);
    let over = match measures.most_exceeded() {
        Some((limit, peak)) => format!(
            "went over by {} tokens at worst ({} % of the capacity of {}), {},",
            short(peak.tokens),
            short(limit.overshoot_percent),
            limit.name,
            when(measures, peak)
        ),
        None => "never went over the limit".to_owned(),
    };
    let used = format!("admitted {} % of what one central bucket would have", short(of("utilisation_percent")));
    let mut more = String::new();
    let wrong = measures.wrong_refusals;
    if wrong.requests > 0 {
        more.push_str(&format!(
            "; it denied {} requests of keys that kept their limit ({} of {} such keys)",
            wrong.requests, wrong.keys, wrong.keys_within_limit
        ));
    }
    format!("{over} and {used}{more}")
}

/// When a `peak` has built up, and in which fault. For example, `mostly from 4 to 5.9 s, during "partition" (3 to 6 s)`.
#[must_use]
pub fn when(measures: &Measures, peak: Peak) -> String {
    let time = format!("mostly from {} to {} s", seconds(peak.from_ms), seconds(peak.until_ms));
    let Some(fault) = measures.fault_at(peak) else { return time };

    let relation = if peak.middle_ms() <= fault.until_ms { "during" } else { "after" };
    format!("{time}, {relation} {:?} ({} to {} s)", fault.label, seconds(fault.from_ms), seconds(fault.until_ms))
}

/// Milliseconds as seconds, with one decimal at most.
#[must_use]
pub fn seconds(millis: f64) -> f64 {
    (millis / 100.0).round() / 10.0
}

/// What happened in the run.
pub(super) fn sentence(result: &RunResult) -> String {
    let of = |name| value(&result.measures, name);
    let mut more = String::new();
    if of("false_refusals") > 0.0 {
        more.push_str(&format!(
            "; {} % of all requests, including those of keys over their limit, were denied while tokens were left",
            short(of("false_refusals_percent"))
        ));
    }
    if of("unanswered") > 0.0 {
        more.push_str(&format!("; {} requests were never answered", short(of("unanswered"))));
    }
    if !result.violations.is_empty() {
        more.push_str(&format!("; it broke its promise: {} violation(s)", result.violations.len()));
    }
    format!("{} {}{more}.", result.strategy, outcome(result))
}

/// Names the keys with the most denials. `None` if the run has no denials, or only one key.
#[must_use]
pub fn most_denied(result: &RunResult) -> Option<String> {
    let limits = &result.measures.limits;
    let mut keys: Vec<_> = limits.iter().flat_map(|limit| &limit.most_refused).collect();
    keys.sort_by_key(|key| std::cmp::Reverse(key.refused));
    if keys.first()?.requests == result.measures.offered.count {
        return None;
    }
    let named = keys.iter().take(3).map(|one| {
        let key = spillgate_toml::shorten(&one.key);
        format!("{key:?} ({} of {})", grouped(one.refused), grouped(one.requests))
    });
    Some(format!("Most denied by {}: {}.", result.strategy, named.collect::<Vec<_>>().join(", ")))
}

/// A count. From five digits on, commas separate the thousands.
#[must_use]
pub fn grouped(count: u64) -> String {
    let mut digits = count.to_string();
    if digits.len() > 4 {
        (1..digits.len() - 2).rev().step_by(3).for_each(|at| digits.insert(at, ','));
    }
    digits
}

/// Like `3 of 12 keys (25 %)`.
#[must_use]
pub fn part_of(part: u64, whole: u64, plural: &str) -> String {
    let percent = short(100.0 * part as f64 / whole.max(1) as f64);
    format!("{} of {} {plural} ({percent} %)", grouped(part), grouped(whole))
}

/// Rounds a percentage to the digits that matter. A value above 0 never becomes "0".
#[must_use]
pub fn percent(value: f64) -> String {
    match value {
        v if v <= 0.0 => "0".to_owned(),
        v if v < 0.05 => "<0.1".to_owned(),
        v if v < 10.0 => format!("{v:.1}"),
        v => format!("{v:.0}"),
    }
}

/// Breaks text into indented lines for a terminal.
#[must_use]
pub fn wrapped(indent: &str, text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ').filter(|word| !word.is_empty()) {
        // a percent sign stays with its number, so each line leaves room for one
        let width = if word.starts_with('%') { LINE_CHARS_MAX } else { LINE_CHARS_MAX - " %),".len() };
        match lines.last_mut().filter(|line| line.chars().count() + word.chars().count() < width) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(format!("{indent}{word}")),
        }
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

/// A number with about three digits.
#[must_use]
pub fn short(value: f64) -> String {
    let digits = match value.abs() {
        v if v >= 100.0 || v == v.trunc() || v < 0.00005 => 0,
        v if v >= 10.0 => 1,
        v if v >= 0.1 => 2,
        _ => 4,
    };
    format!("{value:.digits$}")
}
