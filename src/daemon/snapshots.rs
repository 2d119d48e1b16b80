//! Writes the table to disk, and restores it at the start.
//!
//! Metered keys are in the log of usage, and all others in the snapshot. The snapshot has the metered keys too if that log
//! is incomplete, and when the node stops. The snapshots of version 0.2.0 always have them.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use spillgate_core::node::Origin;
use tokio::sync::watch;

use super::usage::{SAVE_EVERY, UsageWriter};
use crate::driver::Driver;
use crate::shutdown::wait_for_shutdown;
use crate::storage::snapshot::{Keyring, SnapshotFile};

/// The node's snapshots and usage on disk. No other process can use their directory meanwhile.
pub(super) struct Snapshots {
    pub(super) file: Arc<SnapshotFile>,
    pub(super) usage: Mutex<UsageWriter>,
    pub(super) driver: Driver,
    pub(super) keyring: Keyring,
    pub(super) every: Duration,
    /// The origin of the table in the last snapshot, and the [version](UsageWriter::version) of its metered keys if it has
    /// any. `None` if that snapshot is out of date.
    pub(super) written: Mutex<Option<(Origin, Option<u64>)>>,
    /// Reserves the directory while it is open.
    pub(super) _claim: File,
}

impl Snapshots {
    /// Restores the metered usage and the last snapshot.
    pub(super) fn restore(&self) {
        let mut usage = self.usage.lock();
        let of_usage = usage.restore(&self.driver, self.file.identity());
        let of_snapshot = self.file.restore(|part| {
            let restored = self.driver.restore(part).map_err(|e| format!("a part of it: {e}"))?;
            Ok((restored.keys, restored.dropped))
        });
        let lineages = [of_usage, of_snapshot].into_iter().filter_map(|head| head?.lineage());
        if let Some((lineage, saved)) = lineages.max_by_key(|(_, saved)| *saved) {
            self.driver.node().restore_origin(lineage, saved);
        }
        usage.note_restored(&self.driver);
    }

    /// Writes a snapshot at regular intervals if the table has changed, and as soon as the node is stopped. Connections
    /// may take a while to end, and the process may be killed before they have.
    pub(super) async fn run(self: Arc<Self>, mut stopped: watch::Receiver<bool>) {
        loop {
            tokio::select! {
                () = tokio::time::sleep(self.every) => self.on_thread(|snapshots| snapshots.write_table(false)).await,
                () = wait_for_shutdown(&mut stopped) => return self.write().await,
            }
        }
    }

    /// Writes the changes of metered usage, until stopped.
    pub(super) async fn run_usage(self: Arc<Self>, mut stopped: watch::Receiver<bool>) {
        loop {
            tokio::select! {
                () = tokio::time::sleep(SAVE_EVERY) => self.on_thread(|snapshots| snapshots.write_usage(false)).await,
                () = wait_for_shutdown(&mut stopped) => return,
            }
        }
    }

    /// Writes everything now, because the node stops.
    pub(super) async fn write(self: &Arc<Self>) {
        let write = |snapshots: &Self| {
            snapshots.write_usage(true);
            snapshots.write_table(true);
        };
        self.on_thread(write).await;
    }

    /// Runs `write` on a thread for blocking work, because a slow disk must not delay the node's tasks.
    async fn on_thread(self: &Arc<Self>, write: fn(&Self)) {
        let snapshots = self.clone();
        if let Err(error) = tokio::task::spawn_blocking(move || write(&snapshots)).await {
            tracing::error!(%error, "writing to data_dir failed");
        }
    }

    fn write_usage(&self, is_last: bool) {
        let mut usage = self.usage.lock();
        while let Some(result) = usage.write(&self.driver, self.file.identity(), &self.keyring, is_last) {
            match (self.file.note_usage_written(result.is_ok()), result) {
                (false, Err(error)) => {
                    tracing::error!(%error, "metered usage can't be written; the node goes on, and tries again")
                }
                (true, Ok(())) => tracing::info!("metered usage is written again"),
                _ => {}
            }
            if !usage.is_rewriting() {
                return;
            }
        }
    }

    /// The table of a node that is joining is incomplete, so the last snapshot stays then.
    fn write_table(&self, is_last: bool) {
        let node = self.driver.node();
        let Some(origin) = node.origin() else { return };
        let metered =
            Some(self.usage.lock()).filter(|usage| is_last || !usage.is_complete()).map(|usage| usage.version);
        let (mut written, content) = (self.written.lock(), (origin.clone(), metered));
        if !node.take_changed(self.driver.now()) && written.as_ref() == Some(&content) && self.file.exists() {
            return;
        }
        let head = self.file.identity().with_origin(&origin, self.driver.now().wall, &self.keyring);
        let mut parts = if metered.is_some() { node.saved_parts() } else { node.saved_parts().without_metered() };
        let is_same_table = || node.origin().is_some_and(|after| after.run == origin.run);
        let is_written = self.file.write(&head, std::iter::from_fn(|| parts.next(self.driver.now())), is_same_table);
        *written = is_written.then_some(content);
    }
}
