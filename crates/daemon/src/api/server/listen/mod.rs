//! Listeners on TCP and Unix sockets: accept connections, limit their number, and end them at shutdown.
//!
//! A listener survives all errors of its connections, and a lack of file descriptors. If it has no room for another
//! connection, it still serves a few spare ones for a moment each, so that the node answers its probes.
//!
//! At the shutdown, it stops accepting. Its connections are served for [`LINGER`] more, and the idle ones are then closed.
//! Those that are still open after [`Timeouts::grace`] are dropped, so no request is decided once the listener has ended.

mod descriptors;

use std::convert::Infallible;
use std::fmt;
use std::fs;
use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::{JoinSet, coop::unconstrained};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use self::descriptors::{Descriptors, file_limit};
use super::timeouts::Timeouts;
use crate::shutdown::wait_for_shutdown;
use crate::telemetry::recent::RecentErrors;

pub use self::descriptors::raise_file_limit;

/// The most regular connections that one listener serves at once.
pub const CONNECTIONS_MAX: u32 = 20_000;
/// How long a spare connection may take to send its request. The request may then take as long again.
const SPARE_FOR: Duration = Duration::from_secs(1);
/// TCP keep-alive: the silence after which the system probes a client, the time between probes, and their number. These
/// are the defaults of Redis. A client that vanishes without closing its connection occupies it for ten minutes.
const PROBE_AFTER: Duration = Duration::from_secs(300);
const PROBE_EVERY: Duration = Duration::from_secs(100);
const PROBES_MAX: u32 = 3;
/// How long a listener pauses if the system has no file descriptor or memory for another connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How long an idle connection stays open after the shutdown. A request that is on its way gets its response in that time,
/// and a busy client learns from it that the connection ends.
const LINGER: Duration = Duration::from_millis(50);

/// How many new connections may wait to be accepted. The system lowers this to its maximum, `net.core.somaxconn` on
/// Linux. A connection that finds no room is retried only after a second.
const BACKLOG: i32 = i32::MAX;

/// The other end of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Remote {
    /// Its address; `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// Whether it has shown a client certificate that the node accepts.
    pub is_certified: bool,
    /// Whether the node has no room to keep the connection, so that it should end after the first response.
    pub is_spare: bool,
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
    /// Whether probes use the protocol. If not, its connections always wait for room, and are never spare.
    const HAS_PROBES: bool = false;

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

/// Listens at `address`, with the largest backlog that the system allows.
///
/// # Errors
/// The error of the system call.
pub async fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address).await?;
    SockRef::from(&listener).listen(BACKLOG)?;
    Ok(listener)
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
    SockRef::from(&listener).listen(BACKLOG)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}

async fn is_abandoned(socket: &Path) -> bool {
    UnixStream::connect(socket).await.is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
}

/// Serves on TCP until `shutdown` is true or its sender is dropped, then finishes the requests in progress.
pub async fn serve_tcp(listener: TcpListener, protocol: impl Protocol, shutdown: watch::Receiver<bool>) {
    Server::new(protocol, shutdown, Timeouts::default(), CONNECTIONS_MAX).tcp(listener).await;
}

/// Serves on a Unix socket like [`serve_tcp`]. The socket's file stays.
pub async fn serve_unix(listener: UnixListener, protocol: impl Protocol, shutdown: watch::Receiver<bool>) {
    Server::new(protocol, shutdown, Timeouts::default(), CONNECTIONS_MAX).unix(listener).await;
}

/// What all connections of one listener share.
struct Server<H> {
    protocol: H,
    shutdown: watch::Receiver<bool>,
    /// Tells the connections to end as soon as they are idle.
    close: watch::Sender<bool>,
    timeouts: Timeouts,
    connections_max: u32,
    connections: Arc<Semaphore>,
    descriptors: Descriptors,
    /// The warnings that the log has had lately.
    warnings: RecentErrors,
}

/// The permits of one connection.
enum Room {
    /// One of the listener's connections, and a descriptor.
    Regular([OwnedSemaphorePermit; 2]),
    Spare(OwnedSemaphorePermit),
}

impl<H: Protocol> Server<H> {
    fn new(protocol: H, shutdown: watch::Receiver<bool>, timeouts: Timeouts, connections_max: u32) -> Self {
        let connections = Arc::new(Semaphore::new(connections_max as usize));
        let descriptors = Descriptors::of_process();
        let warnings = RecentErrors::default();
        let close = watch::Sender::new(false);
        Self { protocol, shutdown, close, timeouts, connections_max, connections, descriptors, warnings }
    }

