use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;

use crate::error::{Error, NoResponse};
use crate::message::fitting;
use crate::outage::{Callback, Outages};
use crate::places::Places;
use crate::prefix::Prefix;
use crate::transport::{Call, Endpoint, Lane, Pool, Timing};
use crate::{Check, Counted, Decision, Decisions, Limit, Mode, Refund};

/// Tells the daemon whether it may hold a response while it asks its peers.
const HOLD: HeaderName = HeaderName::from_static("spillgate-hold");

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

/// A client of a daemon. It keeps its connections open, and its clones share them.
#[derive(Clone, Debug)]
pub struct Client {
    pool: Arc<Pool>,
    places: Arc<Places>,
    pub(crate) prefix: Prefix,
    outages: Arc<Outages>,
    on_unavailable: Option<Callback>,
    /// What each request has beside the usual headers.
    headers: HeaderMap,
    timeout: Duration,
    unavailable: Unavailable,
}

impl Client {
    /// Creates a client of the daemon at `http://host:port` or `unix:/path`. It connects when it sends the first
    /// request. With the feature `tls`, `https://host:port` works too, and trusts the authorities of the system.
    pub fn new(url: &str) -> Result<Self, Error> {
        Self::of_endpoint(Endpoint::new(url), url)
    }

    /// Creates a client of the daemon at `https://host:port`, with authorities of its own or a client certificate.
    #[cfg(feature = "tls")]
    pub fn with_tls(url: &str, tls: &crate::Tls) -> Result<Self, Error> {
        Self::of_endpoint(Endpoint::with_tls(url, tls), url)
    }

    fn of_endpoint(endpoint: Option<Endpoint>, url: &str) -> Result<Self, Error> {
        Ok(Self {
            pool: Arc::new(Pool::new(endpoint.ok_or_else(|| Error::Url(url.to_owned()))?)),
            places: Arc::new(Places::new()),
            prefix: Prefix::default(),
            outages: Arc::default(),
            on_unavailable: None,
            headers: HeaderMap::new(),
            timeout: Duration::from_millis(100),
            unavailable: Unavailable::default(),
        })
    }

    /// Sets the bearer token, which is the content of the daemon's `token_file`. Of several lines, the first is sent.
    #[must_use]
    pub fn token(mut self, token: &str) -> Self {
        let first = token.trim_start_matches('\u{feff}').trim().lines().next().unwrap_or_default();
        match HeaderValue::from_str(&format!("Bearer {}", first.trim_end())) {
            Ok(value) => self.headers.insert(AUTHORIZATION, value),
            Err(_) => self.headers.remove(AUTHORIZATION),
        };
        self
    }

    /// Puts a text like `shop:` before each key, so that applications with the same limits count apart. Results have their
    /// keys without it, and lists leave out other keys. It does not apply to [`Client::request`].
    #[must_use]
    pub fn prefix(mut self, prefix: &str) -> Self {
        self.prefix = Prefix::new(prefix);
        self
    }

    /// Sets how long the daemon may be silent; 100 ms by default. A check's `wait_ms` is added to this time.
    ///
    /// Time in the client's queue does not count, and neither does a blocked runtime. Once the daemon has been silent
    /// for this long, requests fail at once until it responds again.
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

    /// Sets a function that is called with the cause each time that [`Client::unavailable_count`] grows. It runs in the
    /// caller's task, so it should not block.
    #[must_use]
    pub fn on_unavailable(mut self, callback: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        self.on_unavailable = Some(Callback(Arc::new(callback)));
        self
    }

    /// How many calls of [`Client::check`], [`Client::checks`] and [`Client::lease`] the daemon has not decided, so
    /// that [`Client::unavailable`] applied. Clones share the count.
    #[must_use]
    pub fn unavailable_count(&self) -> u64 {
        self.outages.count()
    }

    /// Checks whether a request is allowed, and takes its tokens if so.
    pub async fn check(&self, check: &Check) -> Result<Decision, Error> {
        Ok(self.check_with_headers(check).await?.0)
    }

    /// Like [`Client::check`], but also returns the response's headers. There are none if no daemon responded.
    pub(crate) async fn check_with_headers(&self, check: &Check) -> Result<(Decision, HeaderMap), Error> {
        let timing = self.timing(Lane::Checks, check.wait());
        let response = self.send_check("/v1/check", &check.key, check, timing).await;
        self.or_decide(response, |allowed| (check.unanswered(allowed), HeaderMap::new()))
    }

