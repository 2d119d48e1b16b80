//! Keeps the listening sockets in systemd's file descriptor store during a restart, so that connections wait for the next
//! process. Does nothing without systemd.
//!
//! The sockets are there only between an orderly stop and the next start. So the port of a node that is killed, or that
//! can't start, refuses connections at once.

use std::net::SocketAddr;
use std::os::fd::{AsFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use rustix::time::{ClockId, clock_gettime};
use sd_notify::NotifyState;
use socket2::Socket;

/// The name of the sockets in the store, up to the time of the stop in milliseconds of [`uptime`].
const NAME_PREFIX: &str = "listeners-since-";

/// Gives `sockets` to systemd. Returns whether it may have kept them: it does not tell whether the unit has a store.
pub(super) fn store(sockets: &[OwnedFd]) -> bool {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return false;
    }

    let name = format!("{NAME_PREFIX}{}", uptime().as_millis());
    let sockets: Vec<_> = sockets.iter().map(OwnedFd::as_fd).collect();
    sd_notify::notify_with_fds(&[NotifyState::FdStore, NotifyState::FdName(&name)], &sockets)
        .inspect_err(
            |error| tracing::warn!(%error, "cannot give systemd the sockets, so a restart refuses connections"),
        )
        .is_ok()
}

/// Tells systemd to close its copies of the sockets that it has passed to this process. Must precede all that can fail.
pub fn empty_socket_store() {
    let mut names: Vec<_> = passed().map(|(_, name)| name).collect();
    names.dedup();
    for name in names {
        // there is no log yet, and the node's later messages to systemd report the same error
        let _ = sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(&name)]);
    }
}

/// The descriptors that come from [`store`], with their names.
fn passed() -> impl Iterator<Item = (RawFd, String)> {
    sd_notify::listen_fds_with_names().into_iter().flatten().filter(|(_, name)| name.starts_with(NAME_PREFIX))
}

/// A time that all processes of the machine share, and that no change of the date moves.
fn uptime() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

/// The listening sockets of the node's last process.
#[derive(Debug)]
pub struct StoredSockets {
    sockets: Vec<Socket>,
    /// The [`uptime`] at which that process stopped accepting.
    since: Option<Duration>,
}

impl StoredSockets {
    /// Takes the sockets that systemd has passed to this process.
    ///
    /// # Safety
    /// A process must call this only once, and before it opens any file.
    #[must_use]
    pub unsafe fn take() -> Self {
        let mut stored = Self { sockets: Vec::new(), since: None };
        for (descriptor, name) in passed() {
            // SAFETY: `sd_notify` has checked that the descriptor is open, and nothing else owns it yet
            stored.sockets.push(unsafe { Socket::from_raw_fd(descriptor) });
            stored.since = name[NAME_PREFIX.len()..].parse().ok().map(Duration::from_millis);
        }
        stored
    }

    /// For how long no process has accepted their connections.
    pub(super) fn waited(&self) -> Duration {
        self.since.map_or(Duration::ZERO, |since| uptime().saturating_sub(since))
    }

    /// Takes the socket that listens at `address`.
    pub(super) fn take_tcp(&mut self, address: SocketAddr) -> Option<io::Result<tokio::net::TcpListener>> {
        let socket = self.take_if(|own| own.as_socket() == Some(address))?;
        Some(socket.set_nonblocking(true).and_then(|()| tokio::net::TcpListener::from_std(socket.into())))
    }

    /// Takes the socket that listens at `path`, unless its file is gone.
    pub(super) fn take_unix(&mut self, path: &Path) -> Option<io::Result<tokio::net::UnixListener>> {
        let socket = self.take_if(|own| own.as_pathname() == Some(path) && is_socket(path))?;
        Some(socket.set_nonblocking(true).and_then(|()| tokio::net::UnixListener::from_std(socket.into())))
    }

    fn take_if(&mut self, is_wanted: impl Fn(&socket2::SockAddr) -> bool) -> Option<Socket> {
        let index = self.sockets.iter().position(|socket| socket.local_addr().is_ok_and(|own| is_wanted(&own)))?;
        Some(self.sockets.swap_remove(index))
    }

    /// Closes the sockets that the configuration no longer names. Returns whether there were any.
    pub(super) fn close_rest(self) -> bool {
        !self.sockets.is_empty()
    }
}

fn is_socket(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket())
}
