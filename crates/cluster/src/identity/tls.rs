//! Certificates, and the TLS configuration of both ends of a connection.
//!
//! With a secret, every node derives the same certification authority. Its Ed25519 key is an output of HKDF, with the
//! cluster's name in the context. The node then signs a certificate for itself at each start. In TLS 1.3, a server
//! shows its certificate before the client has proved anything, so the certificate doesn't contain the node's id. It
//! contains a keyed hash of the id, which only holders of the secret can compute.
//!
//! With certificate files, the certificate contains the id itself, as a DNS name or as the URI `spillgate:<id>`. It
//! also contains the DNS name `spillgate`, which every dialing node expects.

use std::sync::Arc;

use parking_lot::RwLock;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType};
use ring::hkdf;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::certificate::{TlsIdentity, Validity, Verifiers};
use super::names::{NameScheme, SERVER_NAME, hidden_name};
use super::secret::{ClusterSecret, SecretKey};
use super::{Credentials, crypto_provider};
use crate::error::ClusterError;
use crate::private_file::warn_if_public;

/// The name and version of the protocol between nodes. A node with another version is refused in the handshake.
pub(crate) fn alpn() -> String {
    format!("spillgate/{}", spillgate_core::internals::wire::VERSION)
}

/// The TLS configuration for handshakes, and what is needed to check a peer's name.
pub(crate) struct Tls {
    credentials: Credentials,
    node: String,
    pub(crate) names: NameScheme,
    /// The seed of stateless resets is secret, and the same in each run. So a restarted node can end its connections.
    pub(crate) reset_seed: [u8; 32],
    crypto: RwLock<QuicCrypto>,
}

/// The TLS configuration of both ends, made from the credentials as they were read at one time.
#[derive(Clone)]
pub(crate) struct QuicCrypto {
    pub(crate) server: Arc<QuicServerConfig>,
    pub(crate) client: Arc<QuicClientConfig>,
    chain: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    /// The validity is only set for certificate files, because certificates from a secret never expire.
    validity: Option<Validity>,
}

impl Tls {
    /// # Errors
    /// The files can't be used, or no peer would accept this node's certificate.
    pub(crate) fn new(credentials: &Credentials, cluster: &str, node: &str) -> Result<Self, ClusterError> {
        let (identity, names, reset_seed) = match credentials {
            Credentials::Secret(secret) => {
                let identity = from_secret(secret, cluster, node).map_err(tls_error)?;
                (identity, NameScheme::Hidden(secret.clone()), secret.signing().derive("stateless-reset", node))
            }
            Credentials::Files { ca, cert, key } => {
                warn_if_public(key, "this node's private key");
                let identity = TlsIdentity::from_files(ca, cert, key, node)?;
                let seed = reset_seed_of_key(identity.key.secret_der());
                (identity, NameScheme::Plain, seed)
            }
        };
        let crypto = RwLock::new(QuicCrypto::new(identity).map_err(tls_error)?);
        Ok(Self { credentials: credentials.clone(), node: node.to_owned(), names, reset_seed, crypto })
    }

    /// Returns the configuration for the next handshake.
    pub(crate) fn crypto(&self) -> QuicCrypto {
        self.crypto.read().clone()
    }

    /// Returns when peers accept this node's certificate, or `None` if it never expires.
    pub(crate) fn validity(&self) -> Option<Validity> {
        self.crypto.read().validity
    }

    /// Reads the certificate files again, and uses them if they have changed. Returns whether they have. A secret isn't
    /// read again, because the hash of keys also depends on it.
    ///
    /// # Errors
    /// As for [`Tls::new`]. The old certificate stays in use.
    pub(crate) fn renew(&self) -> Result<bool, ClusterError> {
        let Credentials::Files { ca, cert, key } = &self.credentials else { return Ok(false) };
        let identity = TlsIdentity::from_files(ca, cert, key, &self.node)?;
        let former = self.crypto();
        if (&identity.chain, &identity.roots.roots) == (&former.chain, &former.roots.roots) {
            return Ok(false);
        }
        warn_if_public(key, "this node's private key");
        *self.crypto.write() = QuicCrypto::new(identity).map_err(tls_error)?;
        Ok(true)
    }
}

/// Derives an authority from each accepted secret, and signs a certificate for this node with the first one.
fn from_secret(secret: &ClusterSecret, cluster: &str, node: &str) -> Result<TlsIdentity, rcgen::Error> {
    let mut roots = RootCertStore::empty();
    for key in secret.accepted() {
        let (params, key) = authority(key, cluster)?;
        let root = params.self_signed(&key)?;
        roots.add(root.der().clone()).map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
    }
    let (params, key) = authority(secret.signing(), cluster)?;
    let issuer = Issuer::new(params, key);
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
    let leaf = leaf_params(&hidden_name(secret.signing(), node))?.signed_by(&key, &issuer)?;
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    Ok(TlsIdentity { chain: vec![leaf.der().clone()], key: key.into(), roots: Arc::new(roots), validity: None })
}

/// Derives the certification authority from a secret and the cluster's name.
fn authority(key: &SecretKey, cluster: &str) -> Result<(CertificateParams, KeyPair), rcgen::Error> {
    // an Ed25519 private key in PKCS #8 version 1 (RFC 8410, section 7): this header, then the seed
    let mut pkcs8 = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20".to_vec();
    pkcs8.extend(key.derive("certification-authority", cluster));
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(pkcs8), &rcgen::PKCS_ED25519)?;
    let mut params = certificate_params();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    Ok((params, key))
}

