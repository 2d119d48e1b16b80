//! TLS to a daemon that has `[http.tls]`.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};

use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The authorities that a client trusts, and the certificate that it shows.
#[derive(Clone, Debug)]
pub struct Tls(Arc<ClientConfig>);

/// A certificate or a key can't be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {what}: {reason}")]
pub struct TlsError {
    what: &'static str,
    reason: String,
}

impl Tls {
    /// Trusts the authorities in `ca`, or those of the system. `identity` is a client certificate with its chain, and
    /// its private key. All are the contents of PEM files.
    pub fn new(ca: Option<&[u8]>, identity: Option<(&[u8], &[u8])>) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        match ca {
            Some(pem) => {
                let what = "the authorities";
                certificates(pem, what)?.into_iter().try_for_each(|root| roots.add(root)).map_err(unusable(what))?;
            }
            None => drop(roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs)),
        }
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().map_err(unusable("TLS"))?;
        let builder = builder.with_root_certificates(roots);
        let Some((chain, key)) = identity else { return Ok(Self(Arc::new(builder.with_no_client_auth()))) };
        let chain = certificates(chain, "the client certificate")?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(unusable("the private key"))?;
        Ok(Self(Arc::new(builder.with_client_auth_cert(chain, key).map_err(unusable("the private key"))?)))
    }
}

fn certificates(pem: &[u8], what: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(unusable(what))?;
    if found.is_empty() { Err(unusable(what)("there is no PEM certificate")) } else { Ok(found) }
}

fn unusable<E: fmt::Display>(what: &'static str) -> impl Fn(E) -> TlsError {
    move |reason| TlsError { what, reason: reason.to_string() }
}

/// Opens TCP connections, and does the handshake on them.
#[derive(Clone, Debug)]
pub(crate) struct Connector(pub(crate) HttpConnector, pub(crate) Tls);

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let name = ServerName::try_from(uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned());
        let (connecting, tls) = (self.0.call(uri), TlsConnector::from(self.1.0.clone()));
        Box::pin(async move { Ok(TokioIo::new(Stream(tls.connect(name?, connecting.await?.into_inner()).await?))) })
    }
}

/// A connection with TLS. The pool takes only streams that implement [`Connection`].
#[derive(Debug)]
pub(crate) struct Stream(TlsStream<TcpStream>);

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
