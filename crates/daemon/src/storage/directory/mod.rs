//! The data directory, and the state of the disk that it is on.
//!
//! After the start, only the threads of the [`Writer`]s touch the disk. Each of their rounds goes through [`DataDir`], which
//! makes sure that this process has the lock, and knows which rounds fail or hang.

mod lock;
mod start;
#[cfg(test)]
mod tests;
mod writer;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use lock::Lock;
pub use lock::is_locked;
pub use start::InUse;
pub use writer::{Pauses, Writer};

/// A disk that has not responded for this long counts as hanging.
pub const HANGS_AFTER: Duration = Duration::from_secs(5);
/// The file that shows whether the directory can be written.
const PROBE: &str = "spillgate.tmp";

/// A part of the data directory that has a [`Writer`] of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataPart {
    /// The directory itself.
    Directory,
    /// The log of limits, settings and bans.
    Records,
    /// The log of metered usage.
    Usage,
    /// The snapshot.
    Snapshot,
    /// The journal of denials and changes.
    Journal,
    /// The events for webhooks.
    Events,
}

impl DataPart {
    const ALL: [Self; 6] = [Self::Directory, Self::Records, Self::Usage, Self::Snapshot, Self::Events, Self::Journal];

    /// What the log says when the part begins to fail, and when that is over.
    const fn messages(self) -> (&'static str, &'static str) {
        match self {
            Self::Directory => ("data_dir can't be used", "data_dir can be used again"),
            Self::Records => {
                ("limits, settings or bans can't be written", "limits, settings and bans are written again")
            }
            Self::Usage => ("metered usage can't be written", "metered usage is written again"),
            Self::Snapshot => ("no snapshot could be written", "snapshots are written again"),
            Self::Journal => ("the journal can't be saved", "the journal is saved again"),
            Self::Events => ("events can't be saved", "events are saved again"),
        }
    }
}

/// The state of one [`DataPart`].
#[derive(Debug, Default)]
struct State {
    /// Whether a directory has been locked that the part has neither been read from nor written to.
    is_new: bool,
    /// When the present round began or last made progress. `None` between rounds.
    waits_since: Option<Instant>,
    /// Why the last round has failed.
    error: Option<String>,
    failures: u64,
}

/// A node's data directory. A method that may wait for the disk says so.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// This is the only mutex that is held while a thread waits for the disk.
    lock: Mutex<Option<Lock>>,
    parts: [Mutex<State>; DataPart::ALL.len()],
    files_set_aside: Mutex<Vec<String>>,
    /// Whether the log has said that the disk hangs.
    was_hanging: AtomicBool,
}

