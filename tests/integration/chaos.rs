//! Five daemons under load, with the faults of [`chaos`].

use spillgate_harness::chaos;

#[test]
fn random_faults_break_no_promise_of_five_daemons() {
    spillgate_seeds::run_at_once(1, 1..2, |seed| chaos::block_on(chaos::run(seed, false)));
}
