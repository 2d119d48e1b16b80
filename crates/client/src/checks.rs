//! The requests that take tokens or give them back.

use std::slice;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::client::{IDEMPOTENCY_KEY, parse, unavailable};
use crate::local::{Asked, Local};
use crate::nodes::Request;
use crate::transport::{Lane, Timing};
use crate::{Check, Client, Counted, Decision, Decisions, Error, Limit, Mode, Refund};

/// Tells the daemon whether it may hold a response while it asks its peers.
const HOLD: HeaderName = HeaderName::from_static("spillgate-hold");

impl Client {
    /// Checks whether a request is allowed, and takes its tokens if so.
    pub async fn check(&self, check: &Check) -> Result<Decision, Error> {
        Ok(self.check_with_headers(check).await?.0)
    }

    /// Like [`Client::check`], but safe to repeat at any node. An allowed check counts once in calls with the same
    /// `idempotency_key`.
    pub async fn check_once(&self, check: &Check, idempotency_key: &str) -> Result<Decision, Error> {
        let checks = slice::from_ref(check);
        let body = self.once(json!(check), idempotency_key);
        let response = self.send_checks("/v1/check", checks, &body, self.timing(Lane::Checks, check.wait())).await;
        self.or_decide(response.map(|(decision, _)| decision), |allowed| {
            let counted = self.locally(|local| local.decide_once(checks, Mode::Each, idempotency_key).pop());
            counted.flatten().unwrap_or_else(|| check.unanswered(allowed))
        })
    }

    /// Like [`Client::check`], but also returns the response's headers. There are none if no daemon responded.
    pub(crate) async fn check_with_headers(&self, check: &Check) -> Result<(Decision, HeaderMap), Error> {
        let timing = self.timing(Lane::Checks, check.wait());
        let response = self.send_checks("/v1/check", slice::from_ref(check), check, timing).await;
        self.or_decide(response, |allowed| {
            let counted = self.locally(|local| local.decide(check, false).decision);
            (counted.unwrap_or_else(|| check.unanswered(allowed)), HeaderMap::new())
        })
    }

    /// Sends several checks in one request.
    pub async fn checks(&self, checks: &[Check], mode: Mode) -> Result<Decisions, Error> {
        self.batch(checks, mode, None).await
    }

    /// Like [`Client::checks`], but safe to repeat at any node. An allowed check counts once in calls with the same
    /// `idempotency_key`.
    pub async fn checks_once(&self, checks: &[Check], mode: Mode, idempotency_key: &str) -> Result<Decisions, Error> {
        self.batch(checks, mode, Some(idempotency_key)).await
    }

    async fn batch(&self, checks: &[Check], mode: Mode, idempotency_key: Option<&str>) -> Result<Decisions, Error> {
        let timing = self.timing(Lane::Checks, checks.iter().map(Check::wait).max().unwrap_or_default());
        let mut body = json!({ "checks": checks, "mode": mode });
        if let Some(idempotency_key) = idempotency_key {
            body = self.once(body, idempotency_key);
        }

        let response = self.send_checks("/v1/checks", checks, &body, timing).await;
        self.or_decide(response.map(|(decisions, _)| decisions), |allowed| {
            let counted = self.locally(|local| match idempotency_key {
                Some(idempotency_key) => local.decide_once(checks, mode, idempotency_key),
                None => local.decide_all(checks, mode),
            });
            let results = counted.unwrap_or_else(|| checks.iter().map(|check| check.unanswered(allowed)).collect());
            Decisions { allowed: allowed && results.iter().all(|result| result.allowed), results }
        })
    }

    /// Takes tokens for a cost that is known only afterwards. Always takes the full cost, even if the key's tokens
    /// become negative.
    pub async fn charge(&self, limit: impl Into<Limit>, key: &str, cost: u64) -> Result<Decision, Error> {
        let check = Check::new(limit, key).cost(cost);
        let timing = self.timing(Lane::Updates, Duration::ZERO);
        let response = self.start(&Method::POST, "/v1/charge", Some(&check), timing)?.response().await;
        if let Ok(response) = &response {
            self.observe(Asked::Charge, slice::from_ref(&check), response);
        }

        let charged = parse(response, &self.prefix).map(|(decision, _)| decision);
        if matches!(charged, Err(Error::Unavailable(_))) {
            self.locally(|local| local.charge(&check, self.headers.get(IDEMPOTENCY_KEY)));
        }
        charged
    }

