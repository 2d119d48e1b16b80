//! Decides whether a cluster gets the data that its new member has stored as a single node.
//!
//! One node may become three, so a cluster without data takes it. But yesterday's experiment must not change a cluster that
//! has data. Counts can only be restored before the core meets a peer. So the node first asks its peers, and keeps them
//! from the core meanwhile.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use spillgate_cluster::Inbox;
use spillgate_core::internals::wire::Outdated;
use spillgate_core::view::ReplicaId;
use spillgate_responses::Hold;

use super::files::Files;
use super::limits::LiveLimits;
use super::restore::Restore;
use crate::storage::unusable::Trust;

/// Passes on what the cluster receives, once it is open. Peers send their messages again that it has dropped before.
pub(super) struct Gate {
    inbox: Arc<dyn Inbox>,
    /// The peers that are up. `None` once the gate is open.
    waiting: Mutex<Option<Vec<(ReplicaId, SocketAddr)>>>,
}

impl Gate {
    pub(super) fn closed(inbox: Arc<dyn Inbox>) -> Self {
        Self { inbox, waiting: Mutex::new(Some(Vec::new())) }
    }

    /// The peers that are up, while the gate is closed.
    pub(super) fn peers(&self) -> Vec<ReplicaId> {
        self.waiting.lock().iter().flatten().map(|(peer, _)| peer.clone()).collect()
    }

    pub(super) fn open(&self) {
        let mut waiting = self.waiting.lock();
        for (peer, address) in waiting.take().into_iter().flatten() {
            self.inbox.peer_up(&peer, address);
        }
    }

    fn is_open(&self) -> bool {
        self.waiting.lock().is_none()
    }

    fn note_down(&self, peer: &ReplicaId, tell: impl FnOnce(&dyn Inbox, &ReplicaId)) {
        match &mut *self.waiting.lock() {
            Some(waiting) => waiting.retain(|(up, _)| up != peer),
            None => tell(&*self.inbox, peer),
        }
    }
}

impl Inbox for Gate {
    fn peer_up(&self, peer: &ReplicaId, address: SocketAddr) {
        match &mut *self.waiting.lock() {
            Some(waiting) => waiting.push((peer.clone(), address)),
            None => self.inbox.peer_up(peer, address),
        }
    }

    fn peer_dead(&self, peer: &ReplicaId) {
        self.note_down(peer, |inbox, peer| inbox.peer_dead(peer));
    }

    fn peer_left(&self, peer: &ReplicaId) {
        self.note_down(peer, |inbox, peer| inbox.peer_left(peer));
    }

    fn peer_lost(&self, peer: &ReplicaId) {
        self.note_down(peer, |inbox, peer| inbox.peer_lost(peer));
    }

    fn message(&self, peer: &ReplicaId, bytes: &[u8]) -> Result<(), Outdated> {
        if self.is_open() { self.inbox.message(peer, bytes) } else { Ok(()) }
    }

    fn notice(&self, peer: &ReplicaId, text: &str) {
        self.inbox.notice(peer, text);
    }

    fn records(&self, peer: &ReplicaId, bytes: Vec<u8>) {
        // they are held back until the core has accepted the peer
        self.inbox.records(peer, bytes);
    }

    fn respond(&self, query: &[u8]) -> Option<Vec<u8>> {
        self.inbox.respond(query)
    }

    fn too_long(&self, peer: &ReplicaId) {
        self.inbox.too_long(peer);
    }
}

/// Restores the single node's data, because the cluster has none. Returns the hold if a needed file can't be used. Waits for
/// the disk.
pub(super) fn take(files: Arc<Files>, limits: &LiveLimits) -> Option<Hold> {
    let mut restore = Restore { files, trust: Some(Trust::Own), unusable: Vec::new() };
    restore.records();
    limits.follow_records();
    let has_counts = restore.counts();
    let hold = restore.finish(has_counts);

    *restore.files.trust.lock() = Trust::Own;
    limits.orphans.scan();
    hold
}
