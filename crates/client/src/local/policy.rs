//! What a limit grants, as far as a client can tell from its definition or from a response.

use crate::Rule;

/// The capacity of an unlimited key.
pub(super) const UNLIMITED: f64 = 1e12;

/// Marks a limit on concurrency in the header `RateLimit-Policy`.
pub(crate) const CONCURRENCY: &str = "qu=\"concurrent-requests\"";

const DAY: f64 = 86_400_000.0;
/// A limit with so long a window is a quota by default. A change of the clocks can take an hour.
const SHORTEST_MONTH: f64 = 28.0 * DAY - 3_600_000.0;
/// The beginning of each unit's name, and its milliseconds. `m` alone is a minute too.
const UNITS: [(&str, f64); 10] = [
    ("ms", 1.0),
    ("milli", 1.0),
    ("s", 1000.0),
    ("min", 60_000.0),
    ("h", 3_600_000.0),
    ("d", DAY),
    ("w", 7.0 * DAY),
    ("mo", 30.0 * DAY),
    ("q", 91.0 * DAY),
    ("y", 365.0 * DAY),
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Policy {
    pub capacity: f64,
    /// The milliseconds in which all tokens come back.
    pub window: f64,
    /// Whether they come back one by one.
    pub is_bucket: bool,
}

impl Policy {
    /// Reads a rule with a rate like `100/s`, `5 per 15 minutes` or `1.5k rpm`. Returns `None` for any other form.
    pub fn defined(rule: &Rule) -> Option<Self> {
        let rate = rule.rate.to_ascii_lowercase();
        if rate.trim() == "unlimited" {
            return Some(Self { capacity: UNLIMITED, window: 1.0, is_bucket: true });
        }

        let (amount, period) = ["/", "per", "rp", "qp"].iter().find_map(|mark| rate.split_once(mark))?;
        let tokens = tokens(amount)?;
        let capacity = rule.burst.map_or(tokens, |burst| burst as f64);
        let window = milliseconds(period)? * if tokens > 0.0 { capacity / tokens } else { 1.0 };
        let is_bucket = rule.algorithm.as_ref().is_none_or(|algorithm| algorithm.ends_with("bucket"));
        (window > 0.0).then_some(Self { capacity, window, is_bucket })
    }

    /// The policy of a key that a node has described. A response does not name the algorithm. A sliding window counts as
    /// a bucket, because its tokens come back earlier than at its reset.
    pub fn reported(rule: Option<&Rule>, capacity: f64, window: f64) -> Self {
        let is_bucket = match rule.and_then(|rule| rule.algorithm.as_deref()) {
            Some(algorithm) => matches!(algorithm, "token-bucket" | "leaky-bucket" | "sliding-window"),
            None => window < SHORTEST_MONTH,
        };
        Self { capacity, window, is_bucket }
    }

    /// A bucket that grants all that either policy does.
    pub fn widened(self, other: Self) -> Self {
        let capacity = self.capacity.max(other.capacity);
        let [own, others] = [self, other].map(|policy| policy.window * (capacity / policy.capacity));
        Self { capacity, window: own.min(others), is_bucket: true }
    }
}

/// Splits a text into its number, which is 1 by default, and the words after that.
fn number_and_words(text: &str) -> Option<(f64, &str)> {
    let (digits, words) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let digits = digits.trim().replace([',', '_'], "");
    Some((if digits.is_empty() { 1.0 } else { digits.parse().ok()? }, words.trim()))
}

fn tokens(amount: &str) -> Option<f64> {
    let (number, words) = number_and_words(amount)?;
    let factor = match words.split(' ').next() {
        Some("k") => 1e3,
        Some("m") => 1e6,
        Some("g") => 1e9,
        _ => 1.0,
    };
    Some((number * factor).round())
}

/// Reads a time like `15m`, `1h30m` or `hour`.
fn milliseconds(mut period: &str) -> Option<f64> {
    let mut sum = 0.0;
    while !period.is_empty() {
        let (number, words) = number_and_words(period)?;
        let (word, rest) = words.split_at(words.find(|c: char| !c.is_alphabetic()).unwrap_or(words.len()));
        let word = if word == "m" { "min" } else { word };
        let (_, unit) = UNITS.iter().find(|(name, _)| word.starts_with(name))?;

        sum += number * unit;
        period = rest;
    }
    Some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_forms_of_a_rate_are_read() {
        for (rate, expected) in [
            ("100/s", Some((100.0, 1000.0))),
            ("5 per 15 Minutes", Some((5.0, 900_000.0))),
            ("1.5k rpm", Some((1500.0, 60_000.0))),
            ("10,000 requests/day", Some((10_000.0, DAY))),
            ("1M/month", Some((1e6, 30.0 * DAY))),
            ("0/250ms", Some((0.0, 250.0))),
            ("5/1h30m", Some((5.0, 5_400_000.0))),
            ("5/0s", None),
            ("many", None),
        ] {
            let policy = Policy::defined(&Rule { rate: rate.into(), ..Rule::default() });
            assert_eq!(policy.map(|policy| (policy.capacity, policy.window)), expected, "{rate}");
        }
    }
}
