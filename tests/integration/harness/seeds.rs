//! Runs the seeds of a random test with real daemons. A seed determines the requests and the faults, but not how the
//! processes are scheduled.

/// Runs `trial` for each seed in a runtime of its own, for `at_once` seeds at a time. See [`spillgate_seeds::run`].
pub fn run(at_once: usize, usual: std::ops::Range<u64>, trial: impl AsyncFn(u64) + Sync) {
    spillgate_seeds::run_at_once(at_once, usual, |seed| {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(trial(seed));
    });
}

/// The rounds of faults in a test of chaos. `SPILLGATE_CHAOS_ROUNDS` replaces the `usual` number.
pub fn rounds(usual: u64) -> u64 {
    std::env::var("SPILLGATE_CHAOS_ROUNDS").map_or(usual, |text| text.parse().expect("a number of rounds"))
}
