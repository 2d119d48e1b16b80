//! Chooses among the addresses of a client, and passes a request on if a node has not taken it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::CONNECTION;
use http::{HeaderMap, Method, Response, StatusCode};
use serde_json::Value;

use crate::cut_short;
use crate::error::NoResponse;
use crate::outage::WARNING_INTERVAL;
use crate::transport::{self, Endpoint, Lane, Pool, Timing};

/// The time between two probes of a node, and the timeout of each.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The nodes of a client, in order of preference. There is at least one.
#[derive(Clone, Debug)]
pub(crate) struct Nodes {
    all: Arc<[Node]>,
    /// The node to ask first, unless it is silent.
    pub preferred: Option<usize>,
}

#[derive(Debug)]
struct Node {
    url: String,
    pool: Pool,
    /// Set from a failure until the node is ready again.
    is_down: AtomicBool,
    /// Whether it responds to nothing. A node that is only drained still serves its leases.
    is_silent: AtomicBool,
    probed: Mutex<Option<Instant>>,
    /// When the log has last said that it rejects the token.
    warned: Mutex<Option<Instant>>,
}

/// A request that any node can get.
#[derive(Clone)]
pub(crate) struct Request {
    pub method: Method,
    /// A valid request target.
    pub path: String,
    pub headers: HeaderMap,
    pub json: Bytes,
    pub timing: Timing,
}

/// A request that is under way. Dropping it cancels the request.
pub(crate) struct Call {
    nodes: Nodes,
    request: Request,
    /// The node that has the request now.
    pub node: usize,
    current: transport::Call,
    tried: Vec<usize>,
    /// When the request was first sent. `None` unless it waits, and could go on at another node.
    waits_since: Option<Instant>,
    /// The response of a node that has rejected the token, and was skipped.
    skipped: Option<Box<Response<Bytes>>>,
    /// Set once a node has stopped while the request waited.
    moved: Option<Box<Moved>>,
}

/// A request that goes on waiting at another node.
struct Moved {
    /// The response so far. It stands if no other node decides.
    denial: Response<Bytes>,
    rest: Request,
}

impl Nodes {
    pub fn new(endpoints: Vec<(String, Endpoint)>) -> Self {
        let node = |(url, endpoint)| Node {
            url,
            pool: Pool::new(endpoint),
            is_down: AtomicBool::new(false),
            is_silent: AtomicBool::new(false),
            probed: Mutex::default(),
            warned: Mutex::default(),
        };
        Self { all: endpoints.into_iter().map(node).collect(), preferred: None }
    }

    /// Queues a request.
    pub fn send(&self, request: Request) -> Call {
        let node = self.choose(&[]).unwrap_or_default();
        let current = self.all[node].send(&request);
        let waits_since = (self.all.len() > 1 && !request.timing.wait.is_zero()).then(Instant::now);
        Call { nodes: self.clone(), current, request, node, tried: Vec::new(), waits_since, skipped: None, moved: None }
    }

    /// The first node that is not down, or else the first of all. Leaves out those that were `tried`.
    fn choose(&self, tried: &[usize]) -> Option<usize> {
        if self.preferred.is_some_and(|node| tried.is_empty() && !self.all[node].is_silent.load(Relaxed)) {
            return self.preferred;
        }

        let mut untried = (0..self.all.len()).filter(|node| !tried.contains(node));
        for node in untried.clone() {
            if !self.all[node].is_down.load(Relaxed) {
                return Some(node);
            }
            self.probe_if_due(node);
        }
        untried.next()
    }

    /// Requests start the probes, so a client that is no longer used leaves no task behind.
    fn probe_if_due(&self, node: usize) {
        if !is_due(&self.all[node].probed, PROBE_INTERVAL) {
            return;
        }

        let all = self.all.clone();
        tokio::spawn(async move {
            let timing = Timing { lane: Lane::Alone, timeout: PROBE_INTERVAL, wait: Duration::ZERO, is_watched: false };
            let response =
                all[node].pool.send(&Method::GET, "/readyz", &HeaderMap::new(), &[], timing).response().await;
            // a proxy that hides the route can't tell, so that counts as ready
            if response.is_ok_and(|response| !response.status().is_server_error()) {
                all[node].set_ready();
            } else {
                all[node].set_down("it is not ready");
            }
        });
    }

    /// A node that is about to stop still decides, but closes its connections.
    fn note_response(&self, node: usize, response: &Response<Bytes>) {
        if self.all.len() > 1 && response.headers().get(CONNECTION).is_some_and(|value| value == "close") {
            self.probe_if_due(node);
        }
    }

