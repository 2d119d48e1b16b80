//! Binds, serves and closes the sockets on which clients connect.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};
use spillgate_config::Config;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::control::DaemonControl;
use super::could_not_start::CouldNotStart;
use super::socket_store::{self, StoredSockets};
use crate::api::{self, Api, Http, Resp};
use crate::control::Readiness;

/// How long a starting node lets connections wait until it has joined its cluster.
const JOIN_AWAITED: Duration = Duration::from_millis(500);
/// The same, together with their time in a stored socket. Most callers give up after a second.
const RESTART_AWAITED: Duration = Duration::from_millis(800);
/// How long systemd may take to close its copy of a socket whose port is needed for another address.
const RELEASE_AWAITED: Duration = Duration::from_secs(2);
const POLL_EVERY: Duration = Duration::from_millis(2);

/// The sockets on which clients connect. [`Listeners::serve`] moves each into a task.
pub(super) struct Listeners {
    tcp: Option<TcpListener>,
    unix: Option<UnixListener>,
    resp: Option<TcpListener>,
    /// A copy of each socket, for the next process.
    copies: Vec<OwnedFd>,
    /// The file of the Unix socket.
    path: Option<PathBuf>,
    /// When the node accepts connections even if it has not joined its cluster.
    accepts_by: Instant,
    tasks: JoinSet<()>,
    close: watch::Sender<bool>,
}

impl Listeners {
    /// Takes each socket of `config` from those that are `stored`, or else binds it.
    pub(super) async fn bind(config: &Config, mut stored: StoredSockets) -> anyhow::Result<Self> {
        let now = Instant::now();
        let accepts_by = now + join_timeout(stored.waited());

        let http_address = config.http.listen.map(supported);
        let resp_address = config.resp.as_ref().map(|section| supported(section.listen));
        let path = config.http.unix.clone();
        let stored_tcp = http_address.and_then(|address| stored.take_tcp(address));
        let stored_resp = resp_address.and_then(|address| stored.take_tcp(address));
        let stored_unix = path.as_ref().and_then(|path| stored.take_unix(path));
        let retry_until = if stored.close_rest() { now + RELEASE_AWAITED } else { now };

        let listen = async |address: Option<SocketAddr>, stored, whom: &str, setting: &str| {
            let Some(address) = address else { return Ok(None) };
            let taken = || format!("cannot listen on {address} for {whom}; choose another address with {setting}");
            bind_tcp(address, stored, retry_until).await.map(Some).with_context(taken).context(CouldNotStart)
        };
        let tcp = listen(http_address, stored_tcp, "HTTP", "--http or [http] listen").await?;
        let resp = listen(resp_address, stored_resp, "Redis clients", "--resp or [resp] listen").await?;
        let unix = match &path {
            Some(path) => Some(bind_unix(path, stored_unix).await?),
            None => None,
        };

        let sockets = tcp.iter().chain(&resp).map(TcpListener::as_fd).chain(unix.iter().map(UnixListener::as_fd));
        let copies = sockets.map(|socket| socket.try_clone_to_owned()).collect::<io::Result<_>>();
        let copies = copies.context("cannot duplicate a socket").context(CouldNotStart)?;
        Ok(Self { tcp, unix, resp, copies, path, accepts_by, tasks: JoinSet::new(), close: watch::Sender::new(false) })
    }

    pub(super) fn http_addr(&self) -> Option<SocketAddr> {
        self.tcp.as_ref()?.local_addr().ok()
    }

    pub(super) fn resp_addr(&self) -> Option<SocketAddr> {
        self.resp.as_ref()?.local_addr().ok()
    }

