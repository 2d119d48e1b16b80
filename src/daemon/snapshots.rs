//! Writes the table to disk, and restores it at the start.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use spillgate_core::node::Origin;
use tokio::sync::watch;

use crate::driver::Driver;
use crate::shutdown::wait_for_shutdown;
use crate::storage::snapshot::{Keyring, SnapshotFile};

/// The node's snapshots on disk. No other process can use their directory meanwhile.
pub(super) struct Snapshots {
    pub(super) file: Arc<SnapshotFile>,
    pub(super) driver: Driver,
    pub(super) keyring: Keyring,
    pub(super) every: Duration,
    /// The origin of the table in the last snapshot. `None` if that snapshot is out of date.
    pub(super) written: Mutex<Option<Origin>>,
    /// Reserves the directory while it is open.
    pub(super) _claim: File,
}

impl Snapshots {
    /// Restores the last snapshot.
    pub(super) fn restore(&self) {
        let head = self.file.restore(|part| {
            let restored = self.driver.restore(part).map_err(|e| format!("a part of it: {e}"))?;
            Ok((restored.keys, restored.dropped))
        });
        if let Some((lineage, saved)) = head.and_then(|head| head.lineage()) {
            self.driver.node().restore_origin(lineage, saved);
        }
    }

    /// Writes a snapshot at regular intervals if the table has changed, and as soon as the node is stopped. Connections
    /// may take a while to end, and the process may be killed before they have.
    pub(super) async fn run(self: Arc<Self>, mut stopped: watch::Receiver<bool>) {
        let mut going_on = true;
        while going_on {
            tokio::select! {
                () = tokio::time::sleep(self.every) => {}
                () = wait_for_shutdown(&mut stopped) => going_on = false,
            }
            self.write().await;
        }
    }

    /// Writes a snapshot now, on a thread for blocking work, because a slow disk must not delay the node's tasks.
    pub(super) async fn write(self: &Arc<Self>) {
        let snapshots = self.clone();
        if let Err(error) = tokio::task::spawn_blocking(move || snapshots.write_table()).await {
            tracing::error!(%error, "writing a snapshot failed");
        }
    }

    /// The table of a node that is joining is incomplete, so the last snapshot stays then.
    fn write_table(&self) {
        let node = self.driver.node();
        let Some(origin) = node.origin() else { return };
        let mut written = self.written.lock();
        if !node.take_changed() && written.as_ref() == Some(&origin) && self.file.exists() {
            return;
        }
        let head = self.file.identity().with_origin(&origin, self.driver.now().wall, &self.keyring);
        let mut parts = node.saved_parts();
        let is_same_table = || node.origin().is_some_and(|after| after.run == origin.run);
        let is_written = self.file.write(&head, std::iter::from_fn(|| parts.next(self.driver.now())), is_same_table);
        *written = is_written.then_some(origin);
    }
}
