//! A thread that keeps one part of the data directory up to date. If the disk hangs, only this thread waits for it.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{DataDir, DataPart};

/// How often a caller that waits looks whether the disk hangs.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The time between two rounds of a [`Writer`], unless somebody asks for one.
#[derive(Clone, Copy, Debug)]
pub struct Pauses {
    /// After a round that has succeeded.
    pub usual: Duration,
    /// After a round that has failed.
    pub after_failure: Duration,
}

/// Repeats a job in rounds, until it is dropped.
#[derive(Debug)]
pub struct Writer(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    directory: Arc<DataDir>,
    part: DataPart,
    rounds: Mutex<Rounds>,
    asked: Condvar,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct Rounds {
    begun: u64,
    ended: u64,
    /// Whether the last round that has ended has failed.
    has_failed: bool,
    /// Whether the next round should begin without a pause.
    is_asked: bool,
    is_dropped: bool,
}

impl Writer {
    /// Starts the thread, with a pause. `job` runs only while this process has the directory's lock. Its argument is true if
    /// the directory is new to it: the file there is then missing, outdated, or was never read.
    ///
    /// # Errors
    /// The system provides no thread.
    pub fn start(
        directory: &Arc<DataDir>,
        part: DataPart,
        pauses: Pauses,
        job: impl FnMut(bool) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let directory = Arc::clone(directory);
        let rounds = Mutex::default();
        let shared = Arc::new(Shared { directory, part, rounds, asked: Condvar::new(), ended: Condvar::new() });
        let writer = Self(Arc::clone(&shared));
        thread::Builder::new().name("disk".to_owned()).spawn(move || shared.run(pauses, job))?;
        Ok(writer)
    }

    /// Asks for a round, and does not wait for it. A writer that has failed finishes its pause first.
    pub fn write_soon(&self) {
        let mut rounds = self.0.rounds.lock();
        if !rounds.has_failed {
            rounds.is_asked = true;
            self.0.asked.notify_one();
        }
    }

    /// Waits for a round that begins after this call, and returns whether it has succeeded. Returns false as soon as the
    /// writer has been waiting for the disk for `timeout`. So nobody waits once the disk hangs.
    pub fn write(&self, timeout: Duration) -> bool {
        let mut rounds = self.0.rounds.lock();
        let wanted = rounds.begun + 1;
        rounds.is_asked = true;
        self.0.asked.notify_one();
        while rounds.ended < wanted {
            if self.0.directory.waited(self.0.part) >= timeout {
                return false;
            }
            self.0.ended.wait_for(&mut rounds, LOOK_EVERY);
        }
        !rounds.has_failed
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.0.rounds.lock().is_dropped = true;
        self.0.asked.notify_one();
    }
}

impl Shared {
    fn run(&self, pauses: Pauses, mut job: impl FnMut(bool) -> io::Result<()>) {
        let mut rounds = self.rounds.lock();
        loop {
            let next = Instant::now() + if rounds.has_failed { pauses.after_failure } else { pauses.usual };
            self.asked.wait_while_until(&mut rounds, |rounds| !rounds.is_asked && !rounds.is_dropped, next);
            if rounds.is_dropped {
                return;
            }
            rounds.is_asked = false;
            rounds.begun += 1;
            let has_succeeded = MutexGuard::unlocked(&mut rounds, || self.directory.run_round(self.part, &mut job));
            rounds.has_failed = !has_succeeded;
            rounds.ended += 1;
            self.ended.notify_all();
        }
    }
}
