//! Errors as `application/problem+json` (RFC 9457).

use std::collections::BTreeMap;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use spillgate_core::decision::CheckError;
use spillgate_core::limit::Limits;
use spillgate_gateways::GatewayRule;
use spillgate_responses as responses;

/// The most known names that an error for an unknown name lists.
const NAMES_SHOWN: usize = 10;

/// The kind of an error. It determines the problem's `type`, title and status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The body or the query can't be read.
    Malformed,
    /// The bearer token is missing or wrong.
    Unauthorized,
    /// The token has too few rights, or the request comes from a web page.
    Forbidden,
    /// There is no such route.
    NotFound,
    /// There is no such limit.
    UnknownLimit,
    /// There is no such rule.
    UnknownRule,
    /// The key has no settings.
    NoSettings,
    /// The limit keeps no usage.
    NotMetered,
    /// Some of the selected rows of usage are no longer kept.
    RowsExpired,
    /// An import that adds usage was interrupted too long ago to be continued.
    ImportInterrupted,
    /// The request can't work for nodes that share only Redis.
    NeedsCluster,
    /// The check would wait for peers, and its caller has asked not to.
    WouldWait,
    /// The route doesn't support the method.
    MethodNotAllowed,
    /// The body did not arrive in time.
    BodyTimeout,
    /// The body is too large.
    BodyTooLarge,
    /// The path and the headers are too large.
    HeadTooLarge,
    /// The body is declared as something other than JSON.
    UnsupportedMediaType,
    /// The request was parsed, but has an invalid value.
    InvalidValue,
    /// The cost is above what the limit can ever grant.
    NeverGranted,
    /// Another request has had the same idempotency key.
    IdempotencyKeyReused,
    /// The node has no room for another idempotency key.
    TooManyIdempotencyKeys,
    /// The lease has ended.
    LeaseEnded,
    /// The node keeps no more leases.
    TooManyLeases,
    /// The key holds its part of the leases that the node keeps.
    TooManyLeasesOfKey,
    /// The node runs as many recordings as it may.
    TooManyRecordings,
    /// The new configuration has an error; the old one stays in force.
    ReloadRejected,
    /// The node is still joining its cluster, or waiting for Redis.
    Joining,
    /// The node should get no traffic, because it was drained or is being stopped.
    Draining,
    /// The node can't do this now: it is shutting down, or lacks what a peer knows.
    Unavailable,
}

