//! Tests that a dead machine or a broken link stops no other node.

use spillgate_core::decision::{LimitRef, Reason};
use spillgate_core::limit::{Accuracy, Algorithm, Limits, OnPartition, RuleSpec};
use spillgate_core::time::Nanos;

use crate::holders::wanted;
use crate::network::{Cluster, FORGET, MS, SECOND, Snapshot, limit, limits};

const MINUTE: u64 = 60 * SECOND;

/// That many nodes on 16 machines, which forget each other after a minute.
fn patient(nodes: usize, limits: Limits) -> Cluster {
    let mut cluster = Cluster::new(16, limits);
    cluster.forget_after = MINUTE;
    cluster.start_all(&vec![Snapshot::default(); nodes]);
    cluster
}

fn quota(nodes: usize) -> Cluster {
    patient(nodes, limits(limit(Algorithm::FixedWindow, "900/365d", Accuracy::Strict)))
}

fn slots(concurrency: u64, accuracy: Accuracy) -> Limits {
    limits(limit(Algorithm::FixedWindow, &format!("{concurrency} at once"), accuracy))
}

#[test]
fn a_rolling_restart_removes_a_dead_node_early_and_keeps_the_counts() {
    for (nodes, gap) in [(3, 0), (3, 4 * SECOND), (5, 0), (5, SECOND), (9, 500 * MS)] {
        let mut cluster = quota(nodes);
        assert!(cluster.request(nodes - 1, "k", 300, SECOND).allowed);
        cluster.run(SECOND);
        cluster.crash(nodes - 1);
        for i in 0..nodes - 1 {
            cluster.restart(i);
            cluster.run(500 * MS + gap);
        }
        cluster.run(3 * SECOND);
        assert_eq!((cluster.ready(), cluster.exhaust(&[0], "k")), (cluster.up(), 600), "{nodes} nodes, {gap} ns");
    }
}

#[test]
fn a_lock_that_a_dead_node_has_granted_survives_a_rolling_restart() {
    let mut cluster = patient(3, slots(1, Accuracy::Strict));
    let lease = cluster.take(2, 1).unwrap();
    cluster.run(SECOND);
    cluster.crash(2);
    for i in 0..2 {
        cluster.restart(i);
        cluster.run(1200 * MS);
    }
    cluster.run(2 * SECOND);
    assert!(cluster.take(0, 1).is_err() && (0..2).all(|i| cluster.held(i) == [lease]));
}

#[test]
fn a_node_that_restarted_in_a_removed_minority_gets_all_counts_after_the_partition() {
    let mut cluster = quota(5);
    [0, 1].into_iter().for_each(|i| (2..5).for_each(|other| cluster.cut_link(i, other)));
    for i in [0, 2, 3] {
        assert!(cluster.request(i, "k", 100, SECOND).allowed);
        cluster.restart(i);
        cluster.run(4 * SECOND);
    }
    assert_eq!(cluster.node(4).summary().members, 3);
    cluster.heal();
    cluster.settle();
    assert_eq!((cluster.agreed(), cluster.exhaust(&[0], "k")), (600, 600));
}

/// Nodes 0 and 2 restart during the partition, so each side lacks one run of the other. Node 5 then meets both sides.
#[test]
fn a_node_of_the_smaller_side_gets_all_counts_if_a_joining_node_meets_both_sides_first() {
    for (later, [first, second]) in (0..10).flat_map(|n| [(n * MS, [2, 0]), (n * MS, [0, 2])]) {
        let mut cluster = Cluster::new(6, limits(limit(Algorithm::FixedWindow, "900/365d", Accuracy::Strict)));
        cluster.start_all(&vec![Snapshot::default(); 5]);
        [0, 1].into_iter().for_each(|i| (2..5).for_each(|other| cluster.cut_link(i, other)));
        assert!(cluster.check(2, "k", 100).allowed);
        [0, 2].into_iter().for_each(|i| cluster.restart(i));
        cluster.run(SECOND);
        cluster.crash(1);
        cluster.run(4 * FORGET);
        cluster.boot(5, &Snapshot::default());
        cluster.introduce(5, first);
        cluster.run(later);
        cluster.introduce(5, second);
        cluster.run(10 * MS);
        (3..5).for_each(|other| cluster.introduce(5, other));
        cluster.heal();
        cluster.run(3 * SECOND);
        assert_eq!((cluster.agreed(), cluster.exhaust(&[0], "k")), (800, 800), "node {second}, {later} ns later");
    }
}

