//! The `RateLimit` headers of draft-ietf-httpapi-ratelimit-headers-12, as structured fields (RFC 9651).
//!
//! They also have the parameters of drafts 10 and 11.

use std::cmp::Reverse;

use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use spillgate_core::decision::{Decision, LimitRef};
use spillgate_core::time::Nanos;

use super::decided::{Decided, numbered};
use crate::api::limit_kind::LimitKind;
use crate::api::request::Mode;

/// The header with what each limit grants.
pub const POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");
/// The header with what is left of each limit.
pub const LIMIT: HeaderName = HeaderName::from_static("ratelimit");
/// The most limits that the headers of a batch describe, since proxies accept only 4 to 8 KiB of headers. The body
/// describes all limits.
const LIMITS_SHOWN: usize = 20;

/// Adds the headers that describe several checks.
pub fn describe_all(
    headers: &mut HeaderMap,
    results: &[Decided<'_>],
    mode: Mode,
    kind_of: impl Fn(LimitRef<'_>) -> LimitKind,
) {
    if mode == Mode::Each || results.iter().all(|a| a.decision.allowed) {
        // a check that can never be granted doesn't keep the caller from repeating the others
        let retry_after = results.iter().filter_map(Decided::retry_after).max();
        describe(headers, &tightest(results), retry_after, kind_of);
    } else {
        // the other checks don't tell when the batch may be granted
        let at_fault = |a: &&Decided<'_>| !a.decision.allowed && a.decision.reason.is_some();
        let at_fault: Vec<_> = results.iter().filter(at_fault).copied().collect();
        let times: Option<Vec<u64>> = at_fault.iter().map(Decided::retry_after).collect();
        describe(headers, &tightest(&at_fault), times.and_then(|times| times.into_iter().max()), kind_of);
    }
}

/// Adds the headers that describe `shown`.
pub(super) fn describe(
    headers: &mut HeaderMap,
    shown: &[Decided<'_>],
    retry_after: Option<u64>,
    kind_of: impl Fn(LimitRef<'_>) -> LimitKind,
) {
    let mut policies = Vec::with_capacity(128);
    let mut left_of_them = Vec::with_capacity(128);
    for (i, decided) in shown.iter().enumerate() {
        for text in [&mut policies, &mut left_of_them] {
            if i > 0 {
                text.extend_from_slice(b", ");
            }
            quote(decided.limit.name(), text);
        }
        policy(decided.decision, &mut policies);
        left(*decided, kind_of(decided.limit), &mut left_of_them);
    }

    for (field, text) in [(POLICY, policies), (LIMIT, left_of_them)] {
        if let Ok(value) = HeaderValue::from_bytes(&text) {
            headers.insert(field, value);
        }
    }
    if let Some(seconds) = retry_after {
        headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
}

/// Writes a limit's parameters for [`POLICY`].
pub fn policy(decision: &Decision, text: &mut Vec<u8>) {
    numbered(b";q=", decision.capacity, text);
    match decision.window {
        Nanos::ZERO => text.extend_from_slice(br#";qu="concurrent-requests""#),
        window => numbered(b";w=", window.as_secs_ceil(), text),
    }
}

/// Writes a limit's parameters for [`LIMIT`]: the available tokens, and the number of seconds in which there are no
/// more than these. Drafts 10 and 11 call them `r` and `t`. A concurrency limit has no such time.
pub fn left(decided: Decided<'_>, kind: LimitKind, text: &mut Vec<u8>) {
    // a limit that is switched off still denies banned keys
    let is_banned = !decided.decision.allowed && decided.decision.reason.is_some();
    let available = if kind == LimitKind::DryRun && !is_banned {
        decided.decision.capacity.max(1)
    } else {
        decided.decision.remaining
    };
    numbered(b";a=", available, text);
    if decided.decision.window == Nanos::ZERO {
        return numbered(b";r=", available, text);
    }
    let window = effective_window(decided, kind);
    numbered(b";w=", window, text);
    numbered(b";r=", available, text);
    numbered(b";t=", window, text);
}

/// The number of seconds until there may be more tokens. If the caller has to wait, this equals `Retry-After`.
fn effective_window(decided: Decided<'_>, kind: LimitKind) -> u64 {
    let d = decided.decision;
    if let Some(seconds) = decided.retry_after() {
        return seconds;
    }
    let time = if kind == LimitKind::Window {
        // the end of an unused window is unknown
        if d.reset_after == Nanos::ZERO { d.window } else { d.reset_after }
    } else if kind == LimitKind::DryRun || d.window <= Nanos::SECOND.times(d.capacity) {
        // at least one token a second
        Nanos::SECOND
    } else {
        next_token(d)
    };
    time.as_secs_ceil().max(1)
}

/// The time until a bucket has its next token. For a full bucket, the time that one token takes.
fn next_token(d: &Decision) -> Nanos {
    let time_for = |tokens: u64| {
        let time = u128::from(d.window.0) * u128::from(tokens) / u128::from(d.capacity.max(1));
        Nanos(u64::try_from(time).unwrap_or(u64::MAX))
    };
    match d.capacity.saturating_sub(d.remaining) {
        0 => time_for(1),
        missing => d.reset_after.since(time_for(missing - 1)),
    }
}

/// One result for each limit, in order of first appearance: the one with the longest wait, else with the fewest tokens
/// left.
fn tightest<'a>(results: &[Decided<'a>]) -> Vec<Decided<'a>> {
    let tightness = |a: &Decided<'_>| (a.retry_after(), Reverse(a.decision.remaining));
    let mut shown: Vec<Decided<'a>> = Vec::new();
    for a in results {
        // the names of two items must not differ only in case
        match shown.iter().position(|s| s.limit.name().eq_ignore_ascii_case(a.limit.name())) {
            Some(i) if tightness(a) > tightness(&shown[i]) => shown[i] = *a,
            Some(_) => {}
            None if shown.len() < LIMITS_SHOWN => shown.push(*a),
            None => {}
        }
    }
    shown
}

/// Writes a string of a structured field. Escapes `"` and `\`, and writes `?` for characters that a field can't have.
pub fn quote(text: &str, quoted: &mut Vec<u8>) {
    quoted.push(b'"');
    // true for most names of limits
    if text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
        quoted.extend_from_slice(text.as_bytes());
    } else {
        for c in text.chars() {
            match c {
                '"' | '\\' => quoted.extend([b'\\', c as u8]),
                ' '..='~' => quoted.push(c as u8),
                _ => quoted.push(b'?'),
            }
        }
    }
    quoted.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::super::tests::{decided, decision};
    use super::*;

    #[test]
    fn the_effective_window_ends_when_remaining_can_next_grow() {
        let of = |windowed, capacity, window, remaining, reset_after| {
            let [window, reset_after] = [window, reset_after].map(Nanos::from_secs);
            effective_window(
                decided("l", &Decision { capacity, window, remaining, reset_after, ..decision() }),
                if windowed { LimitKind::Window } else { LimitKind::Bucket },
            )
        };
        // a bucket with one token every ten seconds, whose next token comes in four
        for (remaining, reset_after) in [(4, 54), (1, 84), (0, 94), (9, 4)] {
            assert_eq!(of(false, 10, 100, remaining, reset_after), 4, "{remaining} left");
        }
        assert_eq!(of(false, 10, 100, 10, 0), 10, "a full one has the next a whole interval after its first use");
        assert_eq!(of(false, 10, 100, 0, 194), 104, "in debt");
        assert_eq!(of(false, 1_000_000_000_000, 1_000_000_000, 5, 999_999_999), 1, "many a second");
        // a window gets all its tokens back at its end
        assert_eq!((of(true, 10, 100, 4, 54), of(true, 10, 100, 0, 54)), (54, 54));
        assert_eq!(of(true, 10, 100, 10, 0), 100, "unused");
        assert_eq!(of(true, 10, 100, 0, 107), 107, "a sliding one is up to a tenth late");
    }

    #[test]
    fn strings_of_structured_fields_are_escaped() {
        let quoted = |text| {
            let mut quoted = Vec::new();
            quote(text, &mut quoted);
            String::from_utf8(quoted).unwrap()
        };
        assert_eq!(quoted(r#"a"b\c"#), r#""a\"b\\c""#);
        assert_eq!(quoted("ü\n"), "\"??\"");
    }
}