impl Kind {
    const fn parts(self) -> (&'static str, &'static str, StatusCode) {
        match self {
            Self::Malformed => ("urn:spillgate:problem:malformed", "Malformed request", StatusCode::BAD_REQUEST),
            Self::Unauthorized => ("urn:spillgate:problem:unauthorized", "Unauthorized", StatusCode::UNAUTHORIZED),
            Self::Forbidden => ("urn:spillgate:problem:forbidden", "Forbidden", StatusCode::FORBIDDEN),
            Self::NotFound => ("urn:spillgate:problem:not-found", "No such route", StatusCode::NOT_FOUND),
            Self::UnknownLimit => ("urn:spillgate:problem:unknown-limit", "Unknown limit", StatusCode::NOT_FOUND),
            Self::UnknownRule => ("urn:spillgate:problem:unknown-rule", "Unknown rule", StatusCode::NOT_FOUND),
            Self::NoSettings => ("urn:spillgate:problem:no-settings", "No settings", StatusCode::NOT_FOUND),
            Self::NotMetered => ("urn:spillgate:problem:not-metered", "Not metered", StatusCode::CONFLICT),
            Self::RowsExpired => ("urn:spillgate:problem:rows-expired", "Rows expired", StatusCode::CONFLICT),
            Self::ImportInterrupted => {
                ("urn:spillgate:problem:import-interrupted", "Import interrupted", StatusCode::CONFLICT)
            }
            Self::NeedsCluster => ("urn:spillgate:problem:needs-cluster", "Needs a cluster", StatusCode::CONFLICT),
            Self::WouldWait => ("urn:spillgate:problem:would-wait", "Would wait", StatusCode::CONFLICT),
            Self::MethodNotAllowed => {
                ("urn:spillgate:problem:method-not-allowed", "Method not allowed", StatusCode::METHOD_NOT_ALLOWED)
            }
            Self::BodyTimeout => ("urn:spillgate:problem:body-timeout", "Body too slow", StatusCode::REQUEST_TIMEOUT),
            Self::BodyTooLarge => {
                ("urn:spillgate:problem:body-too-large", "Body too large", StatusCode::PAYLOAD_TOO_LARGE)
            }
            Self::HeadTooLarge => {
                ("urn:spillgate:problem:head-too-large", "Head too large", StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE)
            }
            Self::UnsupportedMediaType => (
                "urn:spillgate:problem:unsupported-media-type",
                "Unsupported media type",
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
            ),
            Self::InvalidValue => {
                ("urn:spillgate:problem:invalid-value", "Invalid value", StatusCode::UNPROCESSABLE_ENTITY)
            }
            Self::NeverGranted => {
                ("urn:spillgate:problem:never-granted", "Can never be granted", StatusCode::UNPROCESSABLE_ENTITY)
            }
            Self::IdempotencyKeyReused => {
                ("urn:spillgate:problem:key-reused", "Key reused", StatusCode::UNPROCESSABLE_ENTITY)
            }
            Self::TooManyIdempotencyKeys => (
                "urn:spillgate:problem:too-many-idempotency-keys",
                "Too many idempotency keys",
                StatusCode::SERVICE_UNAVAILABLE,
            ),
            Self::LeaseEnded => ("urn:spillgate:problem:lease-ended", "Lease ended", StatusCode::GONE),
            Self::TooManyLeases => {
                ("urn:spillgate:problem:too-many-leases", "Too many leases", StatusCode::SERVICE_UNAVAILABLE)
            }
            Self::TooManyRecordings => {
                ("urn:spillgate:problem:too-many-recordings", "Too many recordings", StatusCode::TOO_MANY_REQUESTS)
            }
            // not 503, which a client may take for an outage, and then allow the request
            Self::TooManyLeasesOfKey => {
                ("urn:spillgate:problem:too-many-leases", "Too many leases", StatusCode::TOO_MANY_REQUESTS)
            }
            Self::ReloadRejected => {
                ("urn:spillgate:problem:reload-refused", "Reload refused", StatusCode::UNPROCESSABLE_ENTITY)
            }
            Self::Joining => ("urn:spillgate:problem:joining", "Joining", StatusCode::SERVICE_UNAVAILABLE),
            Self::Draining => ("urn:spillgate:problem:draining", "Draining", StatusCode::SERVICE_UNAVAILABLE),
            Self::Unavailable => ("urn:spillgate:problem:unavailable", "Unavailable", StatusCode::SERVICE_UNAVAILABLE),
        }
    }
}

/// An error, as the client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The kind of the error.
    pub kind: Kind,
    /// What is wrong, and how to correct it.
    pub detail: String,
    /// The index of the item at fault, if the request has a list.
    pub index: Option<usize>,
    /// Whether the response says that another node can get the request, because it has changed nothing.
    pub is_untaken: bool,
}