/// The paused node's list still has the dead member, and lacks node 5. It hears from node 5 first.
#[test]
fn a_node_that_was_paused_while_another_was_replaced_rejoins_at_once() {
    let mut cluster = Cluster::new(6, limits(limit(Algorithm::FixedWindow, "900/365d", Accuracy::Strict)));
    cluster.start_all(&vec![Snapshot::default(); 5]);
    cluster.pause(0, 2 * FORGET);
    cluster.crash(1);
    (2..5).for_each(|old| cluster.hold(old, 0));
    cluster.run(FORGET + SECOND);
    cluster.cut_link(0, 5);
    cluster.start(5);
    cluster.run(FORGET - SECOND + 50 * MS);
    cluster.heal();
    (2..5).for_each(|old| cluster.hold(old, 0));
    cluster.run(100 * MS);
    cluster.heal();
    cluster.settle();
    assert_eq!(cluster.node(0).summary().members, 5);
}

#[test]
fn a_silent_member_keeps_its_share_while_half_of_the_shares_respond() {
    let mut cluster = quota(6);
    cluster.isolate(5);
    cluster.restart(0);
    cluster.restart(1);
    cluster.run(50 * SECOND);
    assert_eq!([cluster.exhaust(&[0, 1, 2, 3, 4], "k"), cluster.exhaust(&[5], "k")], [450, 150]);
}

#[test]
fn a_minority_removes_no_member_early_and_its_nodes_that_cannot_borrow_are_not_ready() {
    let mut cluster = quota(5);
    [0, 1].into_iter().for_each(|i| (2..5).for_each(|other| cluster.cut_link(i, other)));
    cluster.restart(0);
    cluster.run(2 * SECOND);
    assert_eq!(cluster.ready(), [0, 1, 2, 3, 4]);
    cluster.leave(1);
    cluster.run(30 * SECOND);
    assert_eq!((cluster.ready(), cluster.exhaust(&[0], "k")), (vec![2, 3, 4], 0));
}

#[test]
fn no_share_is_out_of_reach_for_much_longer_than_forget_after_while_machines_vanish() {
    for is_replaced in [false, true] {
        let mut cluster = quota(10);
        for n in 0..5 {
            cluster.crash(n);
            is_replaced.then(|| cluster.start(10 + n));
            cluster.run(39 * SECOND);
            let granted = cluster.exhaust(&[9], &format!("new{n}"));
            // only the machine that has just vanished may be missing
            assert!(granted >= 750, "{granted} after {n} machines");
            cluster.run(SECOND);
        }
    }
}

#[test]
fn one_end_of_a_broken_link_is_excluded_until_the_link_works() {
    for nodes in [3, 4, 8] {
        let mut cluster = quota(nodes);
        assert!(cluster.request(2, "k", 300, SECOND).allowed);
        cluster.cut_link(0, 2);
        cluster.run(55 * SECOND);
        assert_eq!(cluster.ready().len(), nodes);
        for n in 0..6 {
            cluster.run(30 * SECOND);
            assert_eq!(cluster.ready(), (0..nodes).filter(|i| *i != 2).collect::<Vec<_>>());
            assert_eq!(cluster.exhaust(&[0, 2], &format!("new{n}")), 900);
        }
        for i in [1, 2] {
            let links = cluster.node(i).broken_links(cluster.present(i).at);
            let named: Vec<_> = links.iter().map(|link| (&*link.node, &*link.peer, link.is_out)).collect();
            assert_eq!(named, [("n2", "n0", true)], "at node {i}");
        }
        cluster.heal();
        cluster.settle();
        assert_eq!((cluster.ready().len(), cluster.exhaust(&[2], "k")), (nodes, 600));
    }
}

#[test]
fn the_node_with_more_broken_links_is_excluded_even_if_it_is_the_oldest() {
    let mut cluster = quota(7);
    (2..7).for_each(|other| cluster.cut_link(0, other));
    cluster.run(3 * MINUTE);
    assert_eq!((cluster.ready(), cluster.exhaust(&[6], "k")), (vec![1, 2, 3, 4, 5, 6], 900));
}

