//! The open connections to a daemon, over TCP, TLS or a Unix socket.

use bytes::Bytes;
use http::uri::Scheme;
use http::{Request, Uri};
use http_body_util::Full;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::TokioExecutor;

/// A pool of connections. Its clones share them.
#[derive(Clone, Debug)]
pub(crate) enum Pool {
    Tcp(Client<HttpConnector, Full<Bytes>>, HttpConnector),
    #[cfg(feature = "tls")]
    Tls(Client<crate::tls::Connector, Full<Bytes>>, crate::tls::Connector),
    #[cfg(unix)]
    Unix(Client<unix::Connector, Full<Bytes>>, unix::Connector),
}

impl Pool {
    /// Creates the pool for `http://host:port` or `unix:/path`. Also returns the text that precedes each request's
    /// path.
    pub(crate) fn new(url: &str) -> Option<(Self, &str)> {
        let builder = Client::builder(TokioExecutor::new());
        #[cfg(unix)]
        if let Some(path) = url.strip_prefix("unix:").filter(|path| !path.is_empty()) {
            let connector = unix::Connector(path.into());
            return Some((Self::Unix(builder.build(connector.clone()), connector), "http://localhost"));
        }
        #[cfg(feature = "tls")]
        if url.starts_with("https:") {
            return Self::with_tls(url, &crate::Tls::new(None, None).ok()?);
        }
        url.parse::<Uri>().ok().filter(|uri| uri.scheme() == Some(&Scheme::HTTP))?;
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        Some((Self::Tcp(builder.build(connector.clone()), connector), url.trim_end_matches('/')))
    }

    /// A pool for the same daemon that has no connections yet.
    pub(crate) fn emptied(&self) -> Self {
        let builder = Client::builder(TokioExecutor::new());
        match self {
            Self::Tcp(_, connector) => Self::Tcp(builder.build(connector.clone()), connector.clone()),
            #[cfg(feature = "tls")]
            Self::Tls(_, connector) => Self::Tls(builder.build(connector.clone()), connector.clone()),
            #[cfg(unix)]
            Self::Unix(_, connector) => Self::Unix(builder.build(connector.clone()), connector.clone()),
        }
    }

    /// Like [`Self::new`], for `https://host:port`.
    #[cfg(feature = "tls")]
    pub(crate) fn with_tls<'u>(url: &'u str, tls: &crate::Tls) -> Option<(Self, &'u str)> {
        url.parse::<Uri>().ok().filter(|uri| uri.scheme() == Some(&Scheme::HTTPS))?;
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        let connector = crate::tls::Connector(tcp, tls.clone());
        Some((
            Self::Tls(Client::builder(TokioExecutor::new()).build(connector.clone()), connector),
            url.trim_end_matches('/'),
        ))
    }

    pub(crate) fn send(&self, request: Request<Full<Bytes>>) -> ResponseFuture {
        match self {
            Self::Tcp(client, _) => client.request(request),
            #[cfg(feature = "tls")]
            Self::Tls(client, _) => client.request(request),
            #[cfg(unix)]
            Self::Unix(client, _) => client.request(request),
        }
    }
}

#[cfg(unix)]
mod unix {
    use std::io;
    use std::path::PathBuf;
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use http::Uri;
    use hyper_util::rt::TokioIo;
    use tokio::net::UnixStream;

    /// Connects to the socket at a path, whatever host a request names.
    #[derive(Clone, Debug)]
    pub(crate) struct Connector(pub(super) PathBuf);

    impl tower_service::Service<Uri> for Connector {
        type Response = TokioIo<UnixStream>;
        type Error = io::Error;
        type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Uri) -> Self::Future {
            let path = self.0.clone();
            Box::pin(async move { UnixStream::connect(path).await.map(TokioIo::new) })
        }
    }
}
