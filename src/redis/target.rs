//! Where Redis is, and the files with which a node proves who it is.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use redis::{Client, ClientTlsConfig, ConnectionInfo, RedisResult, TlsCertificates};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::config::{ClientCertificate, RedisSection};
use crate::private_file::warn_if_public;

/// The addresses of Redis, with their credentials.
#[derive(Clone)]
pub(super) struct Target {
    /// At least one. With Sentinels, these are their addresses.
    pub(super) nodes: Vec<ConnectionInfo>,
    pub(super) tls: Option<TlsCertificates>,
    /// How long a caller waits for Redis.
    pub(super) timeout: Duration,
}

impl Target {
    /// Reads the files that `section` names.
    ///
    /// # Errors
    /// A file can't be read, or has the wrong contents. The error names the file.
    pub(super) fn read(section: &RedisSection) -> anyhow::Result<Self> {
        let password = section.password_file.as_deref().map(read_text).transpose()?;
        let with_password = |node: ConnectionInfo| {
            // a user with the documented permissions may not name the library
            let mut settings = node.redis_settings().clone().set_skip_set_lib_name();
            if let Some(password) = &password {
                settings = settings.set_password(password.trim());
            }
            node.set_redis_settings(settings)
        };
        let root_cert = section.ca_file.as_deref().map(read_text).transpose()?.map(String::into_bytes);
        let client_tls = section.client_certificate.as_ref().map(read_client_certificate).transpose()?;
        let tls = (root_cert.is_some() || client_tls.is_some()).then_some(TlsCertificates { client_tls, root_cert });
        let nodes = section.url.nodes().into_iter().map(with_password).collect();
        Ok(Self { nodes, tls, timeout: section.timeout.into() })
    }

    pub(super) fn client(&self, node: &ConnectionInfo) -> RedisResult<Client> {
        match &self.tls {
            Some(tls) => Client::build_with_tls(node.clone(), tls.clone()),
            None => Client::open(node.clone()),
        }
    }
}

/// Warns of each secret of `section` that every user of the machine can read.
pub(super) fn warn_of_public_secrets(section: &RedisSection) {
    if let Some(path) = &section.password_file {
        warn_if_public(path, "the password of Redis");
    }
    if let Some(files) = &section.client_certificate {
        warn_if_public(&files.key_file, "the private key of the client certificate for Redis");
    }
}

/// Reads a file in any usual encoding. The certificates of `ca_file` may have comments in an unknown one.
fn read_text(path: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    if let Ok(text) = spillgate_toml::decode(&bytes) {
        return Ok(text.into());
    }
    let text = String::from_utf8_lossy(&bytes).into_owned();
    ensure!(text.contains("-----BEGIN "), "{} is not text", path.display());
    Ok(text)
}

fn read_client_certificate(files: &ClientCertificate) -> anyhow::Result<ClientTlsConfig> {
    let (client_cert, client_key) =
        (read_text(&files.cert_file)?.into_bytes(), read_text(&files.key_file)?.into_bytes());
    let (cert_file, key_file) = (files.cert_file.display(), files.key_file.display());
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&client_cert)
        .collect::<Result<_, _>>()
        .with_context(|| format!("{cert_file} is no PEM file"))?;
    ensure!(!chain.is_empty(), "{cert_file} holds no PEM certificate");
    let key = PrivateKeyDer::from_pem_slice(&client_key)
        .with_context(|| format!("{key_file} holds no PEM private key without a password"))?;
    CertifiedKey::from_der(chain, key, &default_provider()).map_err(|error| match error {
        rustls::Error::InvalidCertificate(_) => anyhow::anyhow!(
            "{cert_file} is no valid X.509 certificate of version 3; with openssl, give it an extension such as \
             extendedKeyUsage=clientAuth: {error}"
        ),
        _ => anyhow::anyhow!("{key_file} holds no key for the certificate in {cert_file}: {error}"),
    })?;
    Ok(ClientTlsConfig { client_cert, client_key })
}
