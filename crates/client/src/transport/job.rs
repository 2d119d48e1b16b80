//! A request, as the transport and as its caller see it.

use std::time::Duration;

use bytes::Bytes;
use http::Response;
use tokio::sync::oneshot;

use crate::error::NoResponse;

/// The requests that may share a connection. The daemon answers those of one connection in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Checks. The daemon has a fast path for a connection that carries nothing else.
    Checks,
    /// Requests for leases, which the daemon may hold while it asks its peers.
    Leases,
    /// Renewals, settlements, charges and the like.
    Updates,
    /// Requests that may take long. Each has a connection to itself.
    Alone,
}

/// Where a request is queued, and how long the daemon may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    pub lane: Lane,
    /// How long the daemon may be silent.
    pub timeout: Duration,
    /// How long the daemon may hold the request before the timeout begins.
    pub wait: Duration,
    /// Whether the request fails during its `wait` if the daemon hangs.
    pub is_watched: bool,
}

/// Why a request has no response.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The daemon can't have handled the request.
    Unsent(NoResponse),
    /// The daemon may have handled it.
    Lost(NoResponse),
    /// The daemon has closed a connection, and has not handled the request. The caller chooses a node again.
    Closed,
}

type Reply = Result<Response<Bytes>, Failure>;

/// A request that has no response yet.
#[derive(Debug)]
pub(super) struct Job {
    /// The request as it is written.
    pub request: Vec<u8>,
    pub timing: Timing,
    /// `None` once the caller has got an error.
    reply: Option<oneshot::Sender<Reply>>,
    late: oneshot::Sender<Response<Bytes>>,
}

/// The caller's end of a request. Dropping it cancels the request.
#[derive(Debug)]
pub(crate) struct Call {
    reply: oneshot::Receiver<Reply>,
    late: oneshot::Receiver<Response<Bytes>>,
}

impl Job {
    pub fn new(request: Vec<u8>, timing: Timing) -> (Self, Call) {
        let (reply_sender, reply) = oneshot::channel();
        let (late_sender, late) = oneshot::channel();
        (Self { request, timing, reply: Some(reply_sender), late: late_sender }, Call { reply, late })
    }

    /// Whether the request's method is `HEAD`, whose response has no body.
    pub fn is_head(&self) -> bool {
        self.request.starts_with(b"HEAD ")
    }

    pub fn is_cancelled(&self) -> bool {
        self.reply.as_ref().is_none_or(oneshot::Sender::is_closed)
    }

    pub async fn cancelled(&mut self) {
        if let Some(reply) = &mut self.reply {
            reply.closed().await;
        }
    }

    /// Completes when the caller does not want a late response either.
    pub async fn forgotten(&mut self) {
        self.late.closed().await;
    }

    pub fn respond(self, response: Response<Bytes>) {
        let unsent = match self.reply {
            Some(reply) => reply.send(Ok(response)).err().and_then(Result::ok),
            None => Some(response),
        };
        if let Some(response) = unsent {
            drop(self.late.send(response));
        }
    }

    pub fn fail(&mut self, failure: Failure) {
        if let Some(reply) = self.reply.take() {
            drop(reply.send(Err(failure)));
        }
    }
}

impl Call {
    /// Waits for the response. This is safe to cancel, but must not be called again after it has completed.
    pub async fn response(&mut self) -> Reply {
        (&mut self.reply)
            .await
            .unwrap_or_else(|_| Err(Failure::Lost(NoResponse::Exchange("the runtime has shut down".to_owned()))))
    }

    /// Cancels the request. Returns its response if there is one that [`Self::response`] has not returned.
    pub async fn abandon(mut self) -> Option<Response<Bytes>> {
        self.reply.close();
        match self.reply.try_recv() {
            Ok(Ok(response)) => Some(response),
            _ => self.late.await.ok(),
        }
    }
}
