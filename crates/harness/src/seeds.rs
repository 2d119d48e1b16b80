//! Runs the seeds of a random test with real daemons. A seed determines the requests and the faults, but not how the
//! processes are scheduled.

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
    spillgate_seeds::run_at_once(at_once, usual, |seed| {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(trial(seed));
    });
}

/// The rounds of faults in a test of chaos. `SPILLGATE_CHAOS_ROUNDS` replaces the `usual` number.
pub fn rounds(usual: u64) -> u64 {
    std::env::var("SPILLGATE_CHAOS_ROUNDS").map_or(usual, |text| text.parse().expect("a number of rounds"))
}
