//! Locks a data directory, so that only one process uses it.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// How long to wait for the previous process, which may still write its last snapshot.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to try the lock.
const RETRY_EVERY: Duration = Duration::from_millis(50);

/// Why a data directory can't be used.
#[derive(Debug, thiserror::Error)]
pub enum InUse {
    /// Another process uses the directory.
    #[error("data_dir {0:?} is in use by another process: give each node a directory of its own")]
    Taken(PathBuf),
    /// The directory can't be created or opened.
    #[error("data_dir {path:?} can't be used: {source}; make a directory that this user may write to")]
    Unusable {
        /// The path of the directory.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
}

/// Locks the directory for this process, until the returned file is closed. Creates the directory if it doesn't exist.
///
/// # Errors
/// [`InUse`].
pub async fn lock_directory(directory: &Path) -> Result<File, InUse> {
    let unusable = |source| InUse::Unusable { path: directory.to_owned(), source };
    // an existing directory keeps its mode
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(unusable)?;
    // locks the directory itself, because a lock file would need free space on the disk
    let handle = File::open(directory).map_err(unusable)?;
    lock(directory, &handle).await?;
    // only after locking: the test file has the name of the snapshot that the previous process may still be writing
    may_write(directory).map_err(unusable)?;
    Ok(handle)
}

/// Waits until no other process holds the lock.
async fn lock(directory: &Path, handle: &File) -> Result<(), InUse> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match handle.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => sleep(RETRY_EVERY).await,
            Err(TryLockError::WouldBlock) => return Err(InUse::Taken(directory.to_owned())),
            // some network file systems don't support locks
            Err(TryLockError::Error(error)) => {
                tracing::warn!(directory = %directory.display(), %error, "the data directory can't be locked");
                return Ok(());
            }
        }
    }
}

/// Checks whether this user may write to the directory. A full disk is no error, because the node can start without
/// snapshots.
fn may_write(directory: &Path) -> io::Result<()> {
    let probe = directory.join(format!("{}.tmp", super::FILE));
    match File::create(&probe).and_then(|_| fs::remove_file(&probe)) {
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) => Err(error),
        _ => Ok(()),
    }
}