    /// Sends several checks in one request.
    pub async fn checks(&self, checks: &[Check], mode: Mode) -> Result<Decisions, Error> {
        let timing = self.timing(Lane::Checks, checks.iter().map(Check::wait).max().unwrap_or_default());
        let body = json!({ "checks": checks, "mode": mode });
        let keys: String = checks.iter().map(|check| check.key.as_str()).collect();
        let response = self.send_check("/v1/checks", &keys, &body, timing).await;
        self.or_decide(response.map(|(decisions, _)| decisions), |allowed| Decisions {
            allowed,
            results: checks.iter().map(|check| check.unanswered(allowed)).collect(),
        })
    }

    /// Takes tokens for a cost that is known only afterwards. Always takes the full cost, even if the key's tokens
    /// become negative.
    pub async fn charge(&self, limit: impl Into<Limit>, key: &str, cost: u64) -> Result<Decision, Error> {
        self.update("/v1/charge", &json!({ "limit": limit.into(), "key": fitting(key), "cost": cost })).await
    }

    /// Checks whether a request is allowed, and takes its tokens even if it is not.
    pub async fn count(&self, limit: impl Into<Limit>, key: &str, cost: u64) -> Result<Counted, Error> {
        let body = json!({ "limit": limit.into(), "key": fitting(key), "cost": cost });
        Ok(self.send_check("/v1/count", key, &body, self.timing(Lane::Updates, Duration::ZERO)).await?.0)
    }

    /// Gives tokens back.
    pub async fn refund(&self, limit: impl Into<Limit>, key: &str, cost: u64) -> Result<Refund, Error> {
        self.update("/v1/refund", &json!({ "limit": limit.into(), "key": fitting(key), "cost": cost })).await
    }

    /// Like [`Client::charge`], but safe to repeat at any node. Calls with the same `idempotency_key` count once.
    pub async fn charge_once(
        &self,
        limit: impl Into<Limit>,
        key: &str,
        cost: u64,
        idempotency_key: &str,
    ) -> Result<Decision, Error> {
        self.with_idempotency_key(idempotency_key)?.charge(limit, key, cost).await
    }

    /// Like [`Client::refund`], but safe to repeat at any node. Calls with the same `idempotency_key` count once.
    pub async fn refund_once(
        &self,
        limit: impl Into<Limit>,
        key: &str,
        cost: u64,
        idempotency_key: &str,
    ) -> Result<Refund, Error> {
        self.with_idempotency_key(idempotency_key)?.refund(limit, key, cost).await
    }

    pub(crate) fn with_idempotency_key(&self, text: &str) -> Result<Self, Error> {
        let quoted = format!("\"{}\"", self.prefix.before_idempotency_key(text));
        let value = HeaderValue::try_from(quoted.into_bytes()).map_err(|_| Error::Refused {
            status: StatusCode::UNPROCESSABLE_ENTITY,
            detail: format!("the idempotency key {text:?} has a control character, which a header can't contain"),
        })?;

        let mut client = self.clone();
        client.headers.insert("idempotency-key", value);
        Ok(client)
    }

    /// Gives a key its whole capacity back.
    pub async fn reset(&self, limit: impl Into<Limit>, key: &str) -> Result<Refund, Error> {
        self.update("/v1/reset", &json!({ "limit": limit.into(), "key": fitting(key) })).await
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
        self.call(&method, path, &json, self.timing(Lane::Alone, wait))?.response().await
    }

    /// Returns the daemon's response. If there is none, reports that, and applies [`Client::unavailable`]. `own` makes
    /// the client's own decision, which allows or denies.
    pub(crate) fn or_decide<T>(&self, response: Result<T, Error>, own: impl FnOnce(bool) -> T) -> Result<T, Error> {
        let Err(cause @ Error::Unavailable(_)) = &response else {
            self.outages.responded();
            return response;
        };

        if self.outages.missed(Instant::now()) {
            let unavailable = self.unavailable;
            let count = self.outages.count();
            tracing::warn!(%cause, ?unavailable, count, "requests are decided without spillgate");
        }
        self.on_unavailable.iter().for_each(|callback| callback.0(cause));

        match self.unavailable {
            Unavailable::Allow => Ok(own(true)),
            Unavailable::Deny => Ok(own(false)),
            Unavailable::Error => response,
        }
    }

