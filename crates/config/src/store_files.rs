//! Reads the passwords and certificates for a central store.

use std::path::Path;

use anyhow::{Context as _, ensure};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use spillgate_cluster::crypto_provider;

use super::redis::ClientCertificate;

/// A client certificate and its key, as PEM and parsed.
pub struct Identity {
    /// The certificate chain, as PEM.
    pub client_cert: Vec<u8>,
    /// The private key, as PEM.
    pub client_key: Vec<u8>,
    /// Both, as rustls takes them.
    pub parsed: CertifiedKey,
}

/// Reads a file in any usual encoding. The certificates of `ca_file` may have comments in an unknown one.
pub fn read_text(path: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    if let Ok(text) = spillgate_toml::decode(&bytes) {
        return Ok(text.into());
    }
    let text = String::from_utf8_lossy(&bytes).into_owned();
    ensure!(text.contains("-----BEGIN "), "{} is not text", path.display());
    Ok(text)
}

/// Reads a client certificate and its key, and checks that they belong together.
pub fn read_client_certificate(files: &ClientCertificate) -> anyhow::Result<Identity> {
    let client_cert = read_text(&files.cert_file)?.into_bytes();
    let client_key = read_text(&files.key_file)?.into_bytes();
    let cert_file = files.cert_file.display();
    let key_file = files.key_file.display();

    let chain: Vec<_> = CertificateDer::pem_slice_iter(&client_cert)
        .collect::<Result<_, _>>()
        .with_context(|| format!("{cert_file} is no PEM file"))?;
    ensure!(!chain.is_empty(), "{cert_file} holds no PEM certificate");
    let key = PrivateKeyDer::from_pem_slice(&client_key)
        .with_context(|| format!("{key_file} holds no PEM private key without a password"))?;

    let parsed = CertifiedKey::from_der(chain, key, &crypto_provider()).map_err(|error| match error {
        rustls::Error::InvalidCertificate(_) => anyhow::anyhow!(
            "{cert_file} is no valid X.509 certificate of version 3; with openssl, give it an extension such as \
             extendedKeyUsage=clientAuth: {error}"
        ),
        _ => anyhow::anyhow!("{key_file} holds no key for the certificate in {cert_file}: {error}"),
    })?;
    Ok(Identity { client_cert, client_key, parsed })
}
