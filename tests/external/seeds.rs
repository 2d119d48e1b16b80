//! Runs the seeds of a random test with real daemons. A seed determines the requests and the faults, but not how the
//! processes are scheduled.

use spillgate_harness::chaos::block_on;
use tokio::sync::{RwLock, RwLockWriteGuard};

/// Each running random test holds this for reading.
static RUNNING: RwLock<()> = RwLock::const_new(());

/// Waits until no random test runs, and lets none begin while the guard exists. These tests keep dozens of processes busy,
/// so a test beside them can get a hundredth of a core. That is too little for work that must end within a timeout.
pub async fn exclude() -> RwLockWriteGuard<'static, ()> {
    RUNNING.write().await
}

/// Runs `trial` for each seed in a runtime of its own, for `at_once` seeds at a time. See [`spillgate_seeds::run`].
pub fn run(at_once: usize, usual: std::ops::Range<u64>, trial: impl AsyncFn(u64) + Sync) {
    let _running = RUNNING.blocking_read();
    spillgate_seeds::run_at_once(at_once, usual, |seed| block_on(trial(seed)));
}
