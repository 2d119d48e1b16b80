//! Leases: tokens that are held while some work runs.

mod held;
mod layer;

use std::future::poll_fn;
use std::pin::pin;
use std::slice;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use http::{HeaderMap, Method};
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use self::held::{Ending, Held, Reply, report_given_up};
pub use self::layer::{HoldLease, HoldingLease, LeasedBody};
use crate::client::parse;
use crate::local::{Asked, CONCURRENCY, Taken};
use crate::nodes::Call;
use crate::transport::Lane;
use crate::{Check, Client, Decision, Error};

const HOLDER_BYTES_MAX: usize = 256;

/// A request for a lease. A [`Check`] converts into one with the limit's defaults.
#[derive(Clone, Debug, Serialize)]
pub struct LeaseRequest {
    #[serde(flatten)]
    check: Check,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    holder: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_expiry: Option<&'static str>,
    #[serde(skip)]
    idempotency_key: Option<String>,
}

impl From<Check> for LeaseRequest {
    fn from(check: Check) -> Self {
        Self { check, ttl_ms: None, holder: None, on_expiry: None, idempotency_key: None }
    }
}

impl LeaseRequest {
    /// Sets how long the lease lives without a renewal. The default and the maximum is the limit's `lease_ttl`.
    #[must_use]
    pub fn ttl_ms(mut self, ttl_ms: u64) -> Self {
        self.ttl_ms = Some(ttl_ms);
        self
    }

    /// Sets a label for the lists of holders. It is cut to 256 bytes.
    #[must_use]
    pub fn holder(mut self, holder: &str) -> Self {
        self.holder = Some(holder[..holder.floor_char_boundary(HOLDER_BYTES_MAX)].to_owned());
        self
    }

    /// Makes the request safe to repeat at any node: requests with the same text get the same lease. A lease that is
    /// granted too late for its caller is then left for the retry.
    #[must_use]
    pub fn idempotency_key(mut self, text: &str) -> Self {
        self.idempotency_key = Some(text.to_owned());
        self
    }

    /// Under a rate, gives the tokens back if the lease expires or is dropped. By default they stay used.
    #[must_use]
    pub fn refund_on_expiry(mut self) -> Self {
        self.on_expiry = Some("refund");
        self
    }
}

/// The response to a request for a lease.
#[derive(Debug)]
#[must_use = "the lease ends when this is dropped"]
pub enum Leased {
    /// The work may start.
    Granted(Lease),
    /// It may not.
    Denied(Decision),
}

/// A lease that is renewed in the background until it is dropped.
///
/// Dropping it frees its tokens under a limit on concurrency. Under a rate they stay used, unless the request has
/// [`LeaseRequest::refund_on_expiry`].
#[derive(Debug)]
#[must_use = "the lease ends when this is dropped"]
pub struct Lease {
    decision: Decision,
    /// `None` if no daemon responded, and the client has allowed the work by itself.
    keeper: Option<Keeper>,
    /// What the process counts for a layer's lease until it ends.
    counted: Option<Taken>,
}

/// The connection to the task that renews a lease and ends it.
#[derive(Debug)]
struct Keeper {
    held: Arc<Held>,
    /// Sending or dropping this ends the lease.
    end: oneshot::Sender<Reply>,
    /// When the lease is lost unless it is renewed. The channel closes when it is lost.
    deadline: watch::Receiver<Instant>,
}

#[derive(Deserialize)]
struct LeaseResponse {
    #[serde(flatten)]
    decision: Decision,
    lease: Option<String>,
    #[serde(default)]
    expires_in_ms: u64,
}

impl Client {
    /// Takes tokens for as long as the returned lease lives. If no daemon responds, [`Client::unavailable`] decides.
    /// By default, the lease is then denied.
    ///
    /// This is safe to cancel: the request leaves the daemon's queue, and a lease that arrives too late is released.
    pub async fn lease(&self, request: impl Into<LeaseRequest>) -> Result<Leased, Error> {
        Ok(self.lease_with_headers(request.into(), false).await?.0)
    }

    /// With `is_counted`, the process counts the lease, and may grant it while no daemon responds.
    pub(crate) async fn lease_with_headers(
        &self,
        request: LeaseRequest,
        is_counted: bool,
    ) -> Result<(Leased, HeaderMap), Error> {
        let repeatable = request.idempotency_key.as_deref().map(|text| self.with_idempotency_key(text)).transpose()?;
        let call = repeatable.as_ref().unwrap_or(self).start(
            &Method::POST,
            "/v1/leases",
            Some(&request),
            self.timing(Lane::Leases, request.check.wait()),
        )?;

        let (sender, receiver) = oneshot::channel();
        let memory = self.memory().filter(|_| is_counted);
        let observed = self.memory().map(|_| request.check.clone());
        tokio::spawn(self.clone().receive(call, Instant::now(), repeatable.is_some(), observed, sender));

        let mut taken = receiver.await.unwrap_or_else(|_| Err(runtime_gone()));
        if let Ok((Leased::Granted(Lease { decision, keeper: Some(keeper), counted }), headers)) = &mut taken {
            let policy = headers.get("ratelimit-policy").and_then(|policy| policy.to_str().ok());
            let is_concurrency = policy.is_some_and(|policy| policy.contains(CONCURRENCY));
            let is_returned = is_concurrency || request.on_expiry.is_some();
            keeper.held.accept(if is_returned { Ending::Release } else { Ending::Settle(decision.cost) });
            *counted = memory.and_then(|memory| memory.hold(&self.prefix, &request.check));
        }

        self.or_decide(taken, |allowed| {
            let (decision, counted) = match memory {
                Some(memory) => memory.lease(&self.prefix, &request.check, request.on_expiry.is_some()),
                // each process would grant the same lock
                None => (request.check.unanswered(allowed && self.memory().is_none()), None),
            };
            let own = if decision.allowed {
                Leased::Granted(Lease { decision, keeper: None, counted })
            } else {
                Leased::Denied(decision)
            };
            (own, HeaderMap::new())
        })
    }