impl Problem {
    /// Creates an error of this kind.
    pub fn new(kind: Kind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into(), index: None, is_untaken: false }
    }

    /// Sets [`Self::is_untaken`].
    #[must_use]
    pub fn untaken(self) -> Self {
        Self { is_untaken: true, ..self }
    }

    /// Adds the check's index in its batch.
    #[must_use]
    pub fn at(self, index: usize) -> Self {
        self.of_item("checks", index)
    }

    /// Adds the index of an item in the field `list` of the request.
    #[must_use]
    pub fn of_item(self, list: &str, index: usize) -> Self {
        Self { detail: format!("{list}[{index}]: {}", self.detail), index: Some(index), ..self }
    }

    /// Converts an error of the driver. `limits` are the known limits.
    pub fn of_check(error: &CheckError, limits: &Limits) -> Self {
        match error {
            CheckError::UnknownLimit(name) => Self::unknown_limit(name, limits),
            CheckError::NeedsLease(_) => Self::new(Kind::InvalidValue, format!("{error}; use POST /v1/leases")),
            CheckError::UnknownPlan(_)
            | CheckError::KeyLength(_)
            | CheckError::Cost(_)
            | CheckError::Priority { .. } => Self::new(Kind::InvalidValue, error.to_string()),
        }
    }

    /// The error for a limit `name` that is not in `limits`.
    pub fn unknown_limit(name: &str, limits: &Limits) -> Self {
        let name: String = name.chars().take(128).collect();
        if limits.is_empty() {
            let remedy = "none is configured: start with `--limit NAME=RATE`, or send the limit as an object";
            return Self::new(Kind::UnknownLimit, format!("unknown limit {name:?}; {remedy}"));
        }
        let known: Vec<&str> = limits.iter().map(|(n, _)| n).take(NAMES_SHOWN).collect();
        let more = match limits.len() - known.len() {
            0 => String::new(),
            n => format!(" and {n} more (GET /v1/limits)"),
        };
        Self::new(Kind::UnknownLimit, format!("unknown limit {name:?}; known are {}{more}", known.join(", ")))
    }

    /// The error for a `rule` that names a `limit` which does not exist. It lists no limits, because some gateways pass it on
    /// to their clients.
    pub fn unknown_limit_of_rule(rule: &str, limit: &str) -> Self {
        let remedy = "correct the name in the rule, or add the limit";
        Self::new(Kind::UnknownLimit, format!("rule {rule:?} names the unknown limit {limit:?}; {remedy}"))
    }

    /// The error for a rule `name` that is not in `rules`.
    pub fn unknown_rule(name: &str, rules: &BTreeMap<String, GatewayRule>) -> Self {
        let name: String = name.chars().take(128).collect();
        let known: Vec<&str> = rules.keys().map(String::as_str).take(NAMES_SHOWN).collect();
        let known = if known.is_empty() {
            "none is configured: add a [[rule]]".to_owned()
        } else {
            format!("known are {}", known.join(", "))
        };
        Self::new(Kind::UnknownRule, format!("unknown rule {name:?}; {known}"))
    }
}

impl Problem {
    /// The response, with its whole body.
    pub fn whole(self) -> axum::http::Response<Bytes> {
        let (urn, title, status) = self.kind.parts();
        let document = responses::Problem {
            r#type: urn.to_owned(),
            title: title.to_owned(),
            status: status.as_u16(),
            detail: self.detail,
            index: self.index,
            taken: self.is_untaken.then_some(false),
        };
        let body = serde_json::to_vec(&document).expect("strings and a number always serialise");
        let mut response = axum::http::Response::new(body.into());
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if self.kind == Kind::Unauthorized {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"spillgate\""));
        }
        response
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        self.whole().map(Body::from)
    }
}

#[cfg(test)]
mod tests {
    use spillgate_core::limit::{Algorithm, Limit, RuleSpec};

    use super::*;
    use http_body_util::BodyExt;

    fn limits(n: usize) -> Limits {
        let rate = "10/s".parse().unwrap();
        let one = |i| Limit::new(&format!("l{i:02}"), RuleSpec::new(Algorithm::TokenBucket, rate), &[]).unwrap();
        Limits::new((0..n).map(one)).unwrap()
    }

    #[test]
    fn an_unknown_limit_names_up_to_ten_known_ones() {
        let error = CheckError::UnknownLimit("apii".into());
        let few = Problem::of_check(&error, &limits(2));
        assert_eq!(few.kind, Kind::UnknownLimit);
        assert_eq!(few.detail, "unknown limit \"apii\"; known are l00, l01");
        let many = Problem::of_check(&error, &limits(12)).detail;
        assert!(many.contains("l09 and 2 more") && !many.contains("l10"), "{many}");
        assert!(Problem::of_check(&error, &limits(0)).detail.contains("--limit NAME=RATE"));
    }

    #[tokio::test]
    async fn a_problem_has_the_fields_of_rfc_9457() {
        let response = Problem::new(Kind::Draining, "this node is draining").into_response();
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.headers()[CONTENT_TYPE], "application/problem+json");
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        let body = response.into_body().collect().await.unwrap().to_bytes();
        let expected = r#"{"type":"urn:spillgate:problem:draining","title":"Draining","status":503,"detail":"this node is draining"}"#;
        assert_eq!(body, expected);
    }
}
