//! Responses to checks: the JSON body, and the headers that describe it.

mod decided;
mod headers;
#[cfg(test)]
pub(super) mod tests;

use axum::body::Body;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use spillgate_core::decision::{LimitRef, Refunded};
use spillgate_core::lease::LeaseId;
use spillgate_core::time::Nanos;
use spillgate_responses as responses;

use super::request::Mode;
use headers::describe;

pub use super::limit_kind::LimitKind;
pub use decided::{Decided, numbered};
pub use headers::{LIMIT, POLICY, describe_all, left, policy, quote};

/// A response with status 200 and `value` as JSON.
pub fn json(value: &impl Serialize) -> Response {
    whole(value).map(Body::from)
}

/// Like [`json`], with its whole body.
pub fn whole(value: &impl Serialize) -> axum::http::Response<Bytes> {
    of_json(serde_json::to_vec(value).expect("responses are made of names, numbers and lists"))
}

/// A response with status 200 and this JSON `text`.
pub fn of_json(text: impl Into<Bytes>) -> axum::http::Response<Bytes> {
    let mut response = axum::http::Response::new(text.into());
    // `Content-Type`, the two `RateLimit` headers, and `Retry-After`
    response.headers_mut().reserve(4);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// The response to one check. `kind_of` returns the kind of a limit.
pub fn one(decided: Decided<'_>, kind_of: impl Fn(LimitRef<'_>) -> LimitKind) -> axum::http::Response<Bytes> {
    let mut text = Vec::with_capacity(256);
    decided.json(kind_of(decided.limit), &mut text);
    let mut response = of_json(text);
    describe(response.headers_mut(), &[decided], decided.retry_after(), kind_of);
    response
}

/// The response to a charge. `left` is the number of tokens that the key has left; a debt is negative.
pub fn charged(
    decided: Decided<'_>,
    left: i64,
    kind_of: impl Fn(LimitRef<'_>) -> LimitKind,
) -> axum::http::Response<Bytes> {
    let mut text = Vec::with_capacity(256);
    decided.json_with(left, kind_of(decided.limit), &mut text);
    let mut response = of_json(text);
    describe(response.headers_mut(), &[decided], decided.retry_after(), kind_of);
    response
}

/// The response to a count.
pub fn counted(
    decided: Decided<'_>,
    is_counted: bool,
    kind_of: impl Fn(LimitRef<'_>) -> LimitKind,
) -> axum::http::Response<Bytes> {
    let mut text = Vec::with_capacity(256);
    decided.json(kind_of(decided.limit), &mut text);
    text.pop();
    numbered(br#","used":"#, decided.decision.used, &mut text);
    if !is_counted {
        text.extend_from_slice(br#","counted":false"#);
    }
    text.push(b'}');
    let mut response = of_json(text);
    describe(response.headers_mut(), &[decided], decided.retry_after(), kind_of);
    response
}

/// The response to a request for a lease. If that is allowed, `lease` has the lease's id and its life.
pub fn leased(
    decided: Decided<'_>,
    lease: Option<(LeaseId, Nanos)>,
    kind_of: impl Fn(LimitRef<'_>) -> LimitKind,
) -> axum::http::Response<Bytes> {
    let mut text = Vec::with_capacity(320);
    decided.json(kind_of(decided.limit), &mut text);
    if let Some((id, ttl)) = lease {
        text.pop();
        text.extend_from_slice(format!(r#","lease":"{id}","expires_in_ms":{}}}"#, ttl.as_millis_ceil()).as_bytes());
    }
    let mut response = of_json(text);
    describe(response.headers_mut(), &[decided], decided.retry_after(), kind_of);
    response
}

/// The response to several checks, in their order. `kind_of` returns the kind of a limit.
pub fn many(
    results: &[Decided<'_>],
    mode: Mode,
    kind_of: impl Fn(LimitRef<'_>) -> LimitKind,
) -> axum::http::Response<Bytes> {
    let mut text = Vec::with_capacity(256 * results.len());
    let allowed = results.iter().all(|a| a.decision.allowed);
    text.extend_from_slice(if allowed {
        br#"{"allowed":true,"results":["#
    } else {
        br#"{"allowed":false,"results":["#
    });
    for (i, decided) in results.iter().enumerate() {
        if i > 0 {
            text.push(b',');
        }
        decided.json(kind_of(decided.limit), &mut text);
    }
    text.extend_from_slice(b"]}");
    let mut response = of_json(text);
    describe_all(response.headers_mut(), results, mode, kind_of);
    response
}

/// The response to a refund or a reset.
pub fn refunded(limit: &str, key: &str, r: Refunded, warnings: Vec<responses::Warning>) -> Response {
    json(&responses::Refunded {
        limit: limit.to_owned(),
        key: key.to_owned(),
        refunded: r.refunded,
        capacity: r.capacity,
        remaining: r.remaining,
        warnings,
    })
}
