//! The statuses of the application's responses that an entry of a rule counts.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::str::FromStr;

use http::HeaderValue;
use spillgate_core::decision::{Check, Decision};
use spillgate_core::limit::Limits;

/// The statuses that HTTP has.
pub const STATUSES: RangeInclusive<u16> = 100..=599;

/// A status, or a class of statuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StatusPattern {
    /// One of [`STATUSES`].
    Exact(u16),
    /// `4xx`. It lacks 499, which NGINX logs for a visitor who has hung up.
    ClientErrors,
    /// `5xx`.
    ServerErrors,
}

impl StatusPattern {
    const fn statuses(self) -> RangeInclusive<u16> {
        match self {
            Self::Exact(status) => status..=status,
            Self::ClientErrors => 400..=498,
            Self::ServerErrors => 500..=599,
        }
    }

    /// The pattern as in the configuration.
    #[must_use]
    pub fn to_json(self) -> serde_json::Value {
        match self {
            Self::Exact(status) => status.into(),
            Self::ClientErrors => "4xx".into(),
            Self::ServerErrors => "5xx".into(),
        }
    }
}

impl FromStr for StatusPattern {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match &*text.trim().to_ascii_lowercase() {
            "4xx" => Ok(Self::ClientErrors),
            "5xx" => Ok(Self::ServerErrors),
            number => parse_status(number).map(Self::Exact).ok_or(()),
        }
    }
}

/// Reads the three digits of a status.
#[must_use]
pub fn parse_status(text: &str) -> Option<u16> {
    text.parse().ok().filter(|status| text.len() == 3 && STATUSES.contains(status))
}

/// Whether a `peek` at the key of `check` shows that the check may be denied. Only the check itself can tell for sure.
#[must_use]
pub fn is_used_up(limits: &Limits, check: &Check<'_>, peek: &Decision) -> bool {
    let Some(spec) = limits.find(check.limit.name()).map(|limit| limit.rule().spec()) else { return true };
    let capacity = peek.capacity as f64;

    let own = spec.reserve.iter().find(|reserve| reserve.priority == check.priority);
    let reserved = own.map_or(0.0, |reserve| (reserve.fraction * capacity).round());
    // a leaky bucket keeps the tokens that would take longer than `max_delay`
    let beyond_queue = spec.max_delay.map_or(0.0, |delay| capacity * (1.0 - delay.0 as f64 / peek.window.0 as f64));

    peek.reason.is_some() || (peek.remaining as f64) < (check.cost as f64 + reserved).max(beyond_queue)
}

/// The `status` of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statuses {
    patterns: BTreeSet<StatusPattern>,
    header: HeaderValue,
}

impl Statuses {
    /// The statuses that match one of the `patterns`.
    pub fn new(patterns: impl IntoIterator<Item = StatusPattern>) -> Self {
        let patterns = BTreeSet::from_iter(patterns);
        let all = BTreeSet::from_iter(patterns.iter().flat_map(|pattern| pattern.statuses()));
        let list = Vec::from_iter(all.iter().map(u16::to_string)).join(",");
        Self { patterns, header: list.parse().expect("digits and commas are valid in a header") }
    }

    /// Whether a response with that status counts.
    #[must_use]
    pub fn contains(&self, status: u16) -> bool {
        self.patterns.iter().any(|pattern| pattern.statuses().contains(&status))
    }

    /// Whether some status counts under both.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        STATUSES.clone().any(|status| self.contains(status) && other.contains(status))
    }

    /// The patterns as in the configuration.
    #[must_use]
    pub fn to_json(&self) -> serde_json::Value {
        self.patterns.iter().map(|pattern| pattern.to_json()).collect()
    }

    /// The statuses of several entries for a gateway, like `401,403`. A class is spelled out, so a gateway only has to
    /// search the text for its status. `None` if there is no entry.
    pub fn header_for<'a>(entries: impl Iterator<Item = &'a Self> + Clone) -> Option<HeaderValue> {
        let first = entries.clone().next()?;
        if entries.clone().all(|entry| entry.patterns.is_subset(&first.patterns)) {
            return Some(first.header.clone());
        }
        Some(Self::new(entries.flat_map(|entry| &entry.patterns).copied()).header)
    }
}

impl std::fmt::Display for Statuses {
    /// Writes a text like `401 or 5xx`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let texts = self.patterns.iter().map(|pattern| pattern.to_json().to_string().replace('"', ""));
        f.write_str(&Vec::from_iter(texts).join(" or "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statuses(texts: &[&str]) -> Statuses {
        Statuses::new(texts.iter().map(|text| text.parse().unwrap()))
    }

    #[test]
    fn a_class_has_all_its_statuses_but_that_of_a_visitor_who_has_hung_up() {
        let errors = statuses(&["4XX", "5xx"]);
        let counted = [399, 400, 498, 499, 500, 599].map(|status| errors.contains(status));

        assert_eq!(counted, [false, true, true, false, true, true]);
        assert!(statuses(&["499"]).contains(499));
    }

    #[test]
    fn the_header_names_each_status_of_all_entries_once() {
        let entries = [statuses(&["403", "401"]), statuses(&["404", "401"])];

        assert_eq!(Statuses::header_for(entries[..0].iter()), None);
        assert_eq!(Statuses::header_for(entries[..1].iter()).unwrap(), "401,403");
        assert_eq!(Statuses::header_for(entries.iter()).unwrap(), "401,403,404");
    }

    #[test]
    fn other_texts_are_no_status() {
        for text in ["", "99", "600", "0404", "+404", "+99", "3xx", "40x", "400-499"] {
            assert!(text.parse::<StatusPattern>().is_err(), "{text}");
        }
    }
}
