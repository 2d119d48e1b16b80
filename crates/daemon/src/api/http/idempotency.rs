//! The header `Idempotency-Key`, with which a charge, a refund or a lease counts once.

use axum::http::{HeaderMap, HeaderName, HeaderValue, Response};
use spillgate_core::lease::IdempotencyError;
use utoipa::IntoParams;

use crate::api::Api;
use crate::api::problem::{Kind, Problem};
use crate::api::request::invalid;

/// The routes that take tokens, but ignore the header. A gateway passes on its clients' headers, so a client could
/// otherwise make its requests free. A check has the field `idempotency_key` instead.
pub(super) const IGNORED_BY: [&str; 3] = ["/v1/check", "/v1/checks", "/v1/count"];

pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// Marks the response to a request that has been carried out before.
const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");

/// The headers of a charge, a refund or a lease.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "it only describes what `idempotency_key` reads")]
pub(super) struct Headers {
    /// An id with which the request counts once in the whole cluster, however often it is sent within ten minutes.
    #[param(rename = "Idempotency-Key", min_length = 1, max_length = 255, nullable = false)]
    idempotency_key: Option<String>,
}

/// The value of the header `Idempotency-Key`. The standard puts it in quotes, and most clients don't.
pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let text = std::str::from_utf8(value.as_bytes()).unwrap_or_default();
    let text = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
    if text.is_empty() || text.len() > IDEMPOTENCY_KEY_BYTES_MAX || values.next().is_some() {
        return Err(invalid(format!("Idempotency-Key must be one text of 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes")));
    }
    Ok(Some(text.to_owned()))
}

/// Checks the length of an id in the `field` of a body.
pub(super) fn checked_id<'i>(field: &str, id: &'i str) -> Result<&'i str, Problem> {
    if id.is_empty() || id.len() > IDEMPOTENCY_KEY_BYTES_MAX {
        return Err(invalid(format!("{field} must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes")));
    }
    Ok(id)
}

/// The response to a request that the node does not take because of its idempotency key.
pub(super) fn rejection(api: &Api, error: IdempotencyError) -> Problem {
    let detail = error.to_string();
    match error {
        IdempotencyError::OtherRequest => Problem::new(Kind::IdempotencyKeyReused, detail),
        IdempotencyError::Unavailable => Problem::new(Kind::Unavailable, detail).untaken(),
        IdempotencyError::TooMany(_) => {
            api.control.note_rejected_idempotency_key();
            Problem::new(Kind::TooManyIdempotencyKeys, detail).untaken()
        }
    }
}

pub(super) fn replayed_if<B>(is_replayed: bool, mut response: Response<B>) -> Response<B> {
    if is_replayed {
        response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    }
    response
}
