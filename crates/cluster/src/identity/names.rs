//! Checks by the names in a certificate whether it belongs to a node.

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

use super::secret::{ClusterSecret, SecretKey};

/// Every node's certificate contains this name, so a node can dial an address without knowing which node is there.
pub(crate) const SERVER_NAME: &str = "spillgate";
pub(crate) const URI_PREFIX: &str = "spillgate:";

/// How a certificate contains the id of its node.
pub(crate) enum NameScheme {
    /// The certificate has a keyed hash of the id, made with any accepted secret.
    Hidden(ClusterSecret),
    /// The certificate has the id as plain text.
    Plain,
}

impl NameScheme {
    /// Returns whether the certificate belongs to the node. The caller must have verified the certificate's chain.
    pub(crate) fn covers(&self, leaf: &CertificateDer<'_>, node: &str) -> bool {
        match self {
            Self::Hidden(secret) => secret.accepted().any(|key| names_dns(leaf, &hidden_name(key, node))),
            Self::Plain => names_dns(leaf, node) || names_uri(leaf, &format!("{URI_PREFIX}{node}")),
        }
    }
}

/// Returns the DNS name that stands for the node's id in its certificate. It reveals nothing without the secret.
pub(crate) fn hidden_name(key: &SecretKey, node: &str) -> String {
    format!("{}.{SERVER_NAME}", hex::encode(&key.derive("node-name", node)[..16]))
}

pub(crate) fn names_dns(leaf: &CertificateDer<'_>, name: &str) -> bool {
    any_name(leaf, |found| matches!(found, GeneralName::DNSName(dns) if *dns == name))
}

fn names_uri(leaf: &CertificateDer<'_>, name: &str) -> bool {
    any_name(leaf, |found| matches!(found, GeneralName::URI(uri) if *uri == name))
}

fn any_name(leaf: &CertificateDer<'_>, is: impl Fn(&GeneralName<'_>) -> bool) -> bool {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(leaf) else { return false };
    matches!(certificate.subject_alternative_name(), Ok(Some(names)) if names.value.general_names.iter().any(is))
}
