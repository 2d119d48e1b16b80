//! Writes the table to the snapshot, once in each `snapshot_interval`.
//!
//! Usually only the changes are appended. The whole table is written after a start, at a stop, and when most of the file is
//! outdated. Metered keys are in the log of usage. The snapshot has them too while that log is incomplete.

use std::io;
use std::time::{Duration, Instant};

use spillgate_core::node::TableOrigin;

use crate::driver::Driver;
use crate::storage::Identity;
use crate::storage::snapshot::SnapshotFile;

/// Keeps the snapshot up to date with the node's table.
pub(super) struct SnapshotWriter {
    pub(super) file: SnapshotFile,
    every: Duration,
    /// What the file has. `None` if it is out of date.
    content: Option<Content>,
    /// When the next round is due. `None` before the first call of [`Self::write`].
    due: Option<Instant>,
}

/// What a snapshot has.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) origin: TableOrigin,
    /// If it has the metered keys, their [version](super::usage::UsageWriter::version).
    pub(super) metered: Option<u64>,
    /// Whether it is the last one of a process that stops.
    pub(super) is_last: bool,
}

impl SnapshotWriter {
    pub(super) const fn new(file: SnapshotFile, every: Duration) -> Self {
        Self { file, every, content: None, due: None }
    }

    /// See [`SnapshotFile::note_new_directory`].
    pub(super) fn note_new_directory(&mut self) {
        self.file.note_new_directory();
        self.content = None;
        self.hurry();
    }

    /// Makes the next round due.
    pub(super) fn hurry(&mut self) {
        self.due = Some(Instant::now());
    }

    /// Brings the snapshot up to date if that is due, and returns whether anything was written. A snapshot that has failed,
    /// is gone or has an earlier format is due at once. `note_progress` is called for each part.
    pub(super) fn write(
        &mut self,
        driver: &Driver,
        wanted: Content,
        head: &Identity,
        note_progress: impl Fn(),
    ) -> io::Result<bool> {
        let began = Instant::now();
        let due = *self.due.get_or_insert_with(|| if self.file.exists() { began + self.every } else { began });
        let is_gone = self.content.is_some() && !self.file.is_open();
        if !is_gone && !wanted.is_last && began < due {
            self.file.confirm()?;
            return Ok(false);
        }

        self.due = Some(began);
        let is_current = self.content.take().is_some_and(|content| content == wanted) && !is_gone;
        let has_changed = driver.node().take_changed(driver.now()) || !is_current;
        if has_changed && !self.write_round(driver, &wanted, is_current, head, note_progress)? {
            return Ok(false);
        }

        self.content = Some(wanted);
        self.due = Some(began + self.every);
        if !has_changed {
            self.file.confirm()?;
        }
        Ok(has_changed)
    }

    /// Appends the changes if the file `is_current` otherwise, or replaces it. Returns false if the node has got another
    /// table meanwhile.
    fn write_round(
        &mut self,
        driver: &Driver,
        wanted: &Content,
        is_current: bool,
        head: &Identity,
        note_progress: impl Fn(),
    ) -> io::Result<bool> {
        let node = driver.node();
        let count_keys = || node.table().len().saturating_sub(node.table().room_of_rows());
        let may_append =
            is_current && wanted.metered.is_none() && !wanted.is_last && !self.file.is_due_for_compaction(count_keys);
        let changes = if may_append { node.saved_changes(driver.now()) } else { None };
        let is_whole = changes.is_none();

        let parts = changes.unwrap_or_else(|| node.saved_parts(driver.now()));
        let parts = if wanted.metered.is_some() { parts } else { parts.without_metered() };
        let mut parts = if wanted.is_last { parts.at_stop() } else { parts };
        let parts = std::iter::from_fn(|| {
            note_progress();
            parts.next(driver.now())
        });

        let is_same_table = || node.origin().is_some_and(|after| after.run == wanted.origin.run);
        if is_whole {
            return self.file.write(head, parts, is_same_table);
        }
        let parts = Vec::from_iter(parts);
        if is_same_table() { self.file.append(&parts).map(|()| true) } else { Ok(false) }
    }
}
