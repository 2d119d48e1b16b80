//! Tests of clusters in virtual time: what their nodes hold and grant together.
#![allow(clippy::unwrap_used, clippy::panic)] // clippy allows these in test functions, but not in their helpers

mod backups;
mod ban_steps;
mod batches;
mod broken_links;
mod callers;
mod central;
mod charges;
mod clocks;
mod cold_starts;
mod concurrency;
mod counters;
mod crashes;
mod crowds;
mod definitions;
mod disk;
mod doubts;
mod enforcing;
mod expiring;
mod fairness;
mod faults;
mod few;
mod finality;
mod full_bills;
mod full_tables;
mod held_back;
mod holders;
mod idempotency;
mod imports;
mod invalid_requests;
mod large;
mod late_changes;
mod leaky_queues;
mod lease_batches;
mod members;
mod metered_resets;
mod metered_restarts;
mod metering;
mod mixed;
mod network;
mod old_disks;
mod options;
mod outages;
mod owed;
mod own_trouble;
mod pauses;
mod plans;
mod provisional;
mod quota;
mod recount;
mod refilled;
mod rejoining;
mod reload;
mod reservations;
mod resting;
mod saved_changes;
mod shares;
mod small_limits;
mod snapshots;
mod stalls;
mod takeover;
mod throttled;
mod uneven;
mod unsent;
mod waiting;
mod within_limit;

use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngSeed, TestCaseResult, TestRunner};

/// Tests the one value that `strategy` draws from `seed`. If that fails, the message has the simplest value that fails.
pub fn draw_and_test<S: Strategy>(seed: u64, strategy: &S, test: impl Fn(S::Value) -> TestCaseResult) {
    let config = Config {
        cases: 1,
        max_shrink_iters: 2000,
        rng_seed: RngSeed::Fixed(seed),
        failure_persistence: None,
        ..Config::default()
    };
    if let Err(error) = TestRunner::new(config).run(strategy, test) {
        panic!("{error}");
    }
}