#[test]
fn a_partial_partition_leaves_a_stable_set_of_ready_nodes_with_the_whole_limit() {
    let tail = vec![(4, 0), (4, 1), (4, 2), (3, 0)];
    let bridge = vec![(0, 3), (0, 4), (1, 3), (1, 4), (2, 4)];
    let ring = vec![(0, 2), (0, 3), (1, 3), (1, 4), (2, 4)];
    for (nodes, cut) in [(5, tail), (5, bridge), (5, ring), (4, vec![(0, 2), (0, 3), (1, 3)])] {
        // which end stays out depends on the order of the nodes
        for (turn, forget_after) in (0..nodes).flat_map(|turn| [(turn, 4 * SECOND), (turn, 10 * SECOND)]) {
            let mut cluster = Cluster::new(nodes, limits(limit(Algorithm::FixedWindow, "900/365d", Accuracy::Strict)));
            cluster.forget_after = forget_after;
            cluster.start_all(&vec![Snapshot::default(); nodes]);
            cut.iter().for_each(|(a, b)| cluster.cut_link((a + turn) % nodes, (b + turn) % nodes));
            let case = format!("{cut:?}, turned by {turn}, forget_after {forget_after}");
            for _ in 0..80 {
                cluster.run(500 * MS);
                assert!(cluster.ready().len() >= 2, "{case}");
            }
            let ready = cluster.ready();
            for _ in 0..40 {
                cluster.run(500 * MS);
                assert_eq!(cluster.ready(), ready, "{case}");
            }
            assert_eq!(cluster.exhaust(&ready, "k"), 900, "{case}: {ready:?}");
        }
    }
}

#[test]
fn a_reset_at_an_excluded_node_applies_when_the_node_rejoins() {
    let mut cluster = quota(3);
    assert!(cluster.request(0, "k", 300, SECOND).allowed);
    cluster.cut_link(0, 2);
    cluster.run(2 * MINUTE);
    cluster.call(2, |node, now, _| node.reset(LimitRef::Named("api"), "k", now)).unwrap();
    cluster.heal();
    cluster.settle();
    assert_eq!((cluster.agreed(), cluster.exhaust(&[0], "k")), (900, 900));
}

#[test]
fn an_excluded_node_comes_back_with_its_counts_when_the_others_die() {
    let mut cluster = quota(3);
    assert!(cluster.request(0, "k", 300, SECOND).allowed);
    cluster.run(SECOND);
    cluster.cut_link(0, 2);
    cluster.run(2 * MINUTE);
    [0, 1].into_iter().for_each(|i| cluster.crash(i));
    cluster.run(MINUTE + 5 * SECOND);
    assert_eq!(cluster.exhaust(&[2], "k"), 600);
}

#[test]
fn a_retry_after_a_partition_is_due_when_the_silent_member_is_forgotten() {
    let mut cluster = quota(3);
    cluster.crash(2);
    cluster.run(50 * SECOND);
    let denied = cluster.request(0, "k", 800, 50 * MS);
    assert!(denied.reason == Some(Reason::Partition) && denied.retry_after <= Nanos(10 * SECOND), "{denied:?}");
    cluster.run(denied.retry_after.0);
    assert!(cluster.request(0, "k", 800, 100 * MS).allowed);
}

/// Crashes a node, which the failure detectors of the others notice.
fn kill_and_wait(cluster: &mut Cluster, i: usize, time: u64) {
    let dead = cluster.node(i).replica().clone();
    cluster.crash(i);
    for j in cluster.up() {
        cluster.call(j, |node, now, _| node.peer_dead(&dead, now));
    }
    cluster.run(time);
}

#[test]
fn a_user_of_a_dead_node_is_told_when_its_tokens_are_back() {
    for on_partition in [OnPartition::Share, OnPartition::Deny] {
        let spec = RuleSpec { on_partition, ..limit(Algorithm::TokenBucket, "300/s", Accuracy::Strict) };
        let mut cluster = patient(3, limits(spec));
        for _ in 0..1000 {
            cluster.request(2, "k", 1, 50 * MS);
            cluster.run(4 * MS);
        }
        kill_and_wait(&mut cluster, 2, 3 * SECOND);
        let early = cluster.request(0, "k", 100, 50 * MS);
        assert!(early.retry_after.0 < 4 * SECOND, "the node may only have stalled: {early:?}");

        cluster.run(10 * SECOND);
        let denied = cluster.request(0, "k", 100, 50 * MS);
        assert_eq!(denied.reason, Some(Reason::Partition));
        assert!((46 * SECOND..48 * SECOND).contains(&denied.retry_after.0), "{on_partition:?}: {denied:?}");

        cluster.run(denied.retry_after.0 + SECOND);
        assert!(cluster.request(0, "k", 100, 100 * MS).allowed);
    }
}

