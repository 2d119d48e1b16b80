//! Writes the table to disk, and restores it at the start.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::driver::Driver;
use crate::shutdown::wait_for_shutdown;
use crate::snapshot::SnapshotFile;

/// The node's snapshots on disk. No other process can use their directory meanwhile.
pub(super) struct Snapshots {
    pub(super) file: Arc<SnapshotFile>,
    pub(super) driver: Driver,
    pub(super) every: Duration,
    /// Reserves the directory while it is open.
    pub(super) _claim: File,
}

impl Snapshots {
    /// Restores the last snapshot.
    pub(super) fn restore(&self) {
        self.file.restore(|part| {
            let restored = self.driver.restore(part).map_err(|e| format!("a part of it: {e}"))?;
            Ok((restored.keys, restored.dropped))
        });
    }

    /// Writes a snapshot at regular intervals, and one as soon as the node is stopped. Connections may take a while to
    /// end, and the process may be killed before they have.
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
        let writing = tokio::task::spawn_blocking(move || {
            let mut parts = snapshots.driver.node().saved_parts();
            snapshots.file.write(std::iter::from_fn(|| parts.next(snapshots.driver.now())));
        });
        if let Err(error) = writing.await {
            tracing::error!(%error, "writing a snapshot failed");
        }
    }
}
