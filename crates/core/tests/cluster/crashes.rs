//! Tests that counts survive crashes, long partitions, floods of keys, and restarts from snapshots.

use std::sync::Arc;

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::internals::escrow::share::WHOLE;
use spillgate_core::limit::{Accuracy, Algorithm, Origin, Rule};

use crate::network::{Cluster, FORGET, MS, SECOND, limit, limits};

/// For each algorithm: three nodes on four machines, at which `customer` has used 300 of 1000.
fn clusters() -> impl Iterator<Item = Cluster> {
    Algorithm::ALL.into_iter().map(|algorithm| {
        let mut cluster = Cluster::new(4, limits(limit(algorithm, "1000/365d", Accuracy::Strict)));
        cluster.start_all(&vec![Default::default(); 3]);
        (0..3).for_each(|i| spend(&mut cluster, i, 100));
        cluster
    })
}

fn spend(cluster: &mut Cluster, i: usize, cost: u64) {
    assert!(cluster.request(i, "customer", cost, SECOND).allowed);
    cluster.run(100 * MS);
}

/// Asserts what `customer` has left, by `remaining` at every node and by taking it. A new key has everything.
fn assert_left(mut cluster: Cluster, left: u64) {
    cluster.run(2 * SECOND);
    let first = cluster.up()[0];
    for (key, left) in [("customer", left), ("newcomer", 1000)] {
        cluster.up().into_iter().for_each(|i| assert_eq!(cluster.remaining(i, key), left, "{key} at node {i}"));
        assert!(cluster.request(first, key, left, SECOND).allowed, "{key}");
        assert!(!cluster.request(first, key, 1, SECOND).allowed, "{key}");
    }
}

#[test]
fn a_quota_survives_a_crash_of_each_node() {
    for mut cluster in clusters() {
        for i in 0..3 {
            cluster.crash(i);
            cluster.start(i);
            cluster.settle();
        }
        assert_left(cluster, 700);
    }
}

#[test]
fn a_survivor_passes_on_counts_that_only_it_has_received() {
    for mut cluster in clusters() {
        cluster.cut(2, 0);
        spend(&mut cluster, 2, 50);
        cluster.crash(2);
        cluster.run(FORGET);
        assert_left(cluster, 650);
    }
}

#[test]
fn a_node_that_joins_while_a_member_is_silent_borrows_tokens() {
    for mut cluster in clusters() {
        cluster.crash(2);
        cluster.start(3);
        cluster.run(500 * MS);
        assert!(cluster.node(3).summary().is_guest);
        spend(&mut cluster, 3, 200);
        cluster.run(FORGET);
        assert_left(cluster, 500);
    }
}

#[test]
fn the_grants_of_both_sides_of_a_long_partition_add_up() {
    for mut cluster in clusters() {
        for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
            cluster.cut(from, to);
        }
        cluster.run(FORGET + SECOND);
        spend(&mut cluster, 0, 250);
        spend(&mut cluster, 1, 400);
        cluster.heal();
        assert_left(cluster, 50);
    }
}

#[test]
fn counts_survive_a_start_in_which_the_oldest_snapshot_comes_first() {
    for mut cluster in clusters() {
        let oldest = cluster.saved(0);
        cluster.leave(0);
        spend(&mut cluster, 1, 200);
        let saved = [oldest, cluster.saved(1), cluster.saved(2)];
        (1..3).for_each(|i| cluster.crash(i));
        // the secret has been rotated
        cluster.hash_key = [9; 16];
        for (i, saved) in saved.iter().enumerate() {
            cluster.start_from(i, saved);
            cluster.settle();
            spend(&mut cluster, i, 10);
        }
        cluster.start(3);
        assert_left(cluster, 470);
    }
}

#[test]
fn closed_slices_of_a_fast_limit_are_widened_if_a_member_dies_during_a_recount() {
    let shares_after = |rate, wait| {
        let mut cluster = Cluster::new(4, limits(limit(Algorithm::TokenBucket, rate, Accuracy::Strict)));
        cluster.start_all(&vec![Default::default(); 3]);
        cluster.start(3);
        cluster.run_until(|cluster| cluster.node(0).summary().is_closed);
        cluster.hold(2, 0);
        cluster.crash(2);
        cluster.run(wait);
        let slice =
            cluster.node(0).audit().slice(LimitRef::Named("api"), "customer", cluster.present(0)).expect("a limit");
        WHOLE / slice.share.min(WHOLE / 2).saturating_sub(10)
    };
    assert_eq!([100 * MS, 2 * SECOND].map(|wait| shares_after("1000/s", wait)), [12, 4]);
    assert_eq!(shares_after("1000/365d", 2 * SECOND), 12);
}

/// Node 0 lends a share of each of the keys, and has room for only some of them.
#[test]
fn a_flood_of_keys_costs_no_count_of_another_limit_and_duplicates_no_share() {
    let mut cluster = Cluster::new(2, limits(limit(Algorithm::FixedWindow, "1000/365d", Accuracy::Strict)));
    for (i, max_keys) in [100, 10_000].into_iter().enumerate() {
        cluster.max_keys = max_keys;
        cluster.start(i);
    }
    cluster.settle();
    spend(&mut cluster, 0, 300);
    let rule = limit(Algorithm::FixedWindow, "10/365d", Accuracy::Strict);
    let rule = Arc::new(Rule::new("flood", Origin::Inline, rule).expect("a rule"));
    let keys: Vec<String> = (0..500).map(|key| key.to_string()).collect();
    let shares = |cluster: &Cluster, key: &str| -> u64 {
        let share =
            |i| cluster.node(i).audit().slice(LimitRef::Inline(&rule), key, cluster.present(i)).expect("a rule").share;
        u64::from(share(0)) + u64::from(share(1))
    };
    for key in &keys {
        cluster.ask(1, &Check { limit: LimitRef::Inline(&rule), key, cost: 8, priority: "normal" });
        cluster.run(MS / 4);
    }
    assert!(keys.iter().all(|key| shares(&cluster, key) <= WHOLE.into()));
    cluster.run(5 * SECOND);
    assert!(keys.iter().all(|key| shares(&cluster, key) == u64::from(WHOLE)));
    assert_left(cluster, 700);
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
