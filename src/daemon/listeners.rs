//! Binds and serves the sockets on which clients connect.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use rustix::io::Errno;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::control::DaemonControl;
use super::could_not_start::CouldNotStart;
use crate::api::{self, Api, Http, Resp};
use crate::config::Config;

/// The sockets on which clients connect. [`Listeners::serve`] moves each into a task.
pub(super) struct Listeners {
    tcp: Option<TcpListener>,
    unix: Option<UnixListener>,
    resp: Option<TcpListener>,
    /// The file of the Unix socket.
    path: Option<PathBuf>,
    tasks: JoinSet<()>,
    close: watch::Sender<bool>,
}

impl Listeners {
    pub(super) async fn bind(config: &Config) -> anyhow::Result<Self> {
        let tcp = match config.http.listen {
            Some(address) => Some(bind_tcp(address, "HTTP", "--http or [http] listen").await?),
            None => None,
        };
        let resp = match &config.resp {
            Some(section) => Some(bind_tcp(section.listen, "Redis clients", "--resp or [resp] listen").await?),
            None => None,
        };
        let unix = match &config.http.unix {
            Some(path) => Some(bind_unix(path).await?),
            None => None,
        };
        Ok(Self {
            tcp,
            unix,
            resp,
            path: config.http.unix.clone(),
            tasks: JoinSet::new(),
            close: watch::Sender::new(false),
        })
    }

    pub(super) fn http_addr(&self) -> Option<SocketAddr> {
        self.tcp.as_ref()?.local_addr().ok()
    }

    pub(super) fn resp_addr(&self) -> Option<SocketAddr> {
        self.resp.as_ref()?.local_addr().ok()
    }

    /// Moves each socket into a task that serves it until [`Self::close`].
    pub(super) fn serve(&mut self, api: Arc<Api>, control: &DaemonControl) {
        let tasks = &mut self.tasks;
        let stopped = self.close.subscribe();
        let access = api.access.clone();
        let http = Http::new(api.clone());
        if let Some(listener) = self.tcp.take() {
            match access.tls() {
                Some(tls) => tasks.spawn(api::serve_tcp(listener, tls.around_http(http.clone()), stopped.clone())),
                None => tasks.spawn(api::serve_tcp(listener, http.clone(), stopped.clone())),
            };
        }
        if let Some(listener) = self.unix.take() {
            tasks.spawn(api::serve_unix(listener, http, stopped.clone()));
        }
        if let Some(listener) = self.resp.take() {
            let resp = Resp::new(api, control.resp.clone());
            match access.tls() {
                Some(tls) => tasks.spawn(api::serve_tcp(listener, tls.around_redis(resp), stopped.clone())),
                None => tasks.spawn(api::serve_tcp(listener, resp, stopped.clone())),
            };
        }
    }

    /// Closes the sockets, and returns when their connections have ended.
    pub(super) async fn close(&mut self) {
        if let Some(path) = &self.path
            && let Err(error) = std::fs::remove_file(path)
        {
            tracing::debug!(?path, %error, "can't remove the socket's file");
        }

        self.close.send_replace(true);
        while self.tasks.join_next().await.is_some() {}
    }
}

async fn bind_tcp(address: SocketAddr, whom: &str, setting: &str) -> anyhow::Result<TcpListener> {
    let taken = || format!("cannot listen on {address} for {whom}; choose another address with {setting}");
    let mut bound = api::bind_tcp(address).await;
    // `[::]` means all addresses, also on a system without IPv6
    let lacks_family = |error: &std::io::Error| Errno::from_io_error(error) == Some(Errno::AFNOSUPPORT);
    if address.ip().is_unspecified() && bound.as_ref().is_err_and(lacks_family) {
        bound = api::bind_tcp((Ipv4Addr::UNSPECIFIED, address.port()).into()).await;
    }
    bound.with_context(taken).context(CouldNotStart)
}

async fn bind_unix(path: &Path) -> anyhow::Result<UnixListener> {
    let taken = || format!("cannot listen on the Unix socket {}", path.display());
    api::bind_unix(path).await.with_context(taken).context(CouldNotStart)
}
