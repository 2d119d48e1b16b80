//! The way of one request through the nodes. It ends at the first node that may have taken the request.

use std::time::Instant;

use bytes::Bytes;
use http::header::CONNECTION;
use http::{HeaderMap, Method, Response, StatusCode};
use serde_json::Value;

use super::Nodes;
use crate::cut_short;
use crate::error::NoResponse;
use crate::transport::{self, Failure, Timing};

type Reply = Result<Response<Bytes>, NoResponse>;

/// A request that any node can get.
#[derive(Clone)]
pub(crate) struct Request {
    pub method: Method,
    /// A valid request target.
    pub path: String,
    pub headers: HeaderMap,
    pub json: Bytes,
    pub timing: Timing,
    /// Whether it is a check that a node without a share may decide, if no other node does.
    pub accepts_provisional: bool,
}

/// A request that is under way. Dropping it cancels the request.
pub(crate) struct Call {
    nodes: Nodes,
    request: Request,
    /// The node that has the request now.
    pub node: usize,
    current: transport::Call,
    tried: Vec<usize>,
    /// When the request was first sent. `None` unless it waits.
    waits_since: Option<Instant>,
    /// The response of a node that has rejected the token, and was skipped.
    skipped: Option<Box<Response<Bytes>>>,
    /// The first address that has responded with 503, and has taken nothing.
    without_share: Option<usize>,
    /// Set while that node is asked for a provisional decision.
    repeat: Option<Box<Repeat>>,
    /// Set once a node has stopped while the request waited.
    moved: Option<Box<Moved>>,
}

/// A request that goes on waiting at another node.
struct Moved {
    /// The response so far. It stands if no other node decides.
    denial: Response<Bytes>,
    rest: Request,
}

/// A check that is repeated for a provisional decision.
struct Repeat {
    request: Request,
    /// How the call ends unless the node decides.
    failure: Reply,
}

impl Call {
    /// Queues a request.
    pub(super) fn new(nodes: Nodes, request: Request) -> Self {
        let node = nodes.choose(&[]).unwrap_or_default();
        Self {
            current: nodes.all[node].send(&request),
            waits_since: (!request.timing.wait.is_zero()).then(Instant::now),
            nodes,
            request,
            node,
            tried: Vec::new(),
            skipped: None,
            without_share: None,
            repeat: None,
            moved: None,
        }
    }

    /// Waits for the response. This is safe to cancel, but must not be called again after it has completed.
    pub async fn response(&mut self) -> Reply {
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
        if self.nodes.all.len() == 1 {
            return None;
        }

        let waited = self.waits_since?.elapsed();
        let json = cut_short::rest(&self.request.json, response, waited)?;
        let timing = Timing { wait: self.request.timing.wait.saturating_sub(waited), ..self.request.timing };
        Some(Request { json, timing, ..self.request.clone() })
    }

    /// Waits for the response of the first node that may have taken the request. If none responds, a rejected token
    /// takes the place of the failure, so that `unavailable` never hides it.
    async fn reply(&mut self) -> Reply {
        loop {
            let (reply, is_safe) = self.attempt().await;
            if let Some(repeat) = self.repeat.take() {
                // a check that would wait is sent again
                let is_decided = reply.as_ref().is_ok_and(|response| matches!(response.status().as_u16(), 200 | 409));
                return if is_decided { reply } else { repeat.failure };
            }

            let failure = match reply {
                Ok(response) if response.status() == StatusCode::UNAUTHORIZED && self.node > 0 => {
                    self.nodes.all[self.node].note_rejected_token();
                    self.skipped = Some(Box::new(response.clone()));
                    Ok(response)
                }
                Ok(response) if !response.status().is_server_error() => return Ok(response),
                failure => {
                    self.note_failure(&failure, is_safe);
                    failure
                }
            };

            if is_safe && self.send_to_another() {
                continue;
            }

            let failure = self.skipped.take().map_or(failure, |rejection| Ok(*rejection));
            // what is left of a check whose node has stopped has its denial already
            let may_repeat = is_safe && self.request.accepts_provisional && self.moved.is_none();
            match self.without_share {
                Some(node) if may_repeat => self.ask_provisionally(node, failure),
                _ => return failure,
            }
        }
    }

    /// Waits for the reply of one node. Also returns whether that node has certainly taken nothing.
    async fn attempt(&mut self) -> (Reply, bool) {
        loop {
            match self.current.response().await {
                Ok(response) => {
                    let status = response.status();
                    if !status.is_server_error() && response.headers().get(CONNECTION).is_some_and(|it| it == "close") {
                        self.nodes.note_close(self.node);
                    }

                    let is_safe = status == StatusCode::UNAUTHORIZED || is_untaken(&response);
                    return (Ok(response), is_safe);
                }
                Err(Failure::Unsent(cause)) => return (Err(cause), true),
                Err(Failure::Lost(cause)) => return (Err(cause), false),
                Err(Failure::Closed) => {
                    self.nodes.note_close(self.node);
                    let better = if self.repeat.is_none() { self.nodes.choose(&self.tried) } else { None };
                    self.send_to(better.unwrap_or(self.node));
                }
            }
        }
    }

    fn note_failure(&mut self, failure: &Reply, is_safe: bool) {
        let cause = failure.as_ref().map_or_else(ToString::to_string, |response| response.status().to_string());
        let lacks_share = failure.is_ok() && is_safe;
        self.nodes.note_failure(self.node, &cause, !lacks_share);

        if lacks_share {
            self.without_share = Some(self.without_share.map_or(self.node, |first| first.min(self.node)));
        }
    }

    /// Returns whether a node is left to try.
    fn send_to_another(&mut self) -> bool {
        self.tried.push(self.node);
        let Some(next) = self.nodes.choose(&self.tried) else { return false };

        self.send_to(next);
        true
    }

    /// Repeats the check with the rest of its wait.
    fn ask_provisionally(&mut self, node: usize, failure: Reply) {
        let mut request = Request { path: format!("{}?gateway", self.request.path), ..self.request.clone() };
        if let Some(since) = self.waits_since {
            request.json = cut_short::with_shorter_waits(&request.json, since.elapsed());
        }

        self.repeat = Some(Box::new(Repeat { request, failure }));
        self.send_to(node);
    }

    fn send_to(&mut self, node: usize) {
        let request = match (&self.repeat, &self.moved) {
            (Some(repeat), _) => &repeat.request,
            (None, Some(moved)) => &moved.rest,
            (None, None) => &self.request,
        };
        self.current = self.nodes.all[node].send(request);
        self.node = node;
    }

    /// Cancels the request. Returns its response if there is one that [`Self::response`] has not returned.
    pub async fn abandon(self) -> Option<Response<Bytes>> {
        self.current.abandon().await
    }
}

/// Whether a response says that its request has changed nothing.
fn is_untaken(response: &Response<Bytes>) -> bool {
    response.status() == StatusCode::SERVICE_UNAVAILABLE
        && serde_json::from_slice::<Value>(response.body()).is_ok_and(|problem| problem["taken"] == false)
}
