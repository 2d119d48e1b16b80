//! TLS on the TCP ports of the API.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use spillgate_cluster::private_file::warn_if_public;
use spillgate_cluster::{Validity, crypto_provider};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::debug;

use super::listen::{Protocol, Remote};
use super::timeouts::{FIRST_REQUEST_WITHIN, Timeouts};
use crate::shutdown::wait_for_shutdown;

/// The first byte of a connection with TLS: the type of a handshake record (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;
/// How long input is discarded after a rejection. Closing at once would reset the connection before the client reads
/// it.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

const HTTP_REJECTION: &str = "HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\nconnection: close\r\n\r\n\
    {\"type\":\"urn:spillgate:problem:malformed\",\"title\":\"Malformed request\",\"status\":400,\
    \"detail\":\"this port needs TLS; use https://\"}";
const REDIS_REJECTION: &str = "-ERR this port needs TLS; use rediss://, or redis-cli --tls\r\n";

/// The PEM files of TLS.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The node's certificate, then the intermediate certificates.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The authorities that sign the certificates of clients.
    pub client_ca: Option<PathBuf>,
}

/// A file of TLS can't be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {path:?} of [http.tls]: {reason}")]
pub struct TlsError {
    path: PathBuf,
    reason: String,
}

/// The certificate and the authorities in force. New ones apply to new connections.
#[derive(Debug)]
pub struct Tls {
    files: TlsFiles,
    loaded: RwLock<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    chain: Vec<CertificateDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
    for_http: Arc<ServerConfig>,
    for_redis: Arc<ServerConfig>,
}

impl Tls {
    pub(super) fn read(files: TlsFiles) -> Result<Self, TlsError> {
        warn_if_public(&files.key, "the private key of [http.tls]");
        Ok(Self { loaded: RwLock::new(Loaded::read(&files)?), files })
    }

    /// Reads the files again. Returns whether a certificate has changed.
    pub(super) fn read_again(&self) -> Result<bool, TlsError> {
        let new = Loaded::read(&self.files)?;
        let mut loaded = self.loaded.write();
        let has_changed = loaded.chain != new.chain || loaded.authorities != new.authorities;
        // only then, because clients can't resume their sessions with another configuration
        if has_changed {
            *loaded = new;
        }
        Ok(has_changed)
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        [&self.files.cert, &self.files.key].into_iter().chain(&self.files.client_ca).map(PathBuf::as_path)
    }

    /// The period in which clients accept the certificate.
    #[must_use]
    pub fn validity(&self) -> Option<Validity> {
        Validity::of_chain(&self.loaded.read().chain)
    }

    /// Serves HTTP inside TLS.
    pub fn around_http<P>(self: &Arc<Self>, inner: P) -> WithTls<P> {
        WithTls { tls: self.clone(), is_http: true, inner }
    }

    /// Serves the Redis protocol inside TLS.
    pub fn around_redis<P>(self: &Arc<Self>, inner: P) -> WithTls<P> {
        WithTls { tls: self.clone(), is_http: false, inner }
    }
}

impl Loaded {
    fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        let TlsFiles { cert, key, client_ca } = files;
        let chain = certificates(cert)?;
        let private = PrivateKeyDer::from_pem_file(key)
            .map_err(|error| unusable(key, format!("it needs a PEM private key without a password: {error}")))?;
        let authorities = client_ca.as_deref().map(certificates).transpose()?.unwrap_or_default();

        let provider = Arc::new(crypto_provider());
        let verifier = match client_ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(path) => {
                let mut roots = RootCertStore::empty();
                authorities
                    .iter()
                    .try_for_each(|root| roots.add(root.clone()))
                    .map_err(|error| unusable(path, error))?;
                // callers with a token, and health checks, have no certificate
                let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
                builder.allow_unauthenticated().build().map_err(|error| unusable(path, error))?
            }
        };

        let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| unusable(cert, error))?.with_client_cert_verifier(verifier);
        let for_redis = builder
            .with_single_cert(chain.clone(), private)
            .map_err(|error| unusable(key, format!("it is no key for the certificate in {cert:?}: {error}")))?;

        let mut for_http = for_redis.clone();
        for_http.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        Ok(Self { chain, authorities, for_http: Arc::new(for_http), for_redis: Arc::new(for_redis) })
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    let found = found.map_err(|error| unusable(path, error))?;
    if found.is_empty() { Err(unusable(path, "it holds no PEM certificate")) } else { Ok(found) }
}

fn unusable(path: &Path, reason: impl Display) -> TlsError {
    TlsError { path: path.to_owned(), reason: reason.to_string() }
}

/// A protocol inside TLS.
#[derive(Clone, Debug)]
pub struct WithTls<P> {
    tls: Arc<Tls>,
    is_http: bool,
    inner: P,
}

impl<P> WithTls<P> {
    /// Does the handshake. A client without TLS is told so in its own protocol.
    async fn accept<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<BufReader<S>>> {
        // larger reads bypass the buffer
        let mut stream = BufReader::with_capacity(1, stream);
        if stream.fill_buf().await?.first().is_some_and(|first| *first != HANDSHAKE) {
            stream.write_all(if self.is_http { HTTP_REJECTION } else { REDIS_REJECTION }.as_bytes()).await?;
            stream.shutdown().await?;
            let _ = timeout(DISCARD_TIMEOUT, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
            return Err(io::Error::other("the client does not speak TLS"));
        }
        let config = {
            let loaded = self.tls.loaded.read();
            if self.is_http { loaded.for_http.clone() } else { loaded.for_redis.clone() }
        };
        TlsAcceptor::from(config).accept(stream).await
    }
}

impl<P: Protocol> Protocol for WithTls<P> {
    const HAS_PROBES: bool = P::HAS_PROBES;

    async fn serve<S>(self, stream: S, remote: Remote, mut shutdown: watch::Receiver<bool>, timeouts: Timeouts)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let began = Instant::now();
        let is_too_late = async {
            wait_for_shutdown(&mut shutdown).await;
            sleep_until(began + FIRST_REQUEST_WITHIN).await;
        };

        // the handshake and the stream are boxed, because a task is as large as everything that it may hold at once
        let accepted = tokio::select! {
            () = is_too_late => return,
            accepted = timeout(timeouts.head, Box::pin(self.accept(stream))) => {
                accepted.unwrap_or_else(|late| Err(late.into())).map(Box::new)
            }
        };
        match accepted {
            Ok(stream) => {
                // the handshake fails if a client has a certificate that the authorities did not sign
                let is_certified = stream.get_ref().1.peer_certificates().is_some();
                self.inner.serve(stream, Remote { is_certified, ..remote }, shutdown, timeouts).await;
            }
            Err(error) => debug!(address = %remote, "a TLS handshake failed: {error}"),
        }
    }
}
