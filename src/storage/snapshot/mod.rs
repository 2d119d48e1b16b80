//! Writes the table of keys to disk, so that quotas survive a restart.
//!
//! A new snapshot is written to a separate file, which replaces the last snapshot only after it has reached the disk
//! completely. A snapshot that can't be used is renamed before it is replaced.

mod file;
mod head;
mod key;
mod replace;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

pub use file::VERSION;
pub use head::Identity;
pub use key::Keyring;
pub use replace::{Replacement, replace_file};

use super::USAGE_FILE;
use super::aside::{STALE, UNREADABLE, Unread};
use super::unusable::{Needed, UnusableFile};

/// The name of the snapshot in the data directory.
pub const FILE: &str = "spillgate.snapshot";
/// The average size of a key up to which a snapshot is written completely. Keys are smaller, unless dozens of replicas
/// have just charged them. A larger snapshot is cut off.
const KEY_BYTES_MAX: u64 = 256;
/// How large a snapshot may be in addition to its keys.
const BYTES_MIN: u64 = 1 << 20;

/// The place where a node keeps its snapshot.
#[derive(Debug)]
pub struct SnapshotFile {
    directory: PathBuf,
    identity: Identity,
    bytes_max: u64,
    counts: Counts,
    unread: Mutex<Unread>,
}

/// Counts the snapshots written by this process.
#[derive(Debug, Default)]
struct Counts {
    written: AtomicU64,
    bytes: AtomicU64,
}

/// Statistics of the snapshots written by this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// How many snapshots were written.
    pub written: u64,
    /// The size of the last snapshot, in bytes.
    pub bytes: u64,
}

impl SnapshotFile {
    /// The snapshot file of the node `identity`, which keeps at most `max_keys` keys and leases.
    #[must_use]
    pub fn new(directory: &Path, identity: Identity, max_keys: usize) -> Self {
        let bytes_max = BYTES_MIN + KEY_BYTES_MAX * max_keys as u64;
        let mut unread = Unread::default();
        unread.note_known(identity.incarnation);
        Self { directory: directory.to_owned(), identity, bytes_max, counts: Counts::default(), unread: unread.into() }
    }

    /// Passes each slice of the last snapshot to `take`, which returns how many keys it accepted and how many it
    /// dropped. Returns the head of a snapshot that was read to its end. Any other is added to `unusable`.
    pub fn restore(
        &self,
        unusable: &mut Vec<UnusableFile>,
        take: impl FnMut(&[u8]) -> Result<(usize, usize), String>,
    ) -> Option<Identity> {
        let path = self.directory.join(FILE);
        let found = file::open(&path, &self.identity, self.bytes_max)
            .and_then(|found| Ok((found.identity.clone(), found.hand_out(take)?)));

        match found {
            Ok((head, (keys, dropped))) => {
                tracing::info!(path = %path.display(), keys, dropped, "restored the snapshot");
                if keys == 0 && dropped > 0 {
                    self.unread.lock().expect_file(STALE);
                } else {
                    self.unread.lock().note_known(head.incarnation);
                }
                Some(head)
            }
            Err(error) => {
                let (cause, suffix) = error.into_cause()?;
                self.unread.lock().expect_file(suffix);
                unusable.push(UnusableFile::new(&path, cause, self.needed(&path)));
                None
            }
        }
    }

    /// Whether the snapshot at `path` may have rows that no other file has. A log of usage has all rows.
    fn needed(&self, path: &Path) -> Needed {
        let is_empty = path.metadata().is_ok_and(|file| file.len() == 0);
        if is_empty || self.directory.join(USAGE_FILE).exists() { Needed::No } else { Needed::IfMetered }
    }

    /// Notes that the directory is not the one that was restored from, and may have a snapshot that the node has not read.
    pub fn note_new_directory(&self) {
        self.unread.lock().expect_file(UNREADABLE);
    }

    /// This node, and the key of the hash that it started with.
    #[must_use]
    pub const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Whether there is a snapshot on disk.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.directory.join(FILE).is_file()
    }

    /// Writes a snapshot of these slices. It replaces the last one if `is_valid` returns true after the last slice.
    /// Returns whether it was replaced.
    ///
    /// # Errors
    /// The system's error. The last snapshot stays.
    pub fn write(
        &self,
        head: &Identity,
        slices: impl Iterator<Item = Vec<u8>>,
        is_valid: impl FnOnce() -> bool,
    ) -> io::Result<bool> {
        let mut next = Replacement::begin(&self.directory, FILE)?;
        let (bytes, whole) = file::write_slices(&mut next.file, head, slices, self.bytes_max)?;
        if !is_valid() {
            return Ok(false);
        }
        let incarnation = || Some(peek(&self.directory, self.identity.cluster.as_deref())?.incarnation);
        self.unread.lock().set_aside(&self.directory.join(FILE), incarnation)?;
        next.finish()?;
        self.counts.written.fetch_add(1, Relaxed);
        self.counts.bytes.store(bytes, Relaxed);
        if !whole {
            tracing::warn!(bytes, "the snapshot reached its maximum size: some keys are missing");
        }
        Ok(true)
    }

    /// Returns statistics of the snapshots written so far.
    #[must_use]
    pub fn written(&self) -> Written {
        let Counts { written, bytes } = &self.counts;
        Written { written: written.load(Relaxed), bytes: bytes.load(Relaxed) }
    }
}

/// Returns the head of the last snapshot, which the node needs before it starts: for its incarnation, and for the key of
/// the hash. Returns `None` if there is no snapshot that a node of `cluster` may use.
#[must_use]
pub fn peek(directory: &Path, cluster: Option<&str>) -> Option<Identity> {
    file::peek(&directory.join(FILE), cluster)
}
