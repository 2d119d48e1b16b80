//! Holds back a peer's messages about records until the core has accepted the peer's version.
//!
//! These messages travel on their own streams, so they can overtake the message that names the version.

use parking_lot::Mutex;
use spillgate_core::view::ReplicaId;
use tokio::sync::mpsc;

use super::records::MESSAGES_MAX;
use crate::driver::Driver;

/// The way of all messages about records to the task that handles them. A message is dropped if too many wait. The next
/// comparison then finds what is missing.
pub(super) struct EarlyRecords {
    driver: Driver,
    held: Mutex<Vec<(ReplicaId, Vec<u8>)>>,
    accepted: mpsc::Sender<(ReplicaId, Vec<u8>)>,
}

impl EarlyRecords {
    pub(super) fn new(driver: Driver, accepted: mpsc::Sender<(ReplicaId, Vec<u8>)>) -> Self {
        Self { driver, held: Mutex::default(), accepted }
    }

    /// Passes a message on, or holds it back.
    pub(super) fn add(&self, peer: &ReplicaId, bytes: Vec<u8>) {
        // the lock comes first, so that a concurrent `release` can't miss the message
        let mut held = self.held.lock();
        if self.driver.node().has_accepted(peer) {
            let _ = self.accepted.try_send((peer.clone(), bytes));
        } else if held.len() < MESSAGES_MAX {
            held.push((peer.clone(), bytes));
        }
    }

    /// Passes on the peer's messages if the core has accepted the peer by now.
    pub(super) fn release(&self, peer: &ReplicaId) {
        let mut held = self.held.lock();
        for message in held.extract_if(.., |(from, _)| from == peer && self.driver.node().has_accepted(peer)) {
            let _ = self.accepted.try_send(message);
        }
    }

    /// Drops the messages of a peer that is no longer up.
    pub(super) fn discard(&self, peer: &ReplicaId) {
        self.held.lock().retain(|(from, _)| from != peer);
    }
}