    /// Checks whether a request is allowed, and takes its tokens even if the key lacks them. If no daemon responds, this
    /// counts in the process under [`Unavailable::Local`](crate::Unavailable::Local), and otherwise returns an error.
    pub async fn count(&self, limit: impl Into<Limit>, key: &str, cost: u64) -> Result<Counted, Error> {
        let check = Check::new(limit, key).cost(cost);
        let timing = self.timing(Lane::Updates, Duration::ZERO);
        let response = self.send_checks("/v1/count", slice::from_ref(&check), &check, timing).await;
        let response = response.map(|(counted, _)| counted);

        let Some(memory) = self.memory() else { return response };
        self.or_decide(response, |_| memory.lock(&self.prefix).decide(&check, true))
    }

    /// Gives tokens back.
    pub async fn refund(&self, limit: impl Into<Limit>, key: &str, cost: u64) -> Result<Refund, Error> {
        let check = Check::new(limit, key).cost(cost);
        self.locally(|local| local.refund(&check, self.headers.get(IDEMPOTENCY_KEY)));
        self.update("/v1/refund", &check).await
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

    /// Gives a key its whole capacity back.
    pub async fn reset(&self, limit: impl Into<Limit>, key: &str) -> Result<Refund, Error> {
        let all = Check::new(limit, key).cost(u64::MAX);
        self.locally(|local| {
            local.forget(&all);
            local.refund(&all, None);
        });
        self.update("/v1/reset", &json!({ "limit": all.limit, "key": all.key })).await
    }

    /// Calls `act` if the client counts by itself during an outage.
    pub(crate) fn locally<T>(&self, act: impl FnOnce(&mut Local<'_>) -> T) -> Option<T> {
        self.memory().map(|memory| act(&mut memory.lock(&self.prefix)))
    }

    /// Adds an idempotency key to the `body` of a check or a batch. An empty one stays empty, so that the daemon rejects it.
    fn once(&self, mut body: Value, key: &str) -> Value {
        let prefixed = if key.is_empty() { String::new() } else { self.prefix.before_idempotency_key(key) };
        body["idempotency_key"] = prefixed.into();
        body
    }

    async fn update<T: DeserializeOwned>(&self, path: &str, content: &impl Serialize) -> Result<T, Error> {
        Ok(self.send(Method::POST, path, Some(content), self.timing(Lane::Updates, Duration::ZERO)).await?.0)
    }

    /// Sends a request with `checks`. One that must wait for peers is repeated alone, so that it delays no other key.
    async fn send_checks<T: DeserializeOwned>(
        &self,
        path: &str,
        checks: &[Check],
        content: &impl Serialize,
        timing: Timing,
    ) -> Result<(T, HeaderMap), Error> {
        let called = Instant::now();
        let json = Bytes::from(self.prefix.encode(content).map_err(unavailable)?);
        let send = |hold, timing| {
            let mut headers = self.headers.clone();
            headers.insert(HOLD, hold);
            self.nodes.send(Request {
                method: Method::POST,
                path: path.to_owned(),
                headers,
                json: json.clone(),
                timing,
                accepts_provisional: self.accepts_provisional(),
            })
        };

        let mut response = send(HeaderValue::from_static("never"), timing).response().await.map_err(unavailable)?;
        if response.status() == StatusCode::CONFLICT {
            let keys: String = checks.iter().map(|check| check.key.as_str()).collect();
            let _place = self.places.take(&keys).await;
            let waited =
                HeaderValue::try_from(format!("waited={}", called.elapsed().as_millis())).map_err(unavailable)?;
            response = send(waited, Timing { lane: Lane::Alone, ..timing }).response().await.map_err(unavailable)?;
        }

        self.observe(Asked::Checks, checks, &response);
        parse(Ok(response), &self.prefix)
    }

    /// Learns from a node's response to `checks`, if the client counts by itself during an outage.
    pub(crate) fn observe(&self, asked: Asked, checks: &[Check], response: &Response<Bytes>) {
        if let Some(memory) = self.memory()
            && response.status() == StatusCode::OK
        {
            memory.observe(&self.prefix, asked, checks, response);
        }
    }
}
