//! Opens the data directory when the node starts, without waiting forever for a disk that hangs.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::{DataDir, HANGS_AFTER};

/// How long to wait for the previous process, which may still write its last snapshot.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to try the lock.
const RETRY_EVERY: Duration = Duration::from_millis(50);

/// Why a data directory can't be used.
#[derive(Debug, thiserror::Error)]
pub enum InUse {
    /// Another process uses the directory.
    #[error(
        "data_dir {0:?} is in use by another process: give each node a directory of its own, with --data-dir or [node] data_dir"
    )]
    Taken(PathBuf),
    /// The directory can't be created or opened, or its disk does not respond.
    #[error(
        "data_dir {path:?} can't be used: {source}; make a directory that this user may write to, or give it and the \
         directories on its way to this user (`chown -R`)"
    )]
    Unusable {
        /// The path of the directory.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
}

impl DataDir {
    /// Locks the directory for this process, and runs `look` on it. Creates the directory if it doesn't exist. After a
    /// success, the caller must read all parts. After an error, their writers are told that the directory is new.
    ///
    /// # Errors
    /// [`InUse`].
    pub async fn open<T: Send + 'static>(
        self: &Arc<Self>,
        look: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, InUse> {
        let unusable = |source| InUse::Unusable { path: self.path.clone(), source };
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while let Err(error) = self.unless_hanging(Self::keep_locked).await {
            match error.kind() {
                ErrorKind::ResourceBusy if Instant::now() < deadline => sleep(RETRY_EVERY).await,
                ErrorKind::ResourceBusy => return Err(InUse::Taken(self.path.clone())),
                _ => return Err(unusable(error)),
            }
        }
        let found = self.unless_hanging(look).await.map_err(unusable)?;
        for state in &self.parts {
            state.lock().is_new = false;
        }
        Ok(found)
    }

    /// Runs `work` on a thread, which stays behind if the disk hangs.
    ///
    /// # Errors
    /// That of `work`, or the disk hangs.
    pub async fn unless_hanging<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let directory = Arc::clone(self);
        match timeout(HANGS_AFTER, spawn_blocking(move || work(&directory))).await {
            Ok(done) => done?,
            Err(_) => Err(io::Error::other(format!("the disk has not answered for {} s", HANGS_AFTER.as_secs()))),
        }
    }
}