    fn note_failure(&self, node: usize, cause: &str, is_silent: bool) {
        self.all[node].is_silent.store(is_silent, Relaxed);
        if self.all.len() > 1 {
            self.all[node].set_down(cause);
        }
    }
}

impl Node {
    fn send(&self, Request { method, path, headers, json, timing }: &Request) -> transport::Call {
        self.pool.send(method, path, headers, json, *timing)
    }

    fn set_down(&self, cause: &str) {
        if !self.is_down.swap(true, Relaxed) {
            tracing::warn!(
                url = self.url,
                cause,
                "a node of spillgate has failed, so the other addresses are asked until it is ready"
            );
        }
    }

    fn set_ready(&self) {
        self.is_silent.store(false, Relaxed);
        if self.is_down.swap(false, Relaxed) {
            tracing::warn!(url = self.url, "a node of spillgate is ready again");
        }
    }

    /// The node does not count as down, because each call must learn of the rejection.
    fn note_rejected_token(&self) {
        if is_due(&self.warned, WARNING_INTERVAL) {
            tracing::error!(url = self.url, "a node of spillgate rejects the access token, so it is skipped");
        }
    }
}

impl Call {
    /// Waits for the response. This is safe to cancel, but must not be called again after it has completed.
    pub async fn response(&mut self) -> Result<Response<Bytes>, NoResponse> {
        loop {
            let reply = self.reply().await;
            let response = match (self.moved.take(), reply) {
                (None, reply) => reply?,
                (Some(moved), Ok(later)) if later.status() == StatusCode::OK => cut_short::merged(&moved.denial, later),
                // an outage would start all queued work at once
                (Some(moved), _) => return Ok(moved.denial),
            };

            let Some(rest) = self.rest(&response) else { return Ok(response) };
            self.nodes.note_failure(self.node, "it stops", false);
            // a node that has stopped earlier may be back
            self.tried = vec![self.node];

            let Some(next) = self.nodes.choose(&self.tried) else { return Ok(response) };
            self.node = next;
            self.current = self.nodes.all[next].send(&rest);
            self.moved = Some(Box::new(Moved { denial: response, rest }));
        }
    }

    /// What is left of the request, if its node has stopped while it waited.
    fn rest(&self, response: &Response<Bytes>) -> Option<Request> {
        let waited = self.waits_since?.elapsed();
        let json = cut_short::rest(&self.request.json, response, waited)?;
        let timing = Timing { wait: self.request.timing.wait.saturating_sub(waited), ..self.request.timing };
        Some(Request { json, timing, ..self.request.clone() })
    }

    /// Waits for the response of the first node that may have taken the request. If none responds, a rejected token
    /// takes the place of the failure, so that `unavailable` never hides it.
    async fn reply(&mut self) -> Result<Response<Bytes>, NoResponse> {
        loop {
            let reply = match self.current.response().await {
                Ok(response) if response.status() == StatusCode::UNAUTHORIZED && self.node > 0 => {
                    self.nodes.all[self.node].note_rejected_token();
                    if !self.send_to_another() {
                        return Ok(response);
                    }
                    self.skipped = Some(Box::new(response));
                    continue;
                }
                Ok(response) if !response.status().is_server_error() => {
                    self.nodes.note_response(self.node, &response);
                    return Ok(response);
                }
                failed => failed,
            };
            let (cause, is_safe) = match &reply {
                Ok(response) => (response.status().to_string(), is_untaken(response)),
                Err(failure) => (failure.cause.to_string(), failure.is_unsent),
            };
            self.nodes.note_failure(self.node, &cause, reply.is_err() || !is_safe);

            if !is_safe || !self.send_to_another() {
                return self.skipped.take().map_or(reply.map_err(|failure| failure.cause), |rejection| Ok(*rejection));
            }
        }
    }

    /// Returns whether a node is left to try.
    fn send_to_another(&mut self) -> bool {
        self.tried.push(self.node);
        let Some(next) = self.nodes.choose(&self.tried) else { return false };

        self.node = next;
        self.current = self.nodes.all[next].send(self.moved.as_ref().map_or(&self.request, |moved| &moved.rest));
        true
    }

    /// Cancels the request. Returns its response if there is one that [`Self::response`] has not returned.
    pub async fn abandon(self) -> Option<Response<Bytes>> {
        self.current.abandon().await
    }
}

/// Whether a response says that its request has changed nothing.
fn is_untaken(response: &Response<Bytes>) -> bool {
    let problem: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    response.status() == StatusCode::SERVICE_UNAVAILABLE && problem["taken"] == false
}

/// Whether `interval` has passed since the `last` time that this has returned true.
fn is_due(last: &Mutex<Option<Instant>>, interval: Duration) -> bool {
    let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
    let is_due = last.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}
