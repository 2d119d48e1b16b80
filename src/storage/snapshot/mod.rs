//! Writes the table of keys to disk, so that quotas survive a restart.
//!
//! A new snapshot is written to a separate file, which replaces the last snapshot only after it has reached the disk
//! completely. A snapshot that can't be used is renamed to show the reason, and the node starts without it. An error
//! never stops the node. If the disk is full, the node logs that and continues without a new snapshot.

mod file;
mod head;
mod key;
mod lock;
mod replace;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

pub use file::VERSION;
pub use head::Identity;
pub use key::Keyring;
pub use lock::{InUse, lock_directory};
pub use replace::{Replacement, replace_file};

use file::Unusable;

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
    failing: AtomicBool,
    is_usage_failing: AtomicBool,
}

/// Counts the snapshots written by this process.
#[derive(Debug, Default)]
struct Counts {
    written: AtomicU64,
    failed: AtomicU64,
    bytes: AtomicU64,
}

/// Statistics of the snapshots written by this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// How many snapshots were written.
    pub written: u64,
    /// How many snapshots could not be written.
    pub failed: u64,
    /// The size of the last snapshot, in bytes.
    pub bytes: u64,
}

impl SnapshotFile {
    /// The snapshot file of the node `identity`, which keeps at most `max_keys` keys and leases.
    #[must_use]
    pub fn new(directory: &Path, identity: Identity, max_keys: usize) -> Self {
        let bytes_max = BYTES_MIN + KEY_BYTES_MAX * max_keys as u64;
        let (counts, failing) = (Counts::default(), AtomicBool::new(false));
        Self { directory: directory.to_owned(), identity, bytes_max, counts, failing, is_usage_failing: false.into() }
    }

    /// Passes each slice of the last snapshot to `take`, which returns how many keys it accepted and how many it
    /// dropped. A snapshot that can't be used is set aside. The log contains the outcome. Returns the head of a
    /// snapshot that was read to its end.
    pub fn restore(&self, take: impl FnMut(&[u8]) -> Result<(usize, usize), String>) -> Option<Identity> {
        let path = self.directory.join(FILE);
        let found = file::open(&path, &self.identity, self.bytes_max)
            .and_then(|found| Ok((found.identity.clone(), found.hand_out(take)?)));
        match &found {
            Ok((_, (0, dropped @ 1..))) => {
                self.set_aside("stale", &format!("none of its {dropped} keys is still valid"));
            }
            Ok((_, (keys, dropped))) => tracing::info!(path = %path.display(), keys, dropped, "restored the snapshot"),
            Err(Unusable::Absent) => tracing::info!(path = %path.display(), "there is no snapshot: starting empty"),
            Err(unusable) => self.set_aside(unusable.name(), &unusable.to_string()),
        }
        found.ok().map(|(identity, _)| identity)
    }

    /// This node, and the key of the hash that it started with.
    #[must_use]
    pub const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The data directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Whether there is a snapshot on disk.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.directory.join(FILE).is_file()
    }

    fn set_aside(&self, name: &str, why: &str) {
        let from = self.directory.join(FILE);
        let to = super::path_aside(&from, name);
        match fs::rename(&from, &to) {
            Ok(()) => tracing::warn!(why, kept_as = %to.display(), "the snapshot can't be used and was set aside"),
            Err(error) => {
                tracing::warn!(why, path = %from.display(), %error, "the snapshot can't be used and can't be renamed");
            }
        }
    }

    /// Writes a snapshot of these slices. It replaces the last one if `is_valid` returns true after the last slice.
    /// Failures are counted. The log mentions the first of several failures, and the first success after them. Returns
    /// whether it was replaced.
    pub fn write(
        &self,
        head: &Identity,
        slices: impl Iterator<Item = Vec<u8>>,
        is_valid: impl FnOnce() -> bool,
    ) -> bool {
        let mut is_void = false;
        let outcome = replace_file(&self.directory, FILE, |file| {
            let written = file::write_slices(file, head, slices, self.bytes_max)?;
            is_void = !is_valid();
            if is_void { Err(io::Error::other("the table was replaced")) } else { Ok(written) }
        });
        if is_void {
            return false;
        }
        let failed = outcome.is_err();
        let failed_before = self.failing.swap(failed, Relaxed);
        match outcome {
            Ok((bytes, whole)) => {
                self.counts.written.fetch_add(1, Relaxed);
                self.counts.bytes.store(bytes, Relaxed);
                if !whole {
                    tracing::warn!(bytes, "the snapshot reached its maximum size: some keys are missing");
                }
                if failed_before {
                    tracing::info!(bytes, "snapshots are written again");
                }
            }
            Err(error) => {
                self.counts.failed.fetch_add(1, Relaxed);
                if !failed_before {
                    self.log_failure(&error);
                }
            }
        }
        !failed
    }

    fn log_failure(&self, error: &io::Error) {
        let directory = self.directory.display();
        tracing::error!(%directory, %error, "no snapshot could be written; the node goes on, and tries again");
    }

    /// Notes whether metered usage could be written. A failure counts like that of a snapshot. Returns whether the last
    /// write had failed.
    pub fn note_usage_written(&self, is_written: bool) -> bool {
        self.counts.failed.fetch_add((!is_written).into(), Relaxed);
        self.is_usage_failing.swap(!is_written, Relaxed)
    }

    /// Returns whether the last snapshot or the last metered usage could not be written.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.failing.load(Relaxed) || self.is_usage_failing.load(Relaxed)
    }

    /// Returns statistics of the snapshots written so far.
    #[must_use]
    pub fn written(&self) -> Written {
        let Counts { written, failed, bytes } = &self.counts;
        Written { written: written.load(Relaxed), failed: failed.load(Relaxed), bytes: bytes.load(Relaxed) }
    }
}

/// Returns the head of the last snapshot, which the node needs before it starts: for its incarnation, and for the key of
/// the hash. Returns `None` if there is no snapshot that a node of `cluster` may use.
#[must_use]
pub fn peek(directory: &Path, cluster: Option<&str>) -> Option<Identity> {
    file::peek(&directory.join(FILE), cluster)
}