impl DataDir {
    /// The directory at `path`, which is not locked yet.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            lock: Mutex::default(),
            parts: Default::default(),
            files_set_aside: Mutex::default(),
            was_hanging: AtomicBool::new(false),
        }
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    const fn state(&self, part: DataPart) -> &Mutex<State> {
        &self.parts[part as usize]
    }

    /// Makes sure that the directory exists, and that this process has its lock. Waits for the disk.
    fn keep_locked(&self) -> io::Result<()> {
        let mut held = self.lock.lock();
        if let Some(lock) = &*held
            && lock.covers(&self.path)?
        {
            return Ok(());
        }
        if held.replace(Lock::take(&self.path)?).is_some() {
            tracing::warn!(directory = %self.path.display(), "data_dir was removed or replaced: all files are written anew");
        }
        for state in &self.parts {
            state.lock().is_new = true;
        }
        Ok(())
    }

    /// Runs one round of `part`, and returns whether it has succeeded. The log mentions the first of several failures, and
    /// the first success after them.
    fn run_round(&self, part: DataPart, job: impl FnOnce(bool) -> io::Result<()>) -> bool {
        self.note_progress(part);
        let outcome = self.keep_locked().and_then(|()| {
            let is_new = std::mem::take(&mut self.state(part).lock().is_new);
            job(is_new)
        });

        let mut state = self.state(part).lock();
        let has_failed_before = state.error.is_some();
        state.waits_since = None;
        state.error = outcome.as_ref().err().map(io::Error::to_string);
        state.failures += u64::from(outcome.is_err());
        drop(state);

        let (fails, works) = part.messages();
        let directory = self.path.display();
        match &outcome {
            // these two have no counts, and a disk that fails makes the others log an error anyway
            Err(error) if !has_failed_before && matches!(part, DataPart::Journal | DataPart::Events) => {
                tracing::warn!(%directory, %error, "{fails}; the node goes on, and tries again");
            }
            Err(error) if !has_failed_before => {
                tracing::error!(%directory, %error, "{fails}; the node goes on, and tries again");
            }
            Ok(()) if has_failed_before => tracing::info!("{works}"),
            _ => {}
        }
        outcome.is_ok()
    }

    /// Notes that a long round of `part` has not got stuck so far.
    pub fn note_progress(&self, part: DataPart) {
        self.state(part).lock().waits_since = Some(Instant::now());
    }

    /// For how long `part` has been waiting for the disk.
    fn waited(&self, part: DataPart) -> Duration {
        self.state(part).lock().waits_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// For how long the disk has not responded, if that is at least [`HANGS_AFTER`].
    fn hanging_for(&self) -> Option<Duration> {
        DataPart::ALL.into_iter().map(|part| self.waited(part)).max().filter(|waited| *waited >= HANGS_AFTER)
    }

    /// Logs when the disk begins to hang, and when that is over. Call this about every second.
    pub fn log_hanging(&self) {
        let is_hanging = self.hanging_for().is_some();
        let directory = self.path.display();
        match (self.was_hanging.swap(is_hanging, Relaxed), is_hanging) {
            (false, true) => {
                tracing::error!(%directory, "the disk has not answered for some seconds; the node goes on without it")
            }
            (true, false) => tracing::info!(%directory, "the disk answers again"),
            _ => {}
        }
    }

    /// Whether the last round of `part` has failed, or the present one hangs.
    #[must_use]
    pub fn is_failing(&self, part: DataPart) -> bool {
        self.waited(part) >= HANGS_AFTER || self.state(part).lock().error.is_some()
    }

    /// How many rounds of `part` have failed.
    #[must_use]
    pub fn failures(&self, part: DataPart) -> u64 {
        self.state(part).lock().failures
    }

    /// What is wrong with the disk, in words. `None` if no part is failing.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        if let Some(time) = self.hanging_for() {
            return Some(format!("the disk has not answered for {} s", time.as_secs()));
        }
        let error =
            |part: DataPart| Some(format!("{}: {}", part.messages().0, self.state(part).lock().error.as_ref()?));
        DataPart::ALL.into_iter().find_map(error)
    }

    /// Checks whether this user may write to the directory. A full disk is no error, because a node can start without
    /// snapshots. Waits for the disk.
    ///
    /// # Errors
    /// The system's error.
    pub fn check_writable(&self) -> io::Result<()> {
        let probe = self.path.join(PROBE);
        match File::create(&probe).and_then(|_| fs::remove_file(&probe)) {
            Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) => {
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Whether the directory exists, and has more than its lock. Waits for the disk.
    ///
    /// # Errors
    /// The system's error.
    pub fn has_files(&self) -> io::Result<bool> {
        match fs::read_dir(&self.path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(false),
            files => Ok(files?.any(|file| !file.is_ok_and(|file| file.file_name() == super::files::LOCK))),
        }
    }

    /// Reads the directory for [`Self::files_set_aside`]. Waits for the disk.
    pub fn list_files(&self) {
        let names = super::aside::files_set_aside(&self.path);
        *self.files_set_aside.lock() = names;
    }

    /// The names of the files that a node has set aside, as [`Self::list_files`] has last found them.
    #[must_use]
    pub fn files_set_aside(&self) -> Vec<String> {
        self.files_set_aside.lock().clone()
    }
}
