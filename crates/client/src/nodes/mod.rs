//! Chooses among the addresses of a client, and knows which are down.

mod call;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use http::{HeaderMap, Method};

pub(crate) use self::call::{Call, Request};
use crate::outage::WARNING_INTERVAL;
use crate::transport::{self, Endpoint, Failure, Lane, Pool, Timing};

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
    /// Set from the close of a connection until a probe has shown whether the node is ready.
    is_closing: AtomicBool,
    probed: Mutex<Option<Instant>>,
    /// When the log has last said that it rejects the token.
    warned: Mutex<Option<Instant>>,
}

impl Nodes {
    pub fn new(endpoints: Vec<(String, Endpoint)>) -> Self {
        let node = |(url, endpoint)| Node {
            url,
            pool: Pool::new(endpoint),
            is_down: AtomicBool::new(false),
            is_silent: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            probed: Mutex::default(),
            warned: Mutex::default(),
        };
        Self { all: endpoints.into_iter().map(node).collect(), preferred: None }
    }

    /// Queues a request.
    pub fn send(&self, request: Request) -> Call {
        Call::new(self.clone(), request)
    }

    /// The first node that is neither closing nor down, or else the first that is not down, or else the first of all.
    /// Leaves out those that were `tried`.
    fn choose(&self, tried: &[usize]) -> Option<usize> {
        if self.preferred.is_some_and(|node| tried.is_empty() && !self.all[node].is_silent.load(Relaxed)) {
            return self.preferred;
        }

        let mut untried = (0..self.all.len()).filter(|node| !tried.contains(node));
        for node in untried.clone() {
            if !self.all[node].is_down.load(Relaxed) && !self.all[node].is_closing.load(Relaxed) {
                return Some(node);
            }
            self.probe_if_due(node);
        }
        untried.clone().find(|node| !self.all[*node].is_down.load(Relaxed)).or_else(|| untried.next())
    }

    /// Requests start the probes, so a client that is no longer used leaves no task behind.
    fn probe_if_due(&self, node: usize) {
        if !is_due(&self.all[node].probed, PROBE_INTERVAL) {
            return;
        }

        let all = self.all.clone();
        tokio::spawn(async move { all[node].probe().await });
    }

    /// A node closes its connections if it drains or stops, but also if they are idle.
    fn note_close(&self, node: usize) {
        if self.all.len() == 1 {
            return;
        }

        let Node { is_down, is_closing, probed, .. } = &self.all[node];
        if !is_down.load(Relaxed) && !is_closing.swap(true, Relaxed) {
            *probed.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
        self.probe_if_due(node);
    }

    fn note_failure(&self, node: usize, cause: &str, is_silent: bool) {
        self.all[node].is_silent.store(is_silent, Relaxed);
        if self.all.len() > 1 {
            self.all[node].set_down(cause);
        }
    }
}

impl Node {
    fn send(&self, Request { method, path, headers, json, timing, .. }: &Request) -> transport::Call {
        self.pool.send(method, path, headers, json, *timing)
    }

    /// Finds out whether the node is ready.
    async fn probe(&self) {
        let timing = Timing { lane: Lane::Alone, timeout: PROBE_INTERVAL, wait: Duration::ZERO, is_watched: false };
        loop {
            match self.pool.send(&Method::GET, "/readyz", &HeaderMap::new(), &[], timing).response().await {
                Ok(response) if response.status().is_server_error() => self.set_down("it is not ready"),
                // a proxy that hides the route can't tell, so that counts as ready
                Ok(_) => self.set_ready(),
                Err(Failure::Closed) => continue,
                Err(Failure::Unsent(cause) | Failure::Lost(cause)) => {
                    self.is_silent.store(true, Relaxed);
                    self.set_down(&cause.to_string());
                }
            }
            return self.is_closing.store(false, Relaxed);
        }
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

/// Whether `interval` has passed since the `last` time that this has returned true.
fn is_due(last: &Mutex<Option<Instant>>, interval: Duration) -> bool {
    let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
    let is_due = last.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}
