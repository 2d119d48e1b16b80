//! The bodies and headers of responses.

use axum::http::header::RETRY_AFTER;
use spillgate_core::decision::{Decision, Reason};
use spillgate_core::time::Nanos;

use super::*;

pub fn decision() -> Decision {
    Decision {
        allowed: true,
        reason: None,
        cost: 1,
        capacity: 200,
        window: Nanos::from_secs(2),
        remaining: 157,
        used: 43,
        retry_after: Nanos::ZERO,
        reset_after: Nanos::from_millis(430),
        delay: Nanos::ZERO,
        confirm_wait: Nanos::ZERO,
        has_tokens: false,
    }
}

pub fn denied(retry_after: Nanos, reason: Reason) -> Decision {
    Decision { allowed: false, reason: Some(reason), retry_after, remaining: 0, ..decision() }
}

fn text(response: axum::http::Response<Bytes>) -> String {
    String::from_utf8(response.into_body().to_vec()).unwrap()
}

pub fn decided<'a>(limit: &'a str, decision: &'a Decision) -> Decided<'a> {
    Decided { limit: LimitRef::Named(limit), key: "k", decision }
}

/// The response for a limit without windows.
fn one(decided: Decided<'_>) -> axum::http::Response<Bytes> {
    super::one(decided, |_| LimitKind::Bucket)
}

/// The response for limits without windows.
fn many(results: &[Decided<'_>], mode: Mode) -> axum::http::Response<Bytes> {
    super::many(results, mode, |_| LimitKind::Bucket)
}

#[test]
fn a_response_has_the_documented_fields_in_order() {
    let response = one(Decided { key: "user:42", ..decided("api", &decision()) });
    assert_eq!(response.headers()[CONTENT_TYPE], "application/json");
    assert_eq!(response.headers()["RateLimit-Policy"], "\"api\";q=200;w=2");
    assert_eq!(response.headers()["RateLimit"], "\"api\";a=157;w=1;r=157;t=1");
    assert!(!response.headers().contains_key(RETRY_AFTER));
    let expected = r#"{"allowed":true,"limit":"api","key":"user:42","cost":1,"capacity":200,"remaining":157,"retry_after_ms":0,"reset_after_ms":430,"delay_ms":0,"reason":null}"#;
    assert_eq!(text(response), expected);
}

#[test]
fn a_denial_never_has_a_retry_after_of_zero() {
    for (wait, ms, secs) in [(Nanos::ZERO, 1, "1"), (Nanos(1), 1, "1"), (Nanos(1_000_000_001), 1001, "2")] {
        let response = one(decided("api", &denied(wait, Reason::OverLimit)));
        assert_eq!(response.headers()[RETRY_AFTER], secs);
        assert_eq!(response.headers()["RateLimit"], format!("\"api\";a=0;w={secs};r=0;t={secs}"));
        let body = text(response);
        assert!(body.contains(&format!("\"retry_after_ms\":{ms},")), "{body}");
        assert!(body.ends_with("\"reason\":\"over_limit\"}"), "{body}");
    }
}

/// If a number stood for a time that never comes, clients would repeat the request at once, or wait for years.
#[test]
fn a_cost_that_can_never_be_granted_has_no_retry_after() {
    for reason in [Reason::TooLarge, Reason::OverLimit] {
        let response = one(decided("api", &denied(Nanos::MAX, reason)));
        assert!(!response.headers().contains_key(RETRY_AFTER));
        let body = text(response);
        assert!(body.contains("\"retry_after_ms\":null,"), "{body}");
    }
}

#[test]
fn a_peek_without_tokens_reports_when_the_next_token_comes() {
    let empty = Decision { cost: 0, remaining: 0, retry_after: Nanos::from_millis(1500), ..decision() };
    let response = one(decided("api", &empty));
    assert_eq!(response.headers()["RateLimit"], "\"api\";a=0;w=2;r=0;t=2");
    assert_eq!(response.headers()[RETRY_AFTER], "2");
    let body = text(response);
    assert!(body.starts_with("{\"allowed\":true") && body.contains("\"retry_after_ms\":1500,"), "{body}");
}

#[test]
fn a_batch_describes_each_limit_once_by_its_tightest_key() {
    let (free, tight) = (decision(), denied(Nanos::from_millis(2500), Reason::OverLimit));
    let (never, less) = (denied(Nanos::MAX, Reason::TooLarge), Decision { remaining: 3, ..decision() });
    let batch =
        [decided("a", &free), decided("b", &free), decided("A", &tight), decided("b", &never), decided("b", &less)];
    let response = many(&batch, Mode::Each);
    assert_eq!(response.headers()["RateLimit"], "\"A\";a=0;w=3;r=0;t=3, \"b\";a=0;w=1;r=0;t=1");
    assert_eq!(response.headers()["RateLimit-Policy"], "\"A\";q=200;w=2, \"b\";q=200;w=2");
    assert_eq!(response.headers()[RETRY_AFTER], "3");
    let body = text(response);
    assert!(body.starts_with("{\"allowed\":false,\"results\":[{\"allowed\":true,"), "{body}");
    assert!(body.contains("\"reason\":\"too_large\""), "{body}");
    let response = many(&[decided("a", &free), decided("b", &never)], Mode::Each);
    assert!(!response.headers().contains_key(RETRY_AFTER));
}

#[test]
fn a_denied_all_or_none_batch_describes_the_check_that_denies_it() {
    let spared = |retry_after| Decision { allowed: false, remaining: 0, retry_after, ..decision() };
    let tight = Decision { remaining: 9, ..denied(Nanos::from_millis(2500), Reason::OverLimit) };
    let (spared, never) = (spared(tight.retry_after), denied(Nanos::MAX, Reason::TooLarge));
    let response = many(&[decided("a", &spared), decided("b", &spared), decided("b", &tight)], Mode::All);
    assert_eq!(response.headers()["RateLimit"], "\"b\";a=9;w=3;r=9;t=3");
    assert_eq!(response.headers()["RateLimit-Policy"], "\"b\";q=200;w=2");
    assert_eq!(response.headers()[RETRY_AFTER], "3");
    let response = many(&[decided("a", &tight), decided("b", &never)], Mode::All);
    assert!(!response.headers().contains_key(RETRY_AFTER), "it can never be granted");
}

#[test]
fn the_headers_of_a_large_batch_stay_small() {
    let names: Vec<String> = (0..1000).map(|i| format!("{i:0128}")).collect();
    let large = Decision { capacity: 1_000_000_000_000, remaining: 999_999_999_999, window: Nanos::MAX, ..decision() };
    let large = Decision { reset_after: Nanos::MAX, ..large };
    let results: Vec<_> = names.iter().map(|name| decided(name, &large)).collect();
    let response = many(&results, Mode::Each);
    assert!(response.headers()["RateLimit"].len() < 4096);
    assert_eq!(response.headers()["RateLimit"].to_str().unwrap().matches(";a=").count(), 20);
}
