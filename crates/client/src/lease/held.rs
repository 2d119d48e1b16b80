//! Renews a lease until its guard is gone, and then ends it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::{Method, StatusCode};
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::keys::escape;
use crate::{Client, Error};

/// The longest time between two attempts while no daemon responds.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Takes the result of the first attempt to end a lease.
pub(super) type Reply = oneshot::Sender<Result<(), Error>>;

/// How a lease ends.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    Release,
    Settle(u64),
}

/// A lease at the daemon. Its guard and its task share it.
#[derive(Debug)]
pub(super) struct Held {
    client: Client,
    pub id: String,
    ttl: Duration,
    /// The ways to end the lease, the preferred one last. The one before applies if the daemon refuses it. Empty once
    /// the lease has ended.
    endings: Mutex<Vec<Ending>>,
}

impl Held {
    /// A lease that is released unless a caller accepts it.
    pub fn new(client: Client, id: String, ttl: Duration) -> Self {
        Self { client, id, ttl, endings: Mutex::new(vec![Ending::Release]) }
    }

    /// Records that a caller has got the lease, and how it ends if the caller says nothing else.
    pub fn accept(&self, ending: Ending) {
        *self.endings() = vec![ending];
    }

    /// Records how the caller wants the lease to end.
    pub fn choose(&self, ending: Ending) {
        self.endings().push(ending);
    }

    fn endings(&self) -> MutexGuard<'_, Vec<Ending>> {
        self.endings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn retry_interval(&self) -> Duration {
        (self.ttl / 10).min(RETRY_INTERVAL_MAX)
    }

    /// Renews the lease until `ended` completes. Then ends it, and keeps trying for as long as it may live.
    pub async fn keep(self: Arc<Self>, mut ended: oneshot::Receiver<Reply>, lost: watch::Sender<bool>) {
        let reply = tokio::select! {
            reply = &mut ended => reply,
            cause = self.renew() => {
                tracing::warn!(%cause, "a lease is lost");
                lost.send_replace(true);
                ended.await
            }
        };
        let expired = Instant::now() + self.ttl;
        let first = self.end(&self.client).await;
        if let Err(Err(error)) = reply.map_or(Err(Ok(())), |reply| reply.send(first)) {
            tracing::warn!(%error, "a lease was not ended as its holder asked");
        }
        while !self.endings().is_empty() && Instant::now() < expired {
            sleep(self.retry_interval()).await;
            drop(self.end(&self.client).await);
        }
        self.endings().clear();
    }

    /// Renews the lease after each third of its life. Returns why that is no longer possible.
    async fn renew(&self) -> Error {
        let path = format!("/v1/leases/{}/renew", escape(&self.id));
        let mut renewed = Instant::now();
        loop {
            sleep_until(renewed + self.ttl / 3).await;
            // the holder should hear of a loss before others get the tokens
            let deadline = renewed + self.ttl - self.ttl / 10;
            let mut cause = Error::Unavailable("the lease was not renewed in time".to_owned());
            renewed = loop {
                let sent = Instant::now();
                let renewal = self.client.send::<IgnoredAny>(Method::POST, &path, None::<&()>, self.ttl / 4);
                match timeout_at(deadline, renewal).await {
                    Ok(Ok(_)) => break sent,
                    Ok(Err(ended @ Error::Refused { status: StatusCode::GONE, .. })) => return ended,
                    Ok(Err(error)) => cause = error,
                    Err(_) => return cause,
                }
                if timeout_at(deadline, sleep(self.retry_interval())).await.is_err() {
                    return cause;
                }
            };
        }
    }

    /// Makes one attempt to end the lease. Returns the result for the preferred ending.
    async fn end(&self, client: &Client) -> Result<(), Error> {
        let path = format!("/v1/leases/{}", escape(&self.id));
        let mut result = Ok(());
        loop {
            let Some(ending) = self.endings().last().copied() else { return result };
            let (method, path, body) = match ending {
                Ending::Release => (Method::DELETE, path.clone(), None),
                Ending::Settle(cost) => (Method::POST, format!("{path}/settle"), Some(json!({ "cost": cost }))),
            };
            match (client.send::<IgnoredAny>(method, &path, body.as_ref(), Duration::ZERO).await, ending) {
                (Ok(_), _) | (Err(Error::Refused { status: StatusCode::GONE, .. }), Ending::Release) => {
                    self.endings().clear();
                }
                (Err(refused @ Error::Refused { .. }), _) => {
                    self.endings().pop();
                    result = result.and(Err(refused));
                }
                (Err(error), _) => return result.and(Err(error)),
            }
        }
    }
}

impl Drop for Held {
    /// Ends the lease if its task could not, because the runtime has shut down, as it does at the end of `main`. The
    /// client's connections belong to that runtime.
    fn drop(&mut self) {
        if self.endings().is_empty() {
            return;
        }
        let end = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            drop(runtime.map(|runtime| runtime.block_on(self.end(&self.client.reconnected()))));
        };
        // a runtime can't be started on a thread of another
        std::thread::scope(|scope| drop(std::thread::Builder::new().spawn_scoped(scope, end)));
    }
}