fn leaf_params(name: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut params = certificate_params();
    params.subject_alt_names = vec![SanType::DnsName(SERVER_NAME.try_into()?), SanType::DnsName(name.try_into()?)];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// Returns what the certificates of the authority and of the nodes have in common. The subject is always the same, and
/// the validity period is so long that a wrong clock does no harm.
fn certificate_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(1975, 1, 1);
    params.not_after = rcgen::date_time_ymd(4096, 1, 1);
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, SERVER_NAME);
    params
}

impl QuicCrypto {
    fn new(identity: TlsIdentity) -> Result<Self, String> {
        let (server, client) = configs(&identity)?;
        let server = QuicServerConfig::try_from(server).map_err(|error| error.to_string())?;
        let client = QuicClientConfig::try_from(client).map_err(|error| error.to_string())?;

        let TlsIdentity { chain, roots, validity, .. } = identity;
        Ok(Self { server: Arc::new(server), client: Arc::new(client), chain, roots, validity })
    }
}

/// The configurations of the end that accepts a connection, and of the end that dials.
fn configs(TlsIdentity { chain, key, roots, .. }: &TlsIdentity) -> Result<(ServerConfig, ClientConfig), String> {
    let verifiers = Verifiers::new(roots).map_err(|error| error.to_string())?;

    let mut server = ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| error.to_string())?
        .with_client_cert_verifier(verifiers.of_clients)
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(|error| error.to_string())?;
    server.alpn_protocols = vec![alpn().into_bytes()];
    // Each connection has a full handshake, because a resumed session would outlive a retired secret.
    server.send_tls13_tickets = 0;

    // A server of rustls chooses P-384 whenever it is offered, whatever the order. That costs milliseconds in ring, and
    // 50 nodes that start together make over a thousand handshakes.
    let only_x25519 = CryptoProvider { kx_groups: vec![kx_group::X25519], ..crypto_provider() };
    let mut client = ClientConfig::builder_with_provider(Arc::new(only_x25519))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| error.to_string())?
        .with_webpki_verifier(verifiers.of_servers)
        .with_client_auth_cert(chain.clone(), key.clone_key())
        .map_err(|error| error.to_string())?;
    client.alpn_protocols = vec![alpn().into_bytes()];
    client.resumption = rustls::client::Resumption::disabled();
    client.enable_sni = false;

    Ok((server, client))
}

fn reset_seed_of_key(key: &[u8]) -> [u8; 32] {
    let prk = hkdf::Salt::new(hkdf::HKDF_SHA256, b"spillgate stateless-reset").extract(key);
    let mut seed = [0; 32];
    prk.expand(&[], hkdf::HKDF_SHA256)
        .and_then(|okm| okm.fill(&mut seed))
        .expect("32 bytes are the output length of HKDF-SHA256");
    seed
}

fn tls_error(reason: impl ToString) -> ClusterError {
    ClusterError::Tls { reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConnection, HandshakeKind, NamedGroup, ServerConnection};

    use super::*;

    fn secret(text: &str) -> ClusterSecret {
        ClusterSecret::from_text(text, "test").unwrap()
    }

    #[test]
    fn a_handshake_between_nodes_uses_x25519_without_a_retry() {
        let (server, client) = configs(&from_secret(&secret("0123456789abcdef"), "prod", "a").unwrap()).unwrap();
        let mut server = ServerConnection::new(Arc::new(server)).unwrap();
        let mut client = ClientConnection::new(Arc::new(client), SERVER_NAME.try_into().unwrap()).unwrap();

        let mut hello = Vec::new();
        client.write_tls(&mut hello).unwrap();
        server.read_tls(&mut &hello[..]).unwrap();
        server.process_new_packets().unwrap();

        assert_eq!(server.handshake_kind(), Some(HandshakeKind::Full));
        assert_eq!(server.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519);
    }

    #[test]
    fn the_authority_follows_from_secret_and_cluster_name() {
        let public = |text, cluster| {
            let (_, key) = authority(secret(text).signing(), cluster).unwrap();
            key.public_key_raw().to_vec()
        };
        let one = public("0123456789abcdef", "prod");
        assert_eq!(one, public("0123456789abcdef", "prod"));
        assert_ne!(one, public("0123456789abcdef", "test"));
        assert_ne!(one, public("fedcba9876543210", "prod"));
    }

    #[test]
    fn a_leaf_names_its_node_to_holders_of_the_secret_only() {
        let (old, new) = ("old-old-old-old-old", "new-new-new-new-new");
        let leaf = from_secret(&secret(old), "prod", "node-with.dots_1").unwrap().chain.remove(0);
        let names = NameScheme::Hidden(secret(&format!("{new}\n{old}")));
        assert!(names.covers(&leaf, "node-with.dots_1"));
        assert!(!names.covers(&leaf, "node-with.dots_2"));
        assert!(!NameScheme::Hidden(secret(new)).covers(&leaf, "node-with.dots_1"));
        let shown = leaf.as_ref().windows(4).any(|bytes| bytes == b"dots" || bytes == b"prod");
        assert!(!shown, "the leaf tells the node's id or the cluster's name");
    }

    #[test]
    fn a_plain_leaf_names_its_node_by_dns_or_uri_and_no_other() {
        let (params, ca_key) = authority(secret("0123456789abcdef").signing(), "files").unwrap();
        let issuer = Issuer::new(params, ca_key);
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let mut params = leaf_params("by-dns").unwrap();
        params.subject_alt_names.push(SanType::URI("spillgate:by_uri".try_into().unwrap()));
        let leaf = params.signed_by(&key, &issuer).unwrap();
        for (node, covered) in [("by-dns", true), ("by_uri", true), ("by", false), ("spillgate:by_uri", false)] {
            assert_eq!(NameScheme::Plain.covers(leaf.der(), node), covered, "{node}");
        }
        assert!(!NameScheme::Plain.covers(&CertificateDer::from(vec![0x30, 0x80, 1, 2]), "by-dns"));
    }
}