    async fn tcp(self, listener: TcpListener) {
        let accept = |cx: &mut Context<'_>| {
            let (stream, address) = ready!(listener.poll_accept(cx))?;
            if let Err(e) = set_options(&stream) {
                debug!("can't set socket options, the client has probably disconnected: {e}");
            }
            Poll::Ready(Ok((stream, Remote { address: Some(address), ..Remote::default() })))
        };
        let open = self.accept_all(accept).await;
        drop(listener);
        self.finish(open).await;
    }

    async fn unix(self, listener: UnixListener) {
        let accept = |cx: &mut Context<'_>| listener.poll_accept(cx).map_ok(|(stream, _)| (stream, Remote::default()));
        let open = self.accept_all(accept).await;
        drop(listener);
        self.finish(open).await;
    }

    /// Accepts connections until the shutdown, and spawns a task for each. Returns the tasks.
    async fn accept_all<S, A>(&self, mut accept: A) -> JoinSet<()>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        A: FnMut(&mut Context<'_>) -> Poll<io::Result<(S, Remote)>>,
    {
        let mut shutdown = self.shutdown.clone();
        let mut ended = pin!(wait_for_shutdown(&mut shutdown));
        let mut open = JoinSet::new();

        loop {
            let accepted = tokio::select! {
                biased;
                () = &mut ended => break,
                next = self.next(&mut accept) => next,
                never = free_ended(&mut open) => match never {},
            };

            match accepted {
                Ok((stream, remote, room)) => self.spawn(stream, remote, room, &mut open),
                Err(e) if concerns_one_connection(&e) => debug!("a connection ended before it was accepted: {e}"),
                Err(e) => {
                    if self.warnings.note("accept", Instant::now()) {
                        warn!("cannot accept connections for the moment: {e}");
                    }
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }

        // closing the socket would reset the connections in its queue
        for _ in 0..self.connections_max {
            let Some(Ok((stream, remote, room))) = unconstrained(self.next(&mut accept)).now_or_never() else { break };
            self.spawn(stream, remote, room, &mut open);
        }
        open
    }

    /// The next connection, and its room.
    async fn next<S, A>(&self, accept: &mut A) -> io::Result<(S, Remote, Room)>
    where
        A: FnMut(&mut Context<'_>) -> Poll<io::Result<(S, Remote)>>,
    {
        let (stream, remote) = poll_fn(accept).await?;
        // a shutdown drops this future, so it must not yield with a connection for which there is room
        Ok((stream, remote, unconstrained(self.find_room()).await?))
    }

    /// Waits until there is room for a connection. Further ones wait in the system's queue meanwhile.
    async fn find_room(&self) -> io::Result<Room> {
        let connections = &self.connections;
        let descriptors = &self.descriptors;
        let lacks_descriptors = descriptors.regular.available_permits() == 0;
        if lacks_descriptors && self.warnings.note("descriptors", Instant::now()) {
            warn!(
                open_files_max = file_limit(),
                "the node has run out of file descriptors: new connections are closed after one request, or wait; raise \
                 the hard limit of open files"
            );
        }

        let is_full = connections.available_permits() == 0;
        if is_full && self.warnings.note("connections", Instant::now()) {
            warn!(
                connections = self.connections_max,
                "a listener is full: new connections are closed after one request, or wait"
            );
        }

        let regular = async {
            let connection = Arc::clone(connections).acquire_owned().await?;
            Arc::clone(&descriptors.regular).acquire_owned().await.map(|file| Room::Regular([connection, file]))
        };
        let room = tokio::select! {
            biased;
            room = regular => room,
            permit = Arc::clone(&descriptors.spare).acquire_owned(), if H::HAS_PROBES => permit.map(Room::Spare),
        };
        // fails only if a semaphore is closed, and nothing closes them
        room.map_err(io::Error::other)
    }

    /// Serves a connection in a task of `open`. A spare one is told to shut down after [`SPARE_FOR`].
    fn spawn<S>(&self, stream: S, remote: Remote, room: Room, open: &mut JoinSet<()>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        // a listener that always has another connection to accept frees the ended tasks only here
        while open.try_join_next().is_some() {}

        let protocol = self.protocol.clone();
        match room {
            Room::Regular(permits) => {
                let served = protocol.serve(stream, remote, self.close.subscribe(), self.timeouts);
                open.spawn(async move {
                    let _permits = permits;
                    served.await;
                });
            }
            Room::Spare(permit) => {
                let (end, ended) = watch::channel(false);
                let remote = Remote { is_spare: true, ..remote };
                let mut served = Box::pin(protocol.serve(stream, remote, ended, self.timeouts));
                open.spawn(async move {
                    let _permit = permit;
                    if timeout(SPARE_FOR, &mut served).await.is_err() {
                        end.send_replace(true);
                        let _ = timeout(SPARE_FOR, served).await;
                    }
                });
            }
        }
    }

    /// Returns when all `open` connections have ended.
    async fn finish(&self, mut open: JoinSet<()>) {
        let closing = async {
            let _ = timeout(LINGER, join_all(&mut open)).await;
            self.close.send_replace(true);
            join_all(&mut open).await;
        };
        if timeout(self.timeouts.grace, closing).await.is_err() {
            warn!(
                connections = open.len(),
                "closing connections whose requests are unfinished, because the node stops"
            );
            open.shutdown().await;
        }
    }
}

async fn join_all(tasks: &mut JoinSet<()>) {
    while tasks.join_next().await.is_some() {}
}

/// Frees the memory of each task that ends.
async fn free_ended(tasks: &mut JoinSet<()>) -> Infallible {
    join_all(tasks).await;
    pending().await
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
