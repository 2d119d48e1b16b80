//! TLS to Memcached. Each connection reads the files again, so renewing them needs no restart.

use std::io;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore};
use spillgate_cluster::crypto_provider;
use spillgate_cluster::private_file::warn_if_public;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use spillgate_config::MemcachedTls;
use spillgate_config::store_files::{read_client_certificate, read_text};

/// Fails if a file can't be used, and warns of a key that others can read.
pub(super) fn check(files: &MemcachedTls) -> anyhow::Result<()> {
    if let Some(certificate) = &files.client_certificate {
        warn_if_public(&certificate.key_file, "the private key of the client certificate for Memcached");
    }
    config(files).map(drop)
}

fn config(files: &MemcachedTls) -> anyhow::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    if let Some(path) = &files.ca_file {
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(read_text(path)?.as_bytes()).flatten());
        ensure!(!roots.is_empty(), "{} holds no PEM certificate", path.display());
    } else {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
    let builder = builder.with_safe_default_protocol_versions().context("TLS")?.with_root_certificates(roots);
    Ok(match files.client_certificate.as_ref().map(read_client_certificate).transpose()? {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.parsed))),
        None => builder.with_no_client_auth(),
    })
}

pub(super) async fn connect(
    files: &MemcachedTls,
    address: &str,
    stream: TcpStream,
) -> io::Result<TlsStream<TcpStream>> {
    let files = files.clone();
    let config = tokio::task::spawn_blocking(move || config(&files)).await?;
    let config = config.map_err(|error| io::Error::other(format!("{error:#}")))?;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    connected.map_err(|error| io::Error::other(format!("TLS: {error}")))
}
