//! Leases: tokens that are held while some work runs.

mod held;
mod layer;

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Method};
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use self::held::{Ending, Held, Reply};
pub use self::layer::{HoldLease, HoldingLease, LeasedBody};
use crate::{Check, Client, Decision, Error, Unavailable};

/// How long a request for a lease goes on after its caller has given up, so that a late lease can be released.
const LATE_GRANT_WAIT: Duration = Duration::from_secs(1);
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
}

impl From<Check> for LeaseRequest {
    fn from(check: Check) -> Self {
        Self { check, ttl_ms: None, holder: None, on_expiry: None }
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

    /// Under a rate, gives the tokens back if the lease expires or is dropped. By default they stay used.
    #[must_use]
    pub fn refund_on_expiry(mut self) -> Self {
        self.on_expiry = Some("refund");
        self
    }
}

/// The answer to a request for a lease.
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
}

/// The connection to the task that renews a lease and ends it.
#[derive(Debug)]
struct Keeper {
    held: Arc<Held>,
    /// Sending or dropping this ends the lease.
    end: oneshot::Sender<Reply>,
    lost: watch::Receiver<bool>,
}

#[derive(Deserialize)]
struct Answer {
    #[serde(flatten)]
    decision: Decision,
    lease: Option<String>,
    #[serde(default)]
    expires_in_ms: u64,
}

impl Client {
    /// Takes tokens for as long as the returned lease lives. If no daemon responds, [`Client::unavailable`] decides.
    ///
    /// This is safe to cancel: a lease that arrives too late is released.
    pub async fn lease(&self, request: impl Into<LeaseRequest>) -> Result<Leased, Error> {
        Ok(self.lease_with_headers(request.into()).await?.0)
    }

    pub(crate) async fn lease_with_headers(&self, request: LeaseRequest) -> Result<(Leased, HeaderMap), Error> {
        let check = request.check.clone();
        let wait = Duration::from_millis(check.wait());
        let (mut answer, answered) = oneshot::channel();
        let client = self.clone();
        tokio::spawn(async move {
            let abandoned = async {
                answer.closed().await;
                tokio::time::sleep(LATE_GRANT_WAIT).await;
            };
            tokio::select! {
                taken = client.take(&request, wait.saturating_add(LATE_GRANT_WAIT)) => drop(answer.send(taken)),
                () = abandoned => {}
            }
        });
        let timeout = self.timeout.saturating_add(wait);
        let taken = tokio::time::timeout(timeout, answered).await.ok().and_then(Result::ok);
        match taken.unwrap_or_else(|| Err(Error::Unavailable(format!("timeout after {timeout:?}")))) {
            Ok((Leased::Granted(lease), unless_ended, headers)) => {
                lease.keeper.iter().for_each(|keeper| keeper.held.accept(unless_ended));
                Ok((Leased::Granted(lease), headers))
            }
            Ok((denied, _, headers)) => Ok((denied, headers)),
            Err(Error::Unavailable(_)) if self.unavailable == Unavailable::Allow => {
                Ok((Leased::Granted(Lease { decision: check.unanswered(true), keeper: None }), HeaderMap::new()))
            }
            Err(Error::Unavailable(_)) if self.unavailable == Unavailable::Deny => {
                Ok((Leased::Denied(check.unanswered(false)), HeaderMap::new()))
            }
            Err(error) => Err(error),
        }
    }

    /// Requests a lease. Also returns how it is to end when the caller drops it.
    async fn take(&self, request: &LeaseRequest, wait: Duration) -> Result<(Leased, Ending, HeaderMap), Error> {
        let (answer, headers): (Answer, _) = self.send(Method::POST, "/v1/leases", Some(request), wait).await?;
        let Answer { decision, lease, expires_in_ms } = answer;
        let policy = headers.get("ratelimit-policy").and_then(|policy| policy.to_str().ok());
        let is_concurrency = policy.is_some_and(|policy| policy.contains("qu=\"concurrent-requests\""));
        let ending =
            if is_concurrency || request.on_expiry.is_some() { Ending::Release } else { Ending::Settle(decision.cost) };
        let Some(id) = lease else { return Ok((Leased::Denied(decision), ending, headers)) };
        let held = Arc::new(Held::new(self.clone(), id, Duration::from_millis(expires_in_ms)));
        let ((end, ended), (is_lost, lost)) = (oneshot::channel(), watch::channel(false));
        tokio::spawn(held.clone().keep(ended, is_lost));
        Ok((Leased::Granted(Lease { decision, keeper: Some(Keeper { held, end, lost }) }), ending, headers))
    }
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
    /// its tokens.
    pub async fn lost(&self) {
        match &self.keeper {
            // an error means that the runtime which renews the lease has shut down
            Some(keeper) => drop(keeper.lost.clone().wait_for(|lost| *lost).await),
            None => std::future::pending().await,
        }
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
        let Some(Keeper { held, end, .. }) = self.keeper else { return Ok(()) };
        ending.into_iter().for_each(|ending| held.choose(ending));
        let (reply, replied) = oneshot::channel();
        drop(end.send(reply));
        replied.await.unwrap_or_else(|_| Err(Error::Unavailable("the lease's runtime has shut down".to_owned())))
    }
}
