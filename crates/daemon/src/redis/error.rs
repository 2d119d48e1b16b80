//! Errors of Redis, with texts that say what to do.

use std::time::Duration;

use redis::{ErrorKind, ServerErrorKind};

/// The alerts with which a server rejects a client's certificate, or its absence.
const CLIENT_CERTIFICATE_ALERTS: [&str; 5] =
    ["CertificateRequired", "UnknownCA", "DecryptError", "CertificateExpired", "BadCertificate"];

/// Why Redis could not decide. The node then decides by itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RedisError {
    /// Redis did not reply in time.
    #[error("no reply within {0:?}; is it paused, overloaded, or farther away than [redis] timeout allows?")]
    Timeout(Duration),
    /// There is no connection to Redis.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// The server's certificate is that of an authority, as most self-signed ones are.
    #[error(
        "shows a self-signed certificate that is marked as an authority (CA:TRUE); make it again with \
         `-addext basicConstraints=CA:FALSE`, or let an authority sign it, and name that certificate in [redis] ca_file"
    )]
    SelfSigned,
    /// No known authority has signed the server's certificate.
    #[error("shows a certificate of an unknown authority: {0}; name that authority's certificate in [redis] ca_file")]
    UnknownAuthority(String),
    /// The server wants a client certificate, or another one.
    #[error("asks for a client certificate that its authority has signed: {0}; see [redis] cert_file and key_file")]
    ClientCertificate(String),
    /// Redis rejected the password, the user or a command.
    #[error("does not let this node in: {0}; see [redis] url and password_file")]
    NotLetIn(String),
    /// Redis has no memory for another key.
    #[error("is out of memory: {0}; raise its maxmemory, or set maxmemory-policy volatile-ttl")]
    OutOfMemory(String),
    /// Another program uses a key of spillgate.
    #[error("a key that begins with spillgate: holds a value that is not spillgate's: {0}; delete it")]
    Foreign(String),
    /// Redis is sharded, and the keys of a script are in different slots.
    #[error("rejects keys of different slots: {0}; its hashing policy must respect hash tags like {{user}}")]
    CrossSlot(String),
    /// Redis is in a failover or a restart, or is moving slots.
    #[error("is not ready to decide: {0}")]
    NotReady(String),
    /// The server is a replica, as a primary is after a failover.
    #[error("is not ready to decide: it is a read-only replica; the node looks for the primary again")]
    ReadOnly,
    /// The address is that of a Sentinel, but the URL does not say so.
    #[error("is a Sentinel; write [redis] url as \"redis+sentinel://HOST:PORT/NAME\", with the name of the primary")]
    IsSentinel,
    /// The URL names Sentinels, but the servers are none.
    #[error("is not a Sentinel; give [redis] url the Sentinels' addresses, or begin it with redis://")]
    NoSentinel,
    /// The Sentinels know no such primary, or consider it down.
    #[error("the Sentinels know no working primary named {0:?}; it is down, or `SENTINEL MASTERS` lists another name")]
    NoPrimary(String),
    /// The reply has an unknown format.
    #[error("its reply is not understood; is it Redis 5 or later?")]
    Reply,
    /// Any other error.
    #[error("{0}")]
    Other(String),
}

impl From<redis::RedisError> for RedisError {
    fn from(error: redis::RedisError) -> Self {
        let text = error.to_string();
        match (error.kind(), error.code()) {
            (ErrorKind::AuthenticationFailed | ErrorKind::Server(ServerErrorKind::NoPerm), _)
            | (_, Some("NOAUTH" | "WRONGPASS")) => Self::NotLetIn(text),
            (_, Some("OOM")) => Self::OutOfMemory(text),
            (_, Some("WRONGTYPE")) => Self::Foreign(text),
            (ErrorKind::Server(ServerErrorKind::ReadOnly), _) => Self::ReadOnly,
            // some servers write ERR before the code
            _ if text.to_ascii_uppercase().contains("CROSSSLOT") => Self::CrossSlot(text),

            // the library passes on only the text of an error of TLS
            _ if text.contains("CaUsedAsEndEntity") => Self::SelfSigned,
            _ if text.contains("UnknownIssuer") => Self::UnknownAuthority(text),
            _ if CLIENT_CERTIFICATE_ALERTS.iter().any(|alert| text.contains(&format!("alert: {alert}"))) => {
                Self::ClientCertificate(text)
            }

            // a script reports an error of a command that it calls under its own error code
            _ if text.contains("OOM ") => Self::OutOfMemory(text),
            _ if text.contains("READONLY ") => Self::ReadOnly,
            _ if text.contains("WRONGTYPE") => Self::Foreign(text),

            (
                ErrorKind::Server(
                    ServerErrorKind::BusyLoading
                    | ServerErrorKind::ClusterDown
                    | ServerErrorKind::MasterDown
                    | ServerErrorKind::TryAgain
                    | ServerErrorKind::Moved
                    | ServerErrorKind::Ask,
                )
                | ErrorKind::ClusterConnectionNotFound,
                _,
            ) => Self::NotReady(text),
            (ErrorKind::Io, _) => Self::Unreachable(text),
            _ => Self::Other(text),
        }
    }
}
