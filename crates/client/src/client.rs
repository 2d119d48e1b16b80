//! The client: its options, and how it sends a request.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use serde::{Serialize, de::DeserializeOwned};

use crate::addresses;
use crate::error::{Error, NoResponse};
use crate::local::Memory;
use crate::nodes::{Call, Nodes, Request};
use crate::outage::{Callback, Outages};
use crate::places::Places;
use crate::prefix::Prefix;
use crate::transport::{Endpoint, Lane, Timing};

pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// What a check returns if no daemon responds in time.
///
/// Under `Allow` and `Local`, a node that responds with 503 is first asked for a provisional decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unavailable {
    /// Allows the request.
    Allow,
    /// Denies the request.
    Deny,
    /// Returns [`Error::Unavailable`].
    Error,
    /// Counts in this process, and goes on from what a node last said of the key. Any other key counts under the limit's
    /// definition or the largest policy that the client has seen for it. Without either, it allows the request. It denies
    /// a lease, except in [`HoldLease`](crate::HoldLease).
    #[default]
    Local,
}

impl Unavailable {
    /// What happens to requests during an outage, and what has happened to them afterwards.
    const fn consequence(self) -> (&'static str, &'static str) {
        match self {
            Self::Allow => ("pass uncounted", "passed uncounted"),
            Self::Deny => ("are denied", "were denied"),
            Self::Error => ("fail", "failed"),
            Self::Local => (
                "are counted only in this process, or pass if it does not know their limit",
                "were decided in this process",
            ),
        }
    }
}

/// A client of a daemon. It keeps its connections open, and its clones share them.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) nodes: Nodes,
    memory: Arc<Memory>,
    pub(crate) places: Arc<Places>,
    pub(crate) prefix: Prefix,
    outages: Arc<Outages>,
    /// When a lease whose runtime has shut down was last given up.
    pub(crate) gave_up_lease: Arc<Mutex<Option<Instant>>>,
    on_unavailable: Option<Callback>,
    /// What each request has beside the usual headers.
    pub(crate) headers: HeaderMap,
    timeout: Duration,
    unavailable: Unavailable,
}

impl Client {
    /// Creates a client of the daemon at `http://host:port` or `unix:/path`. It connects when it sends the first
    /// request. With the feature `tls`, `https://host:port` works too, and trusts the authorities of the system.
    ///
    /// Commas separate several addresses, see [`Client::with_urls`].
    pub fn new(url: &str) -> Result<Self, Error> {
        Self::of_list(url, Endpoint::new)
    }

    /// Creates a client of several nodes, in order of preference.
    ///
    /// It asks the next node while one is down, drains or hangs. It repeats only requests that were not taken.
    /// It skips a later node that rejects the token. If no other decides then, the call fails with that rejection.
    pub fn with_urls(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        Self::new(&Vec::from_iter(urls.into_iter().map(|url| url.as_ref().to_owned())).join(","))
    }

    /// Creates a client of the nodes in `SPILLGATE_URLS` or `SPILLGATE_URL`, or else of `http://127.0.0.1:8470`. It sends
    /// the token in `SPILLGATE_TOKEN`.
    pub fn from_env() -> Result<Self, Error> {
        let client = Self::new(&addresses::of_environment())?;
        Ok(match addresses::variable("SPILLGATE_TOKEN") {
            Some(token) if !client.headers.contains_key(AUTHORIZATION) => client.token(&token),
            _ => client,
        })
    }

    /// Creates a client of the daemon at `https://host:port`, with authorities of its own or a client certificate.
    /// Commas separate several addresses.
    #[cfg(feature = "tls")]
    pub fn with_tls(url: &str, tls: &crate::Tls) -> Result<Self, Error> {
        Self::of_list(url, |url| Endpoint::with_tls(url, tls))
    }

    fn of_list(list: &str, parse: impl Fn(&str) -> Option<Endpoint>) -> Result<Self, Error> {
        let mut endpoints = Vec::new();
        let mut token = None;
        for (url, own_token) in addresses::split(list).into_iter().map(addresses::split_token) {
            let Some(endpoint) = parse(&url) else { return Err(Error::Url(addresses::without_query(&url))) };
            endpoints.push((url, endpoint));
            token = token.or(own_token);
        }

        let client = Self {
            nodes: Nodes::new(endpoints),
            memory: Arc::default(),
            places: Arc::new(Places::new()),
            prefix: Prefix::default(),
            outages: Arc::default(),
            gave_up_lease: Arc::default(),
            on_unavailable: None,
            headers: HeaderMap::new(),
            timeout: Duration::from_millis(100),
            unavailable: Unavailable::default(),
        };
        Ok(match token {
            Some(token) => client.token(&token),
            None => client,
        })
    }

