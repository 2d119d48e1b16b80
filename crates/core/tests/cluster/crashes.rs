//! Tests of what a crash costs, and for how long.

use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Accuracy, Algorithm};

use crate::network::{Cluster, EPOCH, FORGET, MS, SECOND, limit, limits};

const MINUTE: u64 = 60 * SECOND;

/// Three nodes, of which one has crashed and started again half a second ago.
fn restarted(algorithm: Algorithm, rate: &str) -> Cluster {
    let mut cluster = Cluster::formed(3, limits(limit(algorithm, rate, Accuracy::Strict)));
    cluster.crash(2);
    cluster.start(2);
    cluster.settle();
    cluster
}

fn is_granted(cluster: &mut Cluster, key: &str, cost: u64) -> bool {
    cluster.request(0, key, cost, 50 * MS).allowed
}

#[test]
fn a_crash_costs_no_tokens_of_the_next_fixed_window() {
    let mut cluster = restarted(Algorithm::FixedWindow, "90/m");
    cluster.run(MINUTE - (EPOCH + cluster.now) % MINUTE - SECOND);
    assert!(!is_granted(&mut cluster, "before", 61));
    cluster.run(SECOND);
    assert!(is_granted(&mut cluster, "after", 90));
}

#[test]
fn later_restarts_do_not_carry_a_loss_into_the_next_fixed_window() {
    let mut cluster = restarted(Algorithm::FixedWindow, "90/m");
    for i in (0..3).cycle().take(12) {
        cluster.run(10 * SECOND);
        cluster.leave(i);
        cluster.start(i);
        cluster.settle();
    }
    assert!(is_granted(&mut cluster, "k", 90));
}

#[test]
fn lost_tokens_of_unused_keys_come_back_as_used_ones_do() {
    for (algorithm, full_after) in [(Algorithm::TokenBucket, 40), (Algorithm::SlidingWindow, 44)] {
        let mut cluster = restarted(algorithm, "90/40s");
        cluster.run(39 * SECOND);
        assert!(!is_granted(&mut cluster, "before", 90), "{algorithm:?}");
        cluster.run((full_after - 39) * SECOND);
        assert!(is_granted(&mut cluster, "after", 90), "{algorithm:?}");
    }
}

#[test]
fn a_reset_brings_lost_tokens_back() {
    let mut cluster = restarted(Algorithm::FixedWindow, "90/d");
    cluster.call(0, |node, now, _| node.reset(LimitRef::Named("api"), "k", now)).expect("a limit");
    cluster.run(3 * SECOND);
    assert!(is_granted(&mut cluster, "k", 90));
}

#[test]
fn messages_for_a_forgotten_node_do_not_pile_up() {
    let mut cluster = Cluster::formed(2, limits(limit(Algorithm::TokenBucket, "90/s", Accuracy::Strict)));
    cluster.crash(1);
    let reset = |cluster: &mut Cluster| {
        for key in 0..1000 {
            cluster.call(0, |node, now, _| node.reset(LimitRef::Named("api"), &key.to_string(), now)).expect("a limit");
        }
    };
    reset(&mut cluster);
    cluster.run(FORGET + SECOND);
    cluster.sent = (0, 0);
    reset(&mut cluster);
    cluster.run(5 * SECOND);
    assert!(cluster.sent.1 < 5000, "more than keep-alives: {:?}", cluster.sent);
}