    /// Moves each socket into a task that serves it until [`Self::close`].
    pub(super) fn serve(&mut self, api: &Arc<Api>, control: &DaemonControl) {
        let closed = self.close.subscribe();
        let http = Http::new(api.clone());
        if let Some(listener) = self.tcp.take() {
            match api.access.tls() {
                Some(tls) => self.spawn(api, api::serve_tcp(listener, tls.around_http(http.clone()), closed.clone())),
                None => self.spawn(api, api::serve_tcp(listener, http.clone(), closed.clone())),
            }
        }
        if let Some(listener) = self.unix.take() {
            self.spawn(api, api::serve_unix(listener, http, closed.clone()));
        }
        if let Some(listener) = self.resp.take() {
            let resp = Resp::new(api.clone(), control.resp.clone());
            match api.access.tls() {
                Some(tls) => self.spawn(api, api::serve_tcp(listener, tls.around_redis(resp), closed)),
                None => self.spawn(api, api::serve_tcp(listener, resp, closed)),
            }
        }
    }

    /// Begins `serving` as soon as the node has joined, or has let connections wait long enough. So a usual restart
    /// decides every request exactly.
    fn spawn(&mut self, api: &Api, serving: impl Future<Output = ()> + Send + 'static) {
        let control = api.control.clone();
        let accepts_by = self.accepts_by;
        self.tasks.spawn(async move {
            while control.readiness() == Readiness::Joining && Instant::now() < accepts_by {
                sleep(POLL_EVERY).await;
            }
            serving.await;
        });
    }

    /// Lets the sockets outlive this process, if systemd can keep them.
    pub(super) fn store(&mut self) {
        if socket_store::store(&self.copies) {
            // clients find the socket only by its file
            self.path = None;
        }
    }

    /// Closes the sockets, and returns when their connections have ended.
    pub(super) async fn close(&mut self) {
        if let Some(path) = &self.path
            && let Err(error) = std::fs::remove_file(path)
        {
            tracing::debug!(?path, %error, "can't remove the socket's file");
        }

        self.copies.clear();
        self.close.send_replace(true);
        while self.tasks.join_next().await.is_some() {}
    }
}

/// How long connections may still wait for the node to join, if they have `waited` in a stored socket.
fn join_timeout(waited: Duration) -> Duration {
    JOIN_AWAITED.min(RESTART_AWAITED.saturating_sub(waited))
}

/// `[::]` means all addresses, also on a system without IPv6.
fn supported(address: SocketAddr) -> SocketAddr {
    let lacks_family = || {
        let probe = Socket::new(Domain::for_address(address), Type::STREAM, None);
        probe.is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT))
    };
    if address.ip().is_unspecified() && lacks_family() {
        (Ipv4Addr::UNSPECIFIED, address.port()).into()
    } else {
        address
    }
}

/// Returns the `stored` socket, or a new one. A port that is in use is tried again until `retry_until`.
async fn bind_tcp(
    address: SocketAddr,
    stored: Option<io::Result<TcpListener>>,
    retry_until: Instant,
) -> io::Result<TcpListener> {
    if let Some(stored) = stored {
        return stored;
    }

    let is_in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse && Instant::now() < retry_until;
    let mut bound = api::bind_tcp(address).await;
    if bound.as_ref().is_err_and(is_in_use) {
        tracing::info!(%address, "waiting for systemd to close the socket of the former address");
    }
    while bound.as_ref().is_err_and(is_in_use) {
        sleep(POLL_EVERY).await;
        bound = api::bind_tcp(address).await;
    }
    bound
}

async fn bind_unix(path: &Path, stored: Option<io::Result<UnixListener>>) -> anyhow::Result<UnixListener> {
    let bound = match stored {
        Some(stored) => stored,
        None => api::bind_unix(path).await,
    };
    bound.with_context(|| format!("cannot listen on the Unix socket {}", path.display())).context(CouldNotStart)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_in_a_stored_socket_shortens_the_wait_for_the_join() {
        for (waited, left) in [(0, 500), (300, 500), (700, 100), (5000, 0)] {
            assert_eq!(join_timeout(Duration::from_millis(waited)), Duration::from_millis(left));
        }
    }
}