    /// Sets the bearer token, which is the content of the daemon's `token_file`. Of several lines, the first is sent.
    #[must_use]
    pub fn token(mut self, token: &str) -> Self {
        let first = token.trim_start_matches('\u{feff}').trim().lines().next().unwrap_or_default();
        match HeaderValue::from_str(&format!("Bearer {}", first.trim_end())) {
            Ok(mut value) => {
                // keeps it out of the output of `Debug`
                value.set_sensitive(true);
                self.headers.insert(AUTHORIZATION, value)
            }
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

    /// Sets how long the daemon may be silent; 100 ms by default. A check's `wait_ms` is added to this time, while the
    /// daemon responds to probes.
    ///
    /// Time in the client's queue does not count, and neither does a blocked runtime. Once the daemon has been silent
    /// for this long, requests fail at once until it responds again. After it has closed a connection, it may be silent
    /// for a second, because it may be restarting.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets what a check returns if no daemon responds in time; by default, the client counts in this process.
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

    pub(crate) fn with_idempotency_key(&self, text: &str) -> Result<Self, Error> {
        let quoted = format!("\"{}\"", self.prefix.before_idempotency_key(text));
        let value = HeaderValue::try_from(quoted.into_bytes()).map_err(|_| Error::Refused {
            status: StatusCode::UNPROCESSABLE_ENTITY,
            detail: format!("the idempotency key {text:?} has a control character, which a header can't contain"),
        })?;

        let mut client = self.clone();
        client.headers.insert(IDEMPOTENCY_KEY, value);
        Ok(client)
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
        self.call(&method, path, json, self.timing(Lane::Alone, wait))?.response().await
    }

    /// Returns the daemon's response. If there is none, reports that, and applies [`Client::unavailable`]. `own` makes
    /// the client's own decision, which allows or denies.
    pub(crate) fn or_decide<T>(&self, response: Result<T, Error>, own: impl FnOnce(bool) -> T) -> Result<T, Error> {
        let (happens, has_happened) = self.unavailable.consequence();
        let Err(cause @ Error::Unavailable(_)) = &response else {
            if let Some(missed) = self.outages.responded(Instant::now) {
                tracing::warn!("spillgate answers again; calls that {has_happened}: {missed}");
            }
            return response;
        };

        if self.outages.missed(Instant::now()) {
            let unavailable = self.unavailable;
            let count = self.outages.count();
            tracing::warn!(%cause, ?unavailable, count, "requests are decided without spillgate, and {happens}");
        }
        self.on_unavailable.iter().for_each(|callback| callback.0(cause));

        match self.unavailable {
            Unavailable::Allow | Unavailable::Local => Ok(own(true)),
            Unavailable::Deny => Ok(own(false)),
            Unavailable::Error => response,
        }
    }

    /// Whether a node without a share is asked for a provisional decision, if no other decides a check.
    pub(crate) const fn accepts_provisional(&self) -> bool {
        matches!(self.unavailable, Unavailable::Local | Unavailable::Allow)
    }

    /// What the client remembers, if it counts by itself during an outage.
    pub(crate) fn memory(&self) -> Option<&Arc<Memory>> {
        (self.unavailable == Unavailable::Local).then_some(&self.memory)
    }

    /// The timing of a request that the daemon may hold for `wait`. If it may hold it at all, the request is sent alone.
    pub(crate) fn timing(&self, lane: Lane, wait: Duration) -> Timing {
        // any other request than a check or a lease may keep the daemon too busy for probes
        let is_watched = matches!(lane, Lane::Checks | Lane::Leases);
        Timing { lane: if wait.is_zero() { lane } else { Lane::Alone }, timeout: self.timeout, wait, is_watched }
    }

    /// The timing of a request for which the daemon may be silent for `more` than the timeout.
    pub(crate) fn extended_timing(&self, lane: Lane, more: Duration) -> Timing {
        Timing { lane, timeout: self.timeout.saturating_add(more), wait: Duration::ZERO, is_watched: false }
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
        self.call(method, path, json, timing).map_err(unavailable)
    }

    fn call(&self, method: &Method, path: &str, json: Vec<u8>, timing: Timing) -> Result<Call, NoResponse> {
        let target = match PathAndQuery::try_from(path) {
            Ok(target) if path.starts_with('/') => target,
            _ => {
                let cause = format!("the path is {path:?}, it must begin with a slash and be percent-encoded");
                return Err(NoResponse::Exchange(cause));
            }
        };
        let path = target.as_str().to_owned();
        Ok(self.nodes.send(Request {
            method: method.clone(),
            path,
            headers: self.headers.clone(),
            json: json.into(),
            timing,
            accepts_provisional: false,
        }))
    }
}

/// Parses the body of a successful response. An empty body is `null`.
pub(crate) fn parse<T: DeserializeOwned>(
    response: Result<Response<Bytes>, NoResponse>,
    prefix: &Prefix,
) -> Result<(T, HeaderMap), Error> {
    let (head, body) = response.map_err(unavailable)?.into_parts();
    let detail = || String::from_utf8_lossy(&body).into_owned();
    let foreign = |_| Error::Refused {
        status: head.status,
        detail: "the response is not spillgate's; the url must name a node's HTTP address".to_owned(),
    };
    match head.status {
        StatusCode::OK => Ok((prefix.decode(&body).map_err(foreign)?, head.headers)),
        StatusCode::NO_CONTENT => Ok((serde_json::from_str("null").map_err(foreign)?, head.headers)),
        status if status.is_server_error() => Err(Error::Unavailable(format!("{status}: {}", detail()))),
        status => Err(Error::Refused { status, detail: detail() }),
    }
}

pub(crate) fn unavailable(cause: impl std::fmt::Display) -> Error {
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