    /// Passes the response to a request for a lease on to its caller. A lease that no caller accepts is dropped, and so
    /// released, unless the request may be repeated. The process learns the limit of an `observed` check.
    async fn receive(
        self,
        mut call: Call,
        asked: Instant,
        is_repeatable: bool,
        observed: Option<Check>,
        mut caller: oneshot::Sender<Result<(Leased, HeaderMap), Error>>,
    ) {
        let leased = |response, node| {
            parse(response, &self.prefix).map(|(body, headers)| (self.hold(body, asked, node), headers))
        };
        tokio::select! {
            biased;
            () = caller.closed() => {}
            response = call.response() => {
                if let (Some(check), Ok(response)) = (&observed, &response) {
                    self.observe(Asked::Lease, slice::from_ref(check), response);
                }
                drop(caller.send(leased(response, call.node)));
            }
        }

        let node = call.node;
        if !is_repeatable && let Some(response) = call.abandon().await {
            drop(leased(Ok(response), node));
        }
    }

    /// Begins to renew the lease in the response, if it has one.
    fn hold(
        &self,
        LeaseResponse { decision, lease, expires_in_ms }: LeaseResponse,
        asked: Instant,
        node: usize,
    ) -> Leased {
        let Some(id) = lease else { return Leased::Denied(decision) };
        // without a cluster, no other node knows the lease
        let mut client = self.clone();
        client.nodes.preferred = Some(node);

        let held = Arc::new(Held::new(client, id, Duration::from_millis(expires_in_ms), decision.clone()));
        let (end, ended) = oneshot::channel();
        let (renewed, deadline) = watch::channel(held.deadline(Instant::now()));
        tokio::spawn(held.clone().keep(asked, ended, renewed));
        Leased::Granted(Lease { decision, keeper: Some(Keeper { held, end, deadline }), counted: None })
    }
}

fn runtime_gone() -> Error {
    Error::Unavailable("the lease's runtime has shut down".to_owned())
}

impl Lease {
    /// The decision that granted the lease.
    #[must_use]
    pub fn decision(&self) -> &Decision {
        &self.decision
    }

    /// The lease's id in the HTTP API; `None` if no daemon responded.
    #[must_use]
    pub fn id(&self) -> Option<&str> {
        self.keeper.as_ref().map(|keeper| keeper.held.id.as_str())
    }

    /// Completes when the lease is lost: it was ended elsewhere, or could not be renewed in time. Others may then get
    /// its tokens. If the runtime was blocked for too long, this is ready when it is next polled.
    pub async fn lost(&self) {
        let Some(Keeper { deadline, .. }) = &self.keeper else { return std::future::pending().await };
        let mut renewals = deadline.clone();
        let mut closed = pin!(async { while renewals.changed().await.is_ok() {} });
        // after a blocked runtime, the holder may run before the task that renews the lease
        poll_fn(
            |context| if Instant::now() < *deadline.borrow() { closed.as_mut().poll(context) } else { Poll::Ready(()) },
        )
        .await;
    }

    /// Gives all tokens back, also under a rate.
    pub async fn release(self) -> Result<(), Error> {
        self.end_as(Some(Ending::Release)).await
    }

    /// Under a rate, replaces the estimate by what the work has cost. That may be more.
    pub async fn settle(self, cost: u64) -> Result<(), Error> {
        self.end_as(Some(Ending::Settle(cost))).await
    }

    /// Like dropping the lease, but waits for the daemon's response.
    pub async fn end(self) -> Result<(), Error> {
        self.end_as(None).await
    }

    /// Returns the result of the first attempt. If no daemon responds, further attempts follow in the background.
    async fn end_as(self, ending: Option<Ending>) -> Result<(), Error> {
        let Some(Keeper { held, end, .. }) = self.keeper else {
            let cause = Error::Unavailable("no node has granted the lease".to_owned());
            report_given_up(&self.decision, ending.unwrap_or(Ending::Release), 0, &cause);
            return Ok(());
        };
        ending.into_iter().for_each(|ending| held.choose(ending));
        let (reply, replied) = oneshot::channel();
        drop(end.send(reply));
        replied.await.unwrap_or_else(|_| Err(runtime_gone()))
    }
}
