use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;

use crate::message::fitting;
use crate::pool::Pool;
use crate::{Check, Counted, Decision, Decisions, Limit, Mode, Refund};

/// The largest response that is accepted, in bytes. A batch of 1000 long keys stays far below it.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// What a check returns if no daemon responds in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unavailable {
    /// Allows the request.
    #[default]
    Allow,
    /// Denies the request.
    Deny,
    /// Returns [`Error::Unavailable`].
    Error,
}

/// Why a request to the daemon failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The daemon can't be reached, is draining or joining, or responds too late.
    #[error("no answer from spillgate: {0}")]
    Unavailable(String),
    /// The address is not like `http://host:port` or `unix:/path`.
    #[error("the url is {0:?}, it must be like http://host:port or unix:/path; https:// goes with the feature `tls`")]
    Url(String),
    /// The daemon refused the request, for example because the limit is unknown. A retry doesn't help.
    #[error("spillgate answered {status}: {detail}")]
    Refused {
        /// The response's status, which is below 500.
        status: StatusCode,
        /// The response's body, which names the value at fault.
        detail: String,
    },
}

/// Why [`Client::request`] got no response.
#[derive(Debug, thiserror::Error)]
pub enum NoResponse {
    /// The connection could not be opened.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// This time has passed.
    #[error("timeout after {0:?}")]
    Timeout(Duration),
    /// The request is invalid, the connection broke, or the server doesn't speak HTTP.
    #[error("{0}")]
    Exchange(String),
}

impl NoResponse {
    fn exchange(error: &(dyn std::error::Error + 'static)) -> Self {
        Self::Exchange(causes(error).collect::<Vec<_>>().join(": "))
    }
}

/// The texts of an error and of its causes, from the outermost to the innermost.
fn causes(error: &(dyn std::error::Error + 'static)) -> impl Iterator<Item = String> {
    std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string)
}

/// A client of a daemon. It keeps its connections open, and its clones share them.
#[derive(Clone, Debug)]
pub struct Client {
    pool: Pool,
    url: String,
    token: Option<HeaderValue>,
    pub(crate) timeout: Duration,
    pub(crate) unavailable: Unavailable,
}

impl Client {
    /// Creates a client of the daemon at `http://host:port` or `unix:/path`. It connects when it sends the first
    /// request. With the feature `tls`, `https://host:port` works too, and trusts the authorities of the system.
    pub fn new(url: &str) -> Result<Self, Error> {
        Self::of_pool(Pool::new(url), url)
    }

    /// Creates a client of the daemon at `https://host:port`, with authorities of its own or a client certificate.
    #[cfg(feature = "tls")]
    pub fn with_tls(url: &str, tls: &crate::Tls) -> Result<Self, Error> {
        Self::of_pool(Pool::with_tls(url, tls), url)
    }

    fn of_pool(pool: Option<(Pool, &str)>, url: &str) -> Result<Self, Error> {
        let (pool, base) = pool.ok_or_else(|| Error::Url(url.to_owned()))?;
        Ok(Self {
            pool,
            url: base.to_owned(),
            token: None,
            timeout: Duration::from_millis(100),
            unavailable: Unavailable::default(),
        })
    }

    /// Sets the bearer token, which is the content of the daemon's `token_file`. Of several lines, the first is sent.
    #[must_use]
    pub fn token(mut self, token: &str) -> Self {
        let first = token.trim_start_matches('\u{feff}').trim().lines().next().unwrap_or_default();
        self.token = HeaderValue::from_str(&format!("Bearer {}", first.trim_end())).ok();
        self
    }

    /// Sets how long to wait for a response; 100 ms by default. A check's `wait_ms` is added to this time.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets what a check returns if no daemon responds in time; by default, it allows the request.
    #[must_use]
    pub fn unavailable(mut self, unavailable: Unavailable) -> Self {
        self.unavailable = unavailable;
        self
    }

    /// Checks whether a request is allowed, and takes its tokens if so.
    pub async fn check(&self, check: &Check) -> Result<Decision, Error> {
        Ok(self.check_with_headers(check).await?.0)
    }

    /// Like [`Client::check`], but also returns the response's headers. There are none if no daemon responded.
    pub(crate) async fn check_with_headers(&self, check: &Check) -> Result<(Decision, HeaderMap), Error> {
        match self.post("/v1/check", check, check.wait()).await {
            Err(Error::Unavailable(_)) if self.unavailable != Unavailable::Error => {
                Ok((check.unanswered(self.unavailable == Unavailable::Allow), HeaderMap::new()))
            }
            answer => answer,
        }
    }

