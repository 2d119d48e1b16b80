//! Writes the table to disk, and restores it at the start.
//!
//! Metered keys are in the log of usage, and all others in the snapshot. The snapshot has the metered keys too if that log
//! is incomplete, and when the node stops.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spillgate_core::node::TableOrigin;

use super::usage::UsageWriter;
use crate::driver::Driver;
use crate::storage::directory::{DataDir, Part};
use crate::storage::provisional::ProvisionalFile;
use crate::storage::snapshot::{Keyring, SnapshotFile};
use crate::storage::unusable::UnusableFile;

/// The node's snapshots and usage on disk.
pub(super) struct Snapshots {
    pub(super) directory: Arc<DataDir>,
    pub(super) file: SnapshotFile,
    pub(super) usage: Mutex<UsageWriter>,
    pub(super) provisional: Mutex<ProvisionalFile>,
    pub(super) driver: Driver,
    pub(super) keyring: Keyring,
    pub(super) every: Duration,
    pub(super) last: Mutex<LastSnapshot>,
    /// Whether the node stops. Each round then writes all that has changed.
    pub(super) is_stopping: AtomicBool,
}

/// What the snapshot on disk has, and when the next one is due.
pub(super) struct LastSnapshot {
    /// The origin of its table, and the [version](UsageWriter::version) of its metered keys if it has any. `None` if the
    /// snapshot is out of date.
    content: Option<(TableOrigin, Option<u64>)>,
    due: Instant,
}

impl LastSnapshot {
    /// No snapshot has been written yet, and the first is due after `time`.
    pub(super) fn due_in(time: Duration) -> Self {
        Self { content: None, due: Instant::now() + time }
    }
}

impl Snapshots {
    /// Restores the metered usage and the last snapshot. Adds the files that can't be used to `unusable`. Waits for the
    /// disk.
    pub(super) fn restore(&self, unusable: &mut Vec<UnusableFile>) {
        let mut usage = self.usage.lock();
        let of_usage = usage.restore(&self.driver, self.file.identity(), unusable);
        let of_snapshot = self.file.restore(unusable, |part| {
            let restored = self.driver.restore(part).map_err(|e| format!("a part of it: {e}"))?;
            Ok((restored.keys, restored.dropped))
        });
        let lineages = [of_usage, of_snapshot].into_iter().filter_map(|head| head?.lineage());
        if let Some((lineage, saved)) = lineages.max_by_key(|(_, saved)| *saved) {
            self.driver.node().restore_origin(lineage, saved);
        }
        usage.note_restored(&self.driver);
    }

    /// Writes the changes of metered usage, and the provisional grants that have yet to be billed.
    pub(super) fn write_usage(&self, is_new_directory: bool) -> io::Result<()> {
        let node = self.driver.node();
        let mut provisional = self.provisional.lock();
        if is_new_directory {
            self.usage.lock().note_new_directory();
            provisional.note_new_directory();
        }

        // a provisional grant leaves its file only when the log has its tokens
        let billed = node.provisional().billed();
        let logged = self.write_log();
        if logged.is_ok() && self.usage.lock().is_complete() {
            provisional.forget_billed(node, billed);
        }

        let now = self.driver.now();
        logged.and(provisional.read(node, now).and_then(|()| provisional.write(node, now)))
    }

    /// Appends to the log of usage, or writes it anew if that is due.
    fn write_log(&self) -> io::Result<()> {
        loop {
            let mut usage = self.usage.lock();
            usage.write(&self.driver, self.file.identity(), &self.keyring)?;
            if !usage.is_rewriting() {
                return Ok(());
            }
            self.directory.note_progress(Part::Usage);
        }
    }

    /// Writes a snapshot if one is due and the table has changed. A snapshot that has failed or is gone is due at once. The
    /// table of a node that is joining is incomplete, so the last snapshot stays then.
    pub(super) fn write_table(&self, is_new_directory: bool) -> io::Result<()> {
        let node = self.driver.node();
        let mut last = self.last.lock();
        let is_last = self.is_stopping.load(Relaxed);
        if is_new_directory {
            self.file.note_new_directory();
        }
        if is_new_directory || last.content.is_some() && !self.file.exists() {
            *last = LastSnapshot::due_in(Duration::ZERO);
        }

        let began = Instant::now();
        let Some(origin) = node.origin() else { return Ok(()) };
        if !is_last && began < last.due {
            return Ok(());
        }

        let metered = {
            let usage = self.usage.lock();
            if is_last || !usage.is_complete() { Some(usage.version) } else { None }
        };
        let content = Some((origin.clone(), metered));
        if node.take_changed(self.driver.now()) || last.content != content {
            last.content = None;
            if !self.replace(&origin, metered.is_some())? {
                return Ok(());
            }
        }

        *last = LastSnapshot { content, due: began + self.every };
        Ok(())
    }

    /// Replaces the snapshot. Returns false if the node has got another table meanwhile.
    fn replace(&self, origin: &TableOrigin, with_metered: bool) -> io::Result<bool> {
        let node = self.driver.node();
        let head = self.file.identity().with_origin(origin, self.driver.now().wall, &self.keyring);
        let parts = if with_metered { node.saved_parts() } else { node.saved_parts().without_metered() };
        let mut parts = if self.is_stopping.load(Relaxed) { parts.at_stop() } else { parts };
        let next_part = || {
            self.directory.note_progress(Part::Snapshot);
            parts.next(self.driver.now())
        };
        let is_same_table = || node.origin().is_some_and(|after| after.run == origin.run);
        self.file.write(&head, std::iter::from_fn(next_part), is_same_table)
    }
}
