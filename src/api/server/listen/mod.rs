//! Listeners on TCP and Unix sockets: accept connections, limit their number, and end them at shutdown.
//!
//! A listener survives all errors of its connections, and a lack of file descriptors.

use std::fmt;
use std::fs;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::timeouts::Timeouts;
use crate::shutdown::wait_for_shutdown;

/// The most connections that one listener serves at once. Further ones wait in the system's queue.
pub const CONNECTIONS_MAX: u32 = 20_000;
/// File descriptors that are reserved for everything except a listener's connections.
const DESCRIPTORS_KEPT: u64 = 512;
/// TCP keep-alive: the silence after which the system probes a client, the time between probes, and their number. These
/// are the defaults of Redis. A client that vanishes without closing its connection occupies it for ten minutes.
const PROBE_AFTER: Duration = Duration::from_secs(300);
const PROBE_EVERY: Duration = Duration::from_secs(100);
const PROBES_MAX: u32 = 3;
/// How long a listener pauses if the system has no file descriptor or memory for another connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The other end of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Remote {
    /// Its address; `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// Whether it has shown a client certificate that the node accepts.
    pub is_certified: bool,
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(address) => SocketAddr::new(address.ip().to_canonical(), address.port()).fmt(f),
            None => f.write_str("unix"),
        }
    }
}

/// A protocol for a listener's connections.
pub trait Protocol: Clone + Send + Sync + 'static {
    /// Serves one connection until it ends. Once `shutdown` is true, finishes the requests in progress and returns.
    fn serve<S>(
        self,
        stream: S,
        remote: Remote,
        shutdown: watch::Receiver<bool>,
        timeouts: Timeouts,
    ) -> impl Future<Output = ()> + Send
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static;
}

/// Raises this process's limit of open files to the highest value that the system allows, and returns that value.
///
/// # Errors
/// The error of the system call.
pub fn raise_file_limit() -> io::Result<u64> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    Ok(maximum.unwrap_or(u64::MAX))
}

/// Binds a Unix socket at `path` that its owner and group may use. Replaces a socket that no process listens on.
///
/// # Errors
/// The error of the system call; `AddrInUse` if a process listens there, or if `path` is not a socket.
pub async fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    if fs::symlink_metadata(path).is_ok_and(|m| m.file_type().is_socket()) && is_abandoned(path).await {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}

async fn is_abandoned(socket: &Path) -> bool {
    UnixStream::connect(socket).await.is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
}

/// Serves on TCP until `shutdown` is true or its sender is dropped, then finishes the requests in progress.
pub async fn serve_tcp(listener: TcpListener, protocol: impl Protocol, shutdown: watch::Receiver<bool>) {
    Server::new(protocol, shutdown, Timeouts::default(), connections_max()).tcp(listener).await;
}

/// Serves on a Unix socket like [`serve_tcp`], and removes the socket file at the end.
pub async fn serve_unix(listener: UnixListener, protocol: impl Protocol, shutdown: watch::Receiver<bool>) {
    Server::new(protocol, shutdown, Timeouts::default(), connections_max()).unix(listener).await;
}

/// [`CONNECTIONS_MAX`], or fewer if the limit of open files is lower.
fn connections_max() -> u32 {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let free = files.saturating_sub(DESCRIPTORS_KEPT).max(16);
    u32::try_from(free).map_or(CONNECTIONS_MAX, |free| free.min(CONNECTIONS_MAX))
}

fn remove_socket(listener: &UnixListener) {
    let Ok(address) = listener.local_addr() else { return };
    let Some(path) = address.as_pathname() else { return };
    if let Err(e) = fs::remove_file(path) {
        debug!(?path, "can't remove the socket file: {e}");
    }
}

/// What all connections of one listener share.
struct Server<H> {
    protocol: H,
    shutdown: watch::Receiver<bool>,
    timeouts: Timeouts,
    connections_max: u32,
    connections: Arc<Semaphore>,
}

impl<H: Protocol> Server<H> {
    fn new(protocol: H, shutdown: watch::Receiver<bool>, timeouts: Timeouts, connections_max: u32) -> Self {
        let connections = Arc::new(Semaphore::new(connections_max as usize));
        Self { protocol, shutdown, timeouts, connections_max, connections }
    }

    async fn tcp(self, listener: TcpListener) {
        let accept = |cx: &mut Context<'_>| {
            let (stream, address) = ready!(listener.poll_accept(cx))?;
            if let Err(e) = set_options(&stream) {
                debug!("can't set socket options, the client has probably disconnected: {e}");
            }
            Poll::Ready(Ok((stream, Remote { address: Some(address), is_certified: false })))
        };
        self.accept_all(accept).await;
        drop(listener);
        self.finish().await;
    }

    async fn unix(self, listener: UnixListener) {
        self.accept_all(|cx: &mut Context<'_>| {
            listener.poll_accept(cx).map_ok(|(stream, _)| (stream, Remote::default()))
        })
        .await;
        remove_socket(&listener);
        drop(listener);
        self.finish().await;
    }

    /// Accepts connections until the shutdown, and spawns a task for each.
    async fn accept_all<S, A>(&self, mut accept: A)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        A: FnMut(&mut Context<'_>) -> Poll<io::Result<(S, Remote)>>,
    {
        let mut shutdown = self.shutdown.clone();
        let mut ended = pin!(wait_for_shutdown(&mut shutdown));
        let mut warned = false;
        loop {
            let next = async {
                let permit = self.connections.clone().acquire_owned().await;
                (permit, poll_fn(&mut accept).await)
            };
            let (permit, accepted) = tokio::select! {
                biased;
                () = &mut ended => return,
                next = next => next,
            };
            match accepted {
                Ok((stream, remote)) => {
                    warned = false;
                    let (protocol, shutdown) = (self.protocol.clone(), self.shutdown.clone());
                    let served = protocol.serve(stream, remote, shutdown, self.timeouts);
                    tokio::spawn(async move {
                        let _permit = permit;
                        served.await;
                    });
                }
                Err(e) if concerns_one_connection(&e) => debug!("a connection ended before it was accepted: {e}"),
                Err(e) => {
                    if !warned {
                        warn!("cannot accept connections for the moment: {e}");
                        warned = true;
                    }
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Waits until all connections have ended. Each one notices the shutdown itself, and ends within its grace period.
    async fn finish(&self) {
        // fails only if the semaphore is closed, and nothing closes it
        let _ = self.connections.acquire_many(self.connections_max).await;
    }
}

fn set_options(stream: &TcpStream) -> io::Result<()> {
    // responses are single small writes, which Nagle's algorithm would only delay
    stream.set_nodelay(true)?;
    let keep_alive = TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_EVERY).with_retries(PROBES_MAX);
    SockRef::from(stream).set_tcp_keepalive(&keep_alive)
}

/// Whether the error concerns a single connection, so that the listener can accept the next one at once.
fn concerns_one_connection(e: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    matches!(e.kind(), ConnectionAborted | ConnectionReset | Interrupted)
}

#[cfg(test)]
mod tests;
