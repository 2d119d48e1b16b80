//! Counts what the node exchanges with its peers.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use spillgate_core::view::ReplicaId;

/// Of this many rejected messages, one is logged.
const REJECTED_LOGGED_EVERY: u64 = 1000;

/// Counts the bytes sent and received, and the messages rejected.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) sent: AtomicU64,
    pub(super) received: AtomicU64,
    pub(super) rejected: AtomicU64,
}

impl Traffic {
    /// Counts a message from a peer that was dropped. Logs only a few of them, because a faulty peer would fill the
    /// log.
    pub(super) fn reject(&self, peer: &ReplicaId, error: &dyn Display) {
        if self.rejected.fetch_add(1, Relaxed).is_multiple_of(REJECTED_LOGGED_EVERY) {
            tracing::warn!(%peer, %error, "a message was dropped");
        }
    }
}
