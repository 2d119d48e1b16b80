//! Sends the records of limits, settings and bans. Each message has its own stream, because records may be large and are
//! rare.

use std::sync::Arc;
use std::time::Duration;

use spillgate_core::view::ReplicaId;
use tokio::time::timeout;

use super::Cluster;
use super::connections::session::{self, Session, Tag};

/// How long the transfer of a message may take.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Sends a message about records to one peer, or to all connected peers. Never waits. Such messages may be lost, or
    /// arrive in another order.
    pub fn send_records(&self, to: Option<&ReplicaId>, bytes: Vec<u8>) {
        let registry = &self.shared.mesh.registry;
        let sessions = to.map_or_else(|| registry.sessions(), |peer| registry.session(peer).into_iter().collect());
        let bytes: Arc<[u8]> = bytes.into();
        for session in sessions {
            self.shared.runtime.spawn(send(session, bytes.clone()));
        }
    }
}

async fn send(session: Session, bytes: Arc<[u8]>) {
    let Ok(_permit) = session.records.try_acquire() else {
        return tracing::debug!(peer = %session.peer, "records dropped, because too many are under way");
    };
    let sent = timeout(SEND_TIMEOUT, session::send(&session, Tag::Records, &bytes)).await;
    let reason = sent.unwrap_or_else(|_| Err(format!("the peer did not receive them within {SEND_TIMEOUT:?}")));
    if let Err(reason) = reason {
        tracing::debug!(peer = %session.peer, reason, "records dropped");
    }
}
