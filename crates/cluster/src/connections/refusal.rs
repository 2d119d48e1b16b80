//! The reasons why two nodes don't connect.

use std::net::SocketAddr;
use std::time::Duration;

use quinn::ConnectionError;

use super::close_code;
use crate::identity::tls::alpn;

/// The time limit from the first packet to the peer's hello.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The TLS alert for two ends without a common protocol (RFC 7301, section 3.2).
const NO_APPLICATION_PROTOCOL: u64 = 120;

/// Why a connection wasn't established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{0}")]
    Dial(#[from] quinn::ConnectError),
    #[error("{0}")]
    Connection(ConnectionError),
    #[error("it has no version of the protocol in common with this node ({})", alpn())]
    Version,
    /// The peer has this version of the protocol, but its first message has shown that it is too old.
    #[error("{0}")]
    Outdated(String),
    /// One end rejects the other's certificate.
    #[error("{0}")]
    Certificate(String),
    #[error("no hello: {0}")]
    Stream(String),
    #[error("{0}")]
    Hello(String),
    #[error("this node itself")]
    Myself,
    #[error("this node itself, behind a virtual address")]
    Virtual,
    #[error(
        "this node listens on {local}, and can't send from there to {target}: leave out `listen` in [cluster], or change it"
    )]
    Listen { local: SocketAddr, target: SocketAddr },
    #[error("it uses this node's id")]
    DuplicateId,
    #[error("too many connections")]
    Full,
    #[error("no answer in {HANDSHAKE_TIMEOUT:?}")]
    Late,
}

/// Why the last dial to an address led to no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DialFailure {
    /// The address belongs to this node.
    Myself,
    /// The address is none of this node's, but leads to it. It may lead to other nodes too.
    Virtual,
    /// No node responds.
    Silent(String),
    /// A node responds, but one of the two nodes doesn't accept the other as a member of its cluster.
    Refused(String),
}

impl From<&Refusal> for DialFailure {
    fn from(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::Myself => Self::Myself,
            Refusal::Virtual => Self::Virtual,
            _ if refusal.is_of_a_stranger() => Self::Refused(refusal.to_string()),
            _ => Self::Silent(refusal.to_string()),
        }
    }
}

impl From<ConnectionError> for Refusal {
    fn from(error: ConnectionError) -> Self {
        match error {
            // the accepting end of this node noticed first that the node has dialed itself
            ConnectionError::ApplicationClosed(close) if close.error_code == close_code::SELF => Self::Myself,
            error if tls_alert(&error) == Some(NO_APPLICATION_PROTOCOL) => Self::Version,
            error => match about_certificate(&error) {
                Some(reason) => Self::Certificate(reason),
                None => Self::Connection(error),
            },
        }
    }
}

/// Returns which end rejected a certificate, and why. Returns `None` if the connection ended for another reason.
fn about_certificate(error: &ConnectionError) -> Option<String> {
    let reason = refusal_of_certificate(tls_alert(error)?)?;
    Some(match error {
        // this node's TLS library words the reason, with times and names
        ConnectionError::TransportError(own) => format!("this node does not accept its certificate: {}", own.reason),
        _ => format!("it does not accept this node's certificate: {reason}"),
    })
}

/// Returns what a TLS alert says about a certificate (RFC 8446, section 6.2), or `None` if it concerns something else.
const fn refusal_of_certificate(alert: u64) -> Option<&'static str> {
    Some(match alert {
        42 => "it is damaged, or lacks a name",
        43 => "it is not for a client, or not for a server",
        44 => "it is revoked",
        45 => "it has expired, or is not valid yet",
        46 => "it gives no reason",
        48 => "it knows no authority that signed it",
        51 => "no authority that it knows made the signature",
        116 => "it received none",
        _ => return None,
    })
}

impl Refusal {
    /// Returns what to check if the reason doesn't say it. `own_certificates` is true if the cluster uses certificate
    /// files, not a secret.
    pub(crate) const fn advice(&self, own_certificates: bool) -> &'static str {
        match self {
            Self::Certificate(_) if own_certificates => "one node's certificate is at fault, see the reason",
            _ if own_certificates => "do both nodes have the same cluster name and version?",
            _ => "do both nodes have the same secret, cluster name and version?",
        }
    }

    /// Returns whether the other node is the cause, not the network between the nodes.
    pub(crate) fn is_of_a_stranger(&self) -> bool {
        match self {
            Self::Connection(error) => tls_alert(error).is_some(),
            Self::Version
            | Self::Outdated(_)
            | Self::Certificate(_)
            | Self::Hello(_)
            | Self::DuplicateId
            | Self::Full => true,
            Self::Dial(_) | Self::Stream(_) | Self::Myself | Self::Virtual | Self::Listen { .. } | Self::Late => false,
        }
    }
}

/// Returns the TLS alert that ended a connection. QUIC reports alerts as the transport errors 0x100 to 0x1ff (RFC 9001,
/// section 4.8).
fn tls_alert(error: &ConnectionError) -> Option<u64> {
    let code = match error {
        ConnectionError::TransportError(error) => u64::from(error.code),
        ConnectionError::ConnectionClosed(close) => u64::from(close.error_code),
        _ => return None,
    };
    (0x100..0x200).contains(&code).then(|| code - 0x100)
}
