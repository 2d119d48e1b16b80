//! The Redis protocol, RESP2 and RESP3, for any Redis client.

mod about;
mod check;
mod connection;
mod counts;
mod data_commands;
mod held;
mod quotes;
mod reply;
mod session;
mod transaction;
mod wire;

use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use self::check::Rules;
use super::Api;
use super::server::listen::{Protocol, Remote};
use super::server::timeouts::Timeouts;

pub use self::counts::RespCounts;

/// What all connections of the Redis protocol share.
pub struct Resp {
    api: Arc<Api>,
    rules: Arc<Rules>,
    counts: Arc<RespCounts>,
}

impl std::fmt::Debug for Resp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resp").field("counts", &self.counts).finish_non_exhaustive()
    }
}

impl Resp {
    /// Serves checks through `api`, and counts commands in `counts`.
    #[must_use]
    pub fn new(api: Arc<Api>, counts: Arc<RespCounts>) -> Arc<Self> {
        Arc::new(Self { api, rules: Arc::default(), counts })
    }
}

impl Protocol for Arc<Resp> {
    async fn serve<S>(self, stream: S, remote: Remote, shutdown: watch::Receiver<bool>, timeouts: Timeouts)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        connection::serve(self, stream, remote, shutdown, timeouts).await;
    }
}

#[cfg(test)]
pub(super) mod tests;
