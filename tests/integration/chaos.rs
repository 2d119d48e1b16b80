//! Five daemons under load, with the faults of [`chaos`].

use spillgate_harness::{chaos, seeds};

#[test]
fn random_faults_break_no_promise_of_five_daemons() {
    seeds::run(1, 1..2, async |seed| chaos::run(seed, false).await);
}
