//! The errors of the cluster. Their texts tell an operator what to do.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Why the cluster can't start, or why it stopped.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The file with the secret can't be read.
    #[error("cannot read the cluster secret {path}: {source}")]
    SecretUnreadable {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The text of the secret can't be used.
    #[error("the cluster secret {origin} {reason}; `spillgate secret` prints a good one")]
    SecretInvalid {
        /// The file, or the other source of the text.
        origin: String,
        /// What is wrong with the text. Never contains the text itself.
        reason: String,
    },
    /// A certificate can't contain the node's id.
    #[error("node id {node:?} must be 1 to 255 letters, digits, '.', '_' or '-'")]
    NodeId {
        /// The id.
        node: String,
    },
    /// The cluster's name is empty or too long.
    #[error("cluster name {name:?} must be 1 to 255 bytes")]
    Name {
        /// The name.
        name: String,
    },
    /// A certificate or key file can't be used.
    #[error("cannot use {path}: {reason}")]
    Credentials {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The TLS library rejects the credentials as a whole.
    #[error("cannot set up TLS from the cluster's credentials: {reason}")]
    Tls {
        /// The error of the TLS library.
        reason: String,
    },
    /// This node can't listen on the UDP port.
    #[error("cannot listen on UDP {address}: {source}; choose another address or stop the program that uses it")]
    Bind {
        /// The configured address.
        address: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// Another process uses this node's id, and keeps running.
    #[error(
        "node id {node:?} is in use by another process at {address}, which stays: give each node an id of its own \
         ([node] id or --node-id)"
    )]
    Duplicate {
        /// The id.
        node: String,
        /// The address of the other process.
        address: SocketAddr,
    },
    /// Membership stopped unexpectedly, so this node doesn't notice which nodes join and leave.
    #[error("membership stopped: {reason}; restart the node")]
    MembershipStopped {
        /// Why membership stopped.
        reason: String,
    },
}
