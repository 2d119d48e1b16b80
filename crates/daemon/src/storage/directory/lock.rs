//! Locks a data directory, so that only one process uses it.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use crate::storage::files::LOCK;

/// The lock of a directory, until it is dropped.
///
/// It is on the directory itself, because a full disk may have no room for a file. On NFS, that lock holds only for this
/// machine. So a file is locked too, if it can be created.
#[derive(Debug)]
pub(super) struct Lock {
    _handles: (File, Option<File>),
    directory: Metadata,
}

impl Lock {
    /// Locks the directory at `path`, and creates it if it doesn't exist. An error of the kind `ResourceBusy` means that
    /// another process holds the lock.
    pub(super) fn take(path: &Path) -> io::Result<Self> {
        // an attempt to create an existing directory may wait for a disk that can still be read
        if !path.is_dir() {
            if path.exists() {
                let text = format!("{} is a file, not a directory; move it away", path.display());
                return Err(io::Error::new(ErrorKind::NotADirectory, text));
            }
            DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        }
        let handle = File::open(path)?;
        check_locked(handle.try_lock(), path)?;

        let locked = lock_file(&path.join(LOCK));
        let (file, outcome) = locked.map_or((None, Ok(())), |(file, outcome)| (Some(file), outcome));
        check_locked(outcome, path)?;
        Ok(Self { directory: handle.metadata()?, _handles: (handle, file) })
    }

    /// Whether `path` still leads to the locked directory. That may have been removed, or another disk may be mounted there.
    pub(super) fn covers(&self, path: &Path) -> io::Result<bool> {
        match fs::metadata(path) {
            Ok(found) => Ok((found.dev(), found.ino()) == (self.directory.dev(), self.directory.ino())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Creates the file, and tries to lock it. `None` if it can't be opened.
///
/// A file that is open for writing keeps its disk from being mounted read-only. So that is only done if the file system
/// needs it for the lock, as NFS does.
fn lock_file(path: &Path) -> Option<(File, Result<(), TryLockError>)> {
    let open_for_writing = || OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path);
    let file = File::open(path).or_else(|_| open_for_writing().map(drop).and_then(|()| File::open(path))).ok()?;

    match file.try_lock() {
        Err(TryLockError::Error(_)) => {
            let file = open_for_writing().ok()?;
            let outcome = file.try_lock();
            Some((file, outcome))
        }
        outcome => Some((file, outcome)),
    }
}

fn check_locked(outcome: Result<(), TryLockError>, directory: &Path) -> io::Result<()> {
    match outcome {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::new(ErrorKind::ResourceBusy, "it is in use by another process"))
        }
        // some network file systems don't support locks
        Err(TryLockError::Error(error)) => {
            tracing::warn!(directory = %directory.display(), %error, "the data directory can't be locked");
            Ok(())
        }
    }
}

/// Whether a process has the lock of the directory at `path`. Nothing is created.
#[must_use]
pub fn is_locked(path: &Path) -> bool {
    let is_taken =
        |path| File::open(path).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)));
    is_taken(path.to_owned()) || is_taken(path.join(LOCK))
}