    /// The timing of a request that the daemon may hold for `wait`. If it may hold it at all, the request is sent alone.
    pub(crate) fn timing(&self, lane: Lane, wait: Duration) -> Timing {
        Timing { lane: if wait.is_zero() { lane } else { Lane::Alone }, timeout: self.timeout, wait }
    }

    /// The timing of a request for which the daemon may be silent for `more` than the timeout.
    pub(crate) fn extended_timing(&self, lane: Lane, more: Duration) -> Timing {
        Timing { lane, timeout: self.timeout.saturating_add(more), wait: Duration::ZERO }
    }

    async fn update<T: DeserializeOwned>(&self, path: &str, content: &impl Serialize) -> Result<T, Error> {
        Ok(self.send(Method::POST, path, Some(content), self.timing(Lane::Updates, Duration::ZERO)).await?.0)
    }

    /// Sends a check. One that must wait for peers is repeated alone, so that it delays no other key.
    async fn send_check<T: DeserializeOwned>(
        &self,
        path: &str,
        key: &str,
        content: &impl Serialize,
        timing: Timing,
    ) -> Result<(T, HeaderMap), Error> {
        let called = Instant::now();
        let json = self.prefix.encode(content).map_err(unavailable)?;
        let send = |hold, timing| {
            let mut headers = self.headers.clone();
            headers.insert(HOLD, hold);
            self.pool.send(&Method::POST, path, &headers, &json, timing)
        };

        let response = send(HeaderValue::from_static("never"), timing).response().await;
        if !response.as_ref().is_ok_and(|response| response.status() == StatusCode::CONFLICT) {
            return parse(response, &self.prefix);
        }

        let _place = self.places.take(key).await;
        let waited = HeaderValue::try_from(format!("waited={}", called.elapsed().as_millis())).map_err(unavailable)?;
        parse(send(waited, Timing { lane: Lane::Alone, ..timing }).response().await, &self.prefix)
    }

    /// Sends a request, and parses the body of a successful response.
    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        content: Option<&impl Serialize>,
        timing: Timing,
    ) -> Result<(T, HeaderMap), Error> {
        parse(self.start(&method, path, content, timing)?.response().await, &self.prefix)
    }

    /// Queues a request with `content` as JSON.
    pub(crate) fn start(
        &self,
        method: &Method,
        path: &str,
        content: Option<&impl Serialize>,
        timing: Timing,
    ) -> Result<Call, Error> {
        let json = content.map_or(Ok(Vec::new()), |content| self.prefix.encode(content)).map_err(unavailable)?;
        self.call(method, path, &json, timing).map_err(unavailable)
    }

    fn call(&self, method: &Method, path: &str, json: &[u8], timing: Timing) -> Result<Call, NoResponse> {
        let target = match PathAndQuery::try_from(path) {
            Ok(target) if path.starts_with('/') => target,
            _ => {
                let cause = format!("the path is {path:?}, it must begin with a slash and be percent-encoded");
                return Err(NoResponse::Exchange(cause));
            }
        };
        Ok(self.pool.send(method, target.as_str(), &self.headers, json, timing))
    }
}

/// Parses the body of a successful response. An empty body is `null`.
pub(crate) fn parse<T: DeserializeOwned>(
    response: Result<Response<Bytes>, NoResponse>,
    prefix: &Prefix,
) -> Result<(T, HeaderMap), Error> {
    let (head, body) = response.map_err(unavailable)?.into_parts();
    let detail = || String::from_utf8_lossy(&body).into_owned();
    match head.status {
        StatusCode::OK => Ok((prefix.decode(&body).map_err(unavailable)?, head.headers)),
        StatusCode::NO_CONTENT => Ok((serde_json::from_str("null").map_err(unavailable)?, head.headers)),
        status if status.is_server_error() => Err(Error::Unavailable(format!("{status}: {}", detail()))),
        status => Err(Error::Refused { status, detail: detail() }),
    }
}

fn unavailable(cause: impl std::fmt::Display) -> Error {
    Error::Unavailable(cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_sent_without_white_space_and_byte_order_mark() {
        for content in ["s3cret", "s3cret\n", "s3cret \nold\n", "\u{feff}s3cret\r\n"] {
            let client = Client::new("http://127.0.0.1:8470").unwrap().token(content);
            assert_eq!(client.headers[AUTHORIZATION], "Bearer s3cret", "{content:?}");
        }
    }
}
