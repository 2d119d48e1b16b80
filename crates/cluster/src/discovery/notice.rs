//! A short text that each node publishes to all others, besides its rules. Only the layer above interprets it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use spillgate_core::view::ReplicaId;
use tokio::sync::Notify;

/// Longer texts are neither published nor accepted, because membership sends each text to every node.
pub const NOTICE_BYTES_MAX: usize = 4096;

/// The texts of this node and its peers.
#[derive(Default)]
pub(crate) struct Notices {
    own: Mutex<String>,
    changed: Notify,
    /// The last text of each peer.
    peers: Mutex<BTreeMap<ReplicaId, String>>,
}

impl Notices {
    pub(crate) fn set(&self, text: String) {
        if text.len() <= NOTICE_BYTES_MAX {
            *self.own.lock() = text;
            self.changed.notify_one();
        }
    }

    /// Waits for a call of [`set`](Self::set), and returns the text to publish.
    pub(crate) async fn changed(&self) -> String {
        self.changed.notified().await;
        self.own.lock().clone()
    }

    /// Takes in the texts of all live peers, and returns the new ones.
    pub(crate) fn set_published<'a>(
        &self,
        peers: impl Iterator<Item = (ReplicaId, &'a str)>,
    ) -> Vec<(ReplicaId, String)> {
        let said = peers.filter(|(_, text)| text.len() <= NOTICE_BYTES_MAX);
        let said: BTreeMap<ReplicaId, String> = said.map(|(peer, text)| (peer, text.to_owned())).collect();
        let mut known = self.peers.lock();
        let new = said.iter().filter(|(peer, text)| known.get(*peer) != Some(*text));
        let new = new.map(|(peer, text)| (peer.clone(), text.clone())).collect();
        *known = said;
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_is_delivered_once_and_an_overlong_one_never() {
        let (notices, [b, c]) = (Notices::default(), ["b", "c"].map(|n| ReplicaId { node: n.into(), incarnation: 1 }));
        let long = "x".repeat(NOTICE_BYTES_MAX + 1);
        let hear = |b_says: &str| notices.set_published([(b.clone(), b_says), (c.clone(), &long)].into_iter());
        assert_eq!(hear("1"), [(b.clone(), "1".to_owned())]);
        assert_eq!(hear("1"), []);
        assert_eq!(hear("2"), [(b.clone(), "2".to_owned())]);
    }
}