    /// Sends several checks in one request.
    pub async fn checks(&self, checks: &[Check], mode: Mode) -> Result<Decisions, Error> {
        let wait = checks.iter().map(Check::wait).max().unwrap_or(0);
        match self.post("/v1/checks", &json!({ "checks": checks, "mode": mode }), wait).await {
            Err(Error::Unavailable(_)) if self.unavailable != Unavailable::Error => {
                let allowed = self.unavailable == Unavailable::Allow;
                Ok(Decisions { allowed, results: checks.iter().map(|check| check.unanswered(allowed)).collect() })
            }
            answer => Ok(answer?.0),
        }
    }

    /// Takes tokens for a cost that is known only afterwards. Always takes the full cost, even if the key's tokens
    /// become negative.
    pub async fn charge(&self, limit: impl Into<Limit>, key: &str, cost: u64) -> Result<Decision, Error> {
        Ok(self.post("/v1/charge", &json!({ "limit": limit.into(), "key": fitting(key), "cost": cost }), 0).await?.0)
    }

    /// Checks whether a request is allowed, and takes its tokens even if it is not.
    pub async fn count(&self, limit: impl Into<Limit>, key: &str, cost: u64) -> Result<Counted, Error> {
        Ok(self.post("/v1/count", &json!({ "limit": limit.into(), "key": fitting(key), "cost": cost }), 0).await?.0)
    }

    /// Gives tokens back.
    pub async fn refund(&self, limit: impl Into<Limit>, key: &str, cost: u64) -> Result<Refund, Error> {
        Ok(self.post("/v1/refund", &json!({ "limit": limit.into(), "key": fitting(key), "cost": cost }), 0).await?.0)
    }

    /// Gives a key its whole capacity back.
    pub async fn reset(&self, limit: impl Into<Limit>, key: &str) -> Result<Refund, Error> {
        Ok(self.post("/v1/reset", &json!({ "limit": limit.into(), "key": fitting(key) }), 0).await?.0)
    }

    /// Sends a request to any route of the HTTP API, and returns the response whatever its status is. `path` begins
    /// with a slash and is percent-encoded. `json` may be empty. `wait` is added to the timeout.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        json: Vec<u8>,
        wait: Duration,
    ) -> Result<Response<Bytes>, NoResponse> {
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.url));
        if !json.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token);
        }
        let request = request.body(Full::from(json)).map_err(|error| NoResponse::exchange(&error))?;
        let exchange = async {
            let response = self.pool.send(request).await.map_err(|error| {
                if error.is_connect() {
                    NoResponse::Connect(causes(&error).last().unwrap_or_default())
                } else {
                    NoResponse::exchange(&error)
                }
            })?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
            Ok(Response::from_parts(head, body.map_err(|error| NoResponse::exchange(&*error))?.to_bytes()))
        };
        let timeout = self.timeout.saturating_add(wait);
        tokio::time::timeout(timeout, exchange).await.unwrap_or(Err(NoResponse::Timeout(timeout)))
    }

    async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        content: &impl Serialize,
        wait_ms: u64,
    ) -> Result<(T, HeaderMap), Error> {
        self.send(Method::POST, path, Some(content), Duration::from_millis(wait_ms)).await
    }

    /// A copy that shares no connections with this client.
    pub(crate) fn reconnected(&self) -> Self {
        Self { pool: self.pool.emptied(), ..self.clone() }
    }

    /// Sends a request, and parses the body of a successful response. An empty body is `null`.
    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        content: Option<&impl Serialize>,
        wait: Duration,
    ) -> Result<(T, HeaderMap), Error> {
        let unavailable = |cause: &dyn std::fmt::Display| Error::Unavailable(cause.to_string());
        let json = content.map_or(Ok(Vec::new()), serde_json::to_vec).map_err(|error| unavailable(&error))?;
        let response = self.request(method, path, json, wait).await;
        let (head, body) = response.map_err(|error| unavailable(&error))?.into_parts();
        let detail = || String::from_utf8_lossy(&body).into_owned();
        match head.status {
            StatusCode::OK => Ok((serde_json::from_slice(&body).map_err(|error| unavailable(&error))?, head.headers)),
            StatusCode::NO_CONTENT => Ok((serde_json::from_str("null").map_err(|e| unavailable(&e))?, head.headers)),
            status if status.is_server_error() => Err(Error::Unavailable(format!("{status}: {}", detail()))),
            status => Err(Error::Refused { status, detail: detail() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_sent_without_white_space_and_byte_order_mark() {
        for content in ["s3cret", "s3cret\n", "s3cret \nold\n", "\u{feff}s3cret\r\n"] {
            let client = Client::new("http://127.0.0.1:8470").unwrap().token(content);
            assert_eq!(client.token.unwrap(), "Bearer s3cret", "{content:?}");
        }
    }
}