#[test]
fn a_denial_beside_a_dead_node_waits_only_for_a_refill_that_helps() {
    let mut cluster = patient(3, limits(limit(Algorithm::TokenBucket, "300/s", Accuracy::Strict)));
    kill_and_wait(&mut cluster, 2, 13 * SECOND);
    assert!(cluster.request(0, "k", 190, 50 * MS).allowed);

    let denied = cluster.request(0, "k", 100, 50 * MS);
    assert!(denied.reason == Some(Reason::Partition) && denied.retry_after < Nanos::SECOND, "{denied:?}");
}

#[test]
fn a_partition_exceeds_a_concurrency_only_by_its_overshoot_rounded_down() {
    for (nodes, concurrency, most) in [(3, 1, 1), (2, 1, 1), (3, 2, 2), (5, 1, 1), (3, 19, 19), (3, 60, 63)] {
        let mut cluster = patient(nodes, slots(concurrency, Accuracy::default()));
        (0..nodes).for_each(|i| cluster.isolate(i));
        cluster.run(2 * SECOND);
        for key in ["a", "b", "c", "d"] {
            let requests = (0..nodes).cycle().take(nodes * (concurrency as usize + 2));
            let held = requests.filter(|i| cluster.lease(*i, wanted("api", key, 1, 0)).is_ok()).count() as u64;
            let least = if concurrency < 3 { concurrency } else { most - 1 };
            assert!((least..=most).contains(&held), "{held} of {concurrency} on {nodes} nodes");
        }
    }
}

/// How many of 60 free locks node 0 grants after node 2 has died.
fn locks_beside_a_dead_node(cluster: &mut Cluster) -> usize {
    cluster.crash(2);
    cluster.run(2 * SECOND);
    (0..60).filter(|key| cluster.lease(0, wanted("api", &key.to_string(), 1, 0)).is_ok()).count()
}

#[test]
fn a_dead_node_blocks_only_its_part_of_the_locks() {
    let mut cluster = patient(3, slots(1, Accuracy::Strict));
    assert!((30..50).contains(&locks_beside_a_dead_node(&mut cluster)));

    let mut cluster = patient(3, slots(30, Accuracy::Strict));
    (0..3).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(slots(1, Accuracy::Strict), now)));
    cluster.run(3 * SECOND);
    assert!((30..50).contains(&locks_beside_a_dead_node(&mut cluster)), "the limit was lowered to a lock");
}

#[test]
fn a_rate_of_one_or_two_tokens_is_owned_in_whole_tokens() {
    for (nodes, tokens) in [(2, 1), (3, 1), (3, 2), (7, 2)] {
        let cluster = patient(nodes, limits(limit(Algorithm::FixedWindow, &format!("{tokens}/d"), Accuracy::Strict)));
        let held =
            |i: usize| cluster.node(i).audit().slice(LimitRef::Named("api"), "k", cluster.present(i)).unwrap().level;
        assert_eq!((0..nodes).map(|i| held(i).floor()).sum::<i64>(), tokens, "{nodes} nodes");
    }
}

#[test]
fn the_link_to_a_vanished_machine_is_freed_and_works_if_it_returns() {
    let mut cluster = quota(3);
    cluster.isolate(2);
    let gone = cluster.node(2).replica().clone();
    (0..2).for_each(|i| cluster.call(i, |node, now, _| node.peer_dead(&gone, now)));
    for key in 0..50 {
        assert!([0, 2].into_iter().all(|i| cluster.request(i, &key.to_string(), 10, 0).allowed));
        cluster.run(2 * SECOND);
    }
    assert_eq!([0, 1].map(|i| cluster.node(i).audit().links()), [1, 1]);
    cluster.heal();
    cluster.settle();
    assert!((0..3).all(|i| (0..50).all(|key| cluster.remaining(i, &key.to_string()) == 880)));
    assert_eq!(cluster.exhaust(&[2], "7"), 880);
}

#[test]
fn replacements_take_over_when_all_machines_vanish_within_seconds() {
    for nodes in 2..=6 {
        for is_replaced_first in [false, true] {
            let mut cluster = quota(nodes);
            assert!(cluster.request(0, "k", 300, SECOND).allowed);
            cluster.run(SECOND);
            for old in 0..nodes {
                if !is_replaced_first {
                    cluster.crash(old);
                }
                cluster.start(nodes + old);
                cluster.run(600 * MS);
                if is_replaced_first {
                    cluster.crash(old);
                }
            }
            cluster.run(5 * SECOND);
            assert_eq!(cluster.ready(), cluster.up(), "{nodes} nodes, {is_replaced_first}");
            assert_eq!(cluster.exhaust(&[nodes], "k"), 600, "{nodes} nodes, {is_replaced_first}");
        }
    }
}
