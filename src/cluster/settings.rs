//! Sends settings that all nodes should have. Each message has its own stream, because settings may be large and are
//! rare. A peer whose version has no settings refuses only this stream.

use std::sync::Arc;
use std::time::Duration;

use spillgate_core::view::ReplicaId;
use tokio::time::timeout;

use super::Cluster;
use super::connections::session::{self, Session, Tag};

/// How long the transfer of settings may take.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Sends settings to one peer, or to all connected peers. Never waits. Settings may be lost, or arrive in another
    /// order.
    pub fn send_settings(&self, to: Option<&ReplicaId>, bytes: Vec<u8>) {
        self.send_apart(Tag::Settings, to, bytes);
    }

    /// Sends a message about the records of limits, settings and bans, in the same way.
    pub fn send_records(&self, to: Option<&ReplicaId>, bytes: Vec<u8>) {
        self.send_apart(Tag::Records, to, bytes);
    }

    fn send_apart(&self, tag: Tag, to: Option<&ReplicaId>, bytes: Vec<u8>) {
        let registry = &self.shared.mesh.registry;
        let sessions = to.map_or_else(|| registry.sessions(), |peer| registry.session(peer).into_iter().collect());
        let bytes: Arc<[u8]> = bytes.into();
        for session in sessions {
            self.shared.runtime.spawn(send(session, tag, bytes.clone()));
        }
    }
}

async fn send(session: Session, tag: Tag, bytes: Arc<[u8]>) {
    let Ok(_permit) = session.settings.try_acquire() else {
        return tracing::debug!(peer = %session.peer, "settings dropped, because too many are under way");
    };
    let sent = timeout(SEND_TIMEOUT, session::send(&session, tag, &bytes)).await;
    let reason = sent.unwrap_or_else(|_| Err(format!("the peer did not receive them within {SEND_TIMEOUT:?}")));
    if let Err(reason) = reason {
        tracing::debug!(peer = %session.peer, reason, "settings dropped");
    }
}
