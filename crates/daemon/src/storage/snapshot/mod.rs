//! Writes the table of keys to disk, so that quotas survive a restart.
//!
//! The file is a log. Its head is the [`Identity`] of the table. Its changes are the parts of a snapshot: first those with
//! the whole table, and then those with what has changed since. A snapshot that can't be used is renamed before it is
//! replaced.

#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

use super::Identity;
use super::aside::{NEWER, STALE, TORN, UNREADABLE, UNUSABLE};
use super::files::Kind;
use super::log::{Log, Reader};
use super::unread::Unread;
use super::unusable::{Cause, Needed, Trust, UnusableFile};

/// About how many bytes a key takes at least.
const KEY_BYTES: u64 = 30;

type Parts = Vec<Vec<u8>>;

/// The file in which a node keeps its snapshot.
#[derive(Debug)]
pub struct SnapshotFile {
    log: Log,
    unread: Unread,
}

/// Returns the head and the parts of a snapshot that has no damage. `None` if there is no file.
fn read(directory: &Path, own: &Identity, trust: &Trust) -> Result<Option<(Identity, Parts)>, Cause> {
    let Some(reader) = Reader::open(directory, Kind::Snapshot)? else { return Ok(None) };
    let head: Identity = reader.head()?;

    let mut parts = Vec::new();
    let read = reader.read(|part| {
        parts.push(part);
        Ok(())
    });
    read.map_err(|cause| if let Cause::PartlyDamaged(why) = cause { Cause::Damaged(why) } else { cause })?;

    // this comes last, because a damaged file of format 1 may have any head
    head.check_usable_by(own, trust)?;
    Ok(Some((head, parts)))
}

impl SnapshotFile {
    /// The snapshot in `directory`.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self { log: Log::new(directory, Kind::Snapshot), unread: Unread::default() }
    }

    /// Passes the parts of the snapshot to `take`, which returns how many keys it accepted and how many it dropped.
    /// Returns the head of a snapshot that the node `own` has used. Any other is added to `unusable`.
    pub fn restore(
        &mut self,
        own: &Identity,
        trust: &Trust,
        unusable: &mut Vec<UnusableFile>,
        take: impl FnOnce(&[Vec<u8>]) -> Result<(usize, usize), String>,
    ) -> Option<Identity> {
        let path = self.log.path();
        let found = read(self.log.directory(), own, trust).transpose()?;

        match found.and_then(|(head, parts)| Ok((head, take(&parts).map_err(Cause::Damaged)?))) {
            Ok((head, (keys, dropped))) => {
                tracing::info!(path = %path.display(), keys, dropped, "restored the snapshot");
                if keys == 0 && dropped > 0 {
                    self.unread.expect_file(STALE);
                } else {
                    self.unread.note_known(head.incarnation);
                }
                Some(head)
            }
            Err(cause) => {
                self.unread.expect_file(match cause.suffix() {
                    UNUSABLE if cause == Cause::UnknownFormat => NEWER,
                    UNUSABLE => TORN,
                    suffix => suffix,
                });
                // a log of usage has all rows
                let has_log = Kind::Usage.path(self.log.directory()).exists();
                unusable.push(UnusableFile::new(&path, cause, if has_log { Needed::No } else { Needed::IfMetered }));
                None
            }
        }
    }

    /// Notes that the directory is not the one that was restored from, and may have a snapshot that the node has not read.
    pub fn note_new_directory(&mut self) {
        self.log.abandon();
        self.unread.expect_file(UNREADABLE);
    }

    /// Whether the directory has a snapshot in today's format.
    #[must_use]
    pub fn exists(&self) -> bool {
        matches!(Reader::open(self.log.directory(), Kind::Snapshot), Ok(Some(Reader { status: Some(_), .. })))
    }

    /// Whether the file is as this process has written it.
    pub fn is_open(&mut self) -> bool {
        self.log.is_open()
    }

    /// Whether the whole table should be written, because much of the file is outdated. It may also have grown by new keys,
    /// so `count_keys` is asked then.
    pub fn is_due_for_compaction(&mut self, count_keys: impl FnOnce() -> usize) -> bool {
        if self.log.is_due_for_compaction() {
            self.log.note_needed(KEY_BYTES * count_keys() as u64);
        }
        self.log.is_due_for_compaction()
    }

    /// The size of the file, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.log.bytes().unwrap_or(0)
    }

    /// Writes a snapshot of these parts. It replaces the last one if `is_valid` returns true after the last part.
    /// Returns whether it was replaced.
    ///
    /// # Errors
    /// The system's error. The last snapshot stays.
    pub fn write(
        &mut self,
        head: &Identity,
        mut parts: impl Iterator<Item = Vec<u8>>,
        is_valid: impl FnOnce() -> bool,
    ) -> io::Result<bool> {
        let mut next = self.log.begin(head)?;
        parts.try_for_each(|part| next.add(&part))?;
        if !is_valid() {
            return Ok(false);
        }

        self.unread.note_known(head.incarnation);
        self.unread.set_aside(self.log.directory(), Kind::Snapshot)?;
        self.log.finish(next).map(|()| true)
    }

    /// Notes in an open snapshot that the other files of a backup exist by now.
    ///
    /// # Errors
    /// The system's error.
    pub fn confirm(&mut self) -> io::Result<()> {
        if self.log.is_open() { self.log.append(&[]) } else { Ok(()) }
    }

    /// Adds parts to the [open](Self::is_open) snapshot.
    ///
    /// # Errors
    /// The system's error. The snapshot stays as it was.
    pub fn append(&mut self, parts: &[Vec<u8>]) -> io::Result<()> {
        self.log.append(parts)
    }
}
