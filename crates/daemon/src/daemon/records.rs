//! Changes the node's records, and passes its peers' messages about them to the core, which drives the exchange.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};
use spillgate_core::view::ReplicaId;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;

use super::disk::Disk;
use super::limits::LiveLimits;
use super::traffic::Traffic;
use crate::driver::Driver;
use crate::shutdown::wait_for_shutdown;

/// The most messages that wait to be handled. A comparison finds the changes in further ones.
pub(super) const MESSAGES_MAX: usize = 256;
/// How often to look whether the keys without a limit must be counted again.
const POLL_EVERY: Duration = Duration::from_secs(2);

/// The records of this node, with the limits that they put in force.
pub(super) struct LiveRecords {
    pub(super) limits: Arc<LiveLimits>,
    pub(super) driver: Driver,
    /// `None` if the node has no data directory.
    pub(super) disk: Option<Arc<Disk>>,
    pub(super) traffic: Arc<Traffic>,
}

impl LiveRecords {
    /// Sets a limit at all nodes, or deletes it if there are no `fields`. Returns whether the change is on disk, or
    /// `None` if there was no limit to delete.
    pub(super) fn change_limit(
        &self,
        name: &str,
        fields: Option<&Map<String, Value>>,
        by: Option<&str>,
    ) -> Result<Option<bool>, String> {
        Ok(self.limits.change(name, fields, by)?.then(|| self.save()))
    }

    /// Waits until all changes so far are on disk, unless the disk hangs. Returns whether they are there.
    pub(super) fn save(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.save_records())
    }

    /// Has the changes written without waiting for that, or drops them if there is no disk.
    fn save_soon(&self) {
        match &self.disk {
            Some(disk) => disk.save_records_soon(),
            None => drop(self.driver.take_unsaved()),
        }
    }

    fn receive(&self, peer: &ReplicaId, message: &[u8]) {
        let mut changed = Vec::new();
        if let Err(error) = self.driver.receive_records(peer, message, || changed = self.limits.follow_records()) {
            self.traffic.reject(peer, &error);
        }
        if !changed.is_empty() {
            tracing::info!(%peer, limits = changed.join(", "), "took over limits that callers have changed");
            self.limits.orphans.scan();
        }
    }

    /// Handles messages, until stopped. This never waits for the disk.
    pub(super) async fn run(
        self: Arc<Self>,
        mut messages: mpsc::Receiver<(ReplicaId, Vec<u8>)>,
        mut stopped: watch::Receiver<bool>,
    ) {
        let mut ticks = tokio::time::interval(POLL_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            let message = tokio::select! {
                Some(message) = messages.recv() => Some(message),
                () = self.driver.record_added() => None,
                _ = ticks.tick() => None,
                () = wait_for_shutdown(&mut stopped) => return,
            };

            let records = Arc::clone(&self);
            if let Err(error) = tokio::task::spawn_blocking(move || records.handle(message)).await {
                tracing::error!(%error, "work on limits, settings or bans failed");
            }
        }
    }

    /// Handles the `message` of a peer, if there is one, and does the periodic work.
    fn handle(&self, message: Option<(ReplicaId, Vec<u8>)>) {
        if let Some((peer, message)) = message {
            self.receive(&peer, &message);
        }
        self.save_soon();
        self.limits.orphans.scan_if_due();
    }
}
