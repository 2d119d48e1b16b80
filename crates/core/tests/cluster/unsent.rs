//! Tests the grants and resets that a node could not send, and brings along when it joins.

use spillgate_core::decision::LimitRef;
use spillgate_core::internals::stored::SnapshotPart;
use spillgate_core::limit::{Accuracy, Algorithm};

use crate::network::{Cluster, FORGET, SECOND, limit, limits};

/// Three nodes that have granted 100 tokens each of a quota of 1000. Node 2 has just been cut off.
fn cut_off(algorithm: Algorithm) -> Cluster {
    let mut cluster = Cluster::formed(3, limits(limit(algorithm, "1000/365d", Accuracy::Strict)));
    (0..3).for_each(|i| take(&mut cluster, i, 100));
    cluster.isolate(2);
    cluster
}

fn take(cluster: &mut Cluster, i: usize, cost: u64) {
    assert!(cluster.request(i, "k", cost, SECOND).allowed, "{cost} at node {i}");
    cluster.run(SECOND / 2);
}

fn reset(cluster: &mut Cluster, i: usize) {
    cluster.call(i, |node, now, _| node.reset(LimitRef::Named("api"), "k", now)).unwrap();
    cluster.run(SECOND / 2);
}

/// What all nodes say is left after the links have healed. They must grant exactly that.
fn left(cluster: &mut Cluster) -> u64 {
    cluster.heal();
    cluster.settle();
    let said = cluster.agreed();
    assert_eq!(cluster.exhaust(&[2], "k"), said);
    said
}

/// Lets node 2 begin a cluster of its own, as it does after `join_timeout`.
fn begin_alone(cluster: &mut Cluster) {
    cluster.call(2, |node, now, output| node.set_discovering(false, now, output));
    assert!(cluster.node(2).summary().has_share);
}

#[test]
fn a_node_that_restarts_while_it_is_cut_off_brings_its_grants_once() {
    for algorithm in Algorithm::ALL {
        for apart in [0, 2 * FORGET] {
            let mut cluster = cut_off(algorithm);
            take(&mut cluster, 2, 200);
            take(&mut cluster, 0, 50);
            cluster.run(apart);
            let old = cluster.node(2).replica().clone();
            let saved = cluster.stop(2);
            cluster.heal();
            // the peers learn of the old process's end when the new one connects, and recount before they hear from it
            (0..2).for_each(|i| cluster.call(i, |node, now, output| node.peer_ended(&old, now, output)));
            cluster.run(SECOND);
            for _ in 0..3 {
                // the node crashes before it has written another snapshot
                cluster.crash(2);
                cluster.start_from(2, &saved);
                cluster.settle();
                assert_eq!(cluster.agreed(), 450, "{algorithm:?}, {apart}");
            }
            assert_eq!(left(&mut cluster), 450);
        }
    }
}

#[test]
fn unsent_grants_survive_repeated_restarts_of_an_isolated_node() {
    for algorithm in Algorithm::ALL {
        let mut cluster = cut_off(algorithm);
        for _ in 0..3 {
            take(&mut cluster, 2, 100);
            cluster.restart(2);
            begin_alone(&mut cluster);
        }
        take(&mut cluster, 0, 50);
        assert_eq!(left(&mut cluster), 350, "{algorithm:?}");
    }
}

#[test]
fn unsent_grants_count_once_after_a_cold_start_from_snapshots() {
    let mut cluster = cut_off(Algorithm::FixedWindow);
    take(&mut cluster, 2, 200);
    let saved: Vec<_> = (0..3).map(|i| cluster.stop(i)).collect();
    cluster.heal();
    cluster.start_all(&saved);
    cluster.isolate(2);
    cluster.run(2 * FORGET);
    assert_eq!(left(&mut cluster), 500);
}

#[test]
fn leases_granted_in_a_partition_reach_the_peers_after_a_restart() {
    let mut cluster = Cluster::formed(3, limits(limit(Algorithm::FixedWindow, "30 at once", Accuracy::Strict)));
    cluster.isolate(2);
    cluster.run(SECOND);
    let lease = cluster.take(2, 4).unwrap();
    let saved = cluster.stop(2);
    cluster.heal();
    cluster.start_from(2, &saved);
    cluster.settle();
    assert_eq!((cluster.agreed(), cluster.held(0)), (26, vec![lease]));
}

#[test]
fn a_snapshot_of_a_healthy_cluster_has_no_unsent_counts() {
    let mut cluster = cut_off(Algorithm::FixedWindow);
    let has_unsent = |cluster: &Cluster| {
        cluster.saved(2).parts.iter().any(|part| SnapshotPart::from_bytes(part).unwrap().lineage.is_some())
    };
    take(&mut cluster, 2, 200);
    assert!(has_unsent(&cluster));
    cluster.heal();
    cluster.settle();
    assert!(!has_unsent(&cluster));
}

#[test]
fn a_reset_on_either_side_survives_a_long_partition_and_a_restart() {
    for algorithm in Algorithm::ALL {
        for (side, restarts) in [(0, false), (2, false), (0, true), (2, true)] {
            let mut cluster = cut_off(algorithm);
            take(&mut cluster, 2 - side, 200);
            reset(&mut cluster, side);
            take(&mut cluster, side, 20);
            cluster.run(12 * FORGET);
            restarts.then(|| cluster.restart(2));
            assert_eq!(left(&mut cluster), 980, "{algorithm:?}, at node {side}, {restarts}");
        }
    }
}

#[test]
fn a_reset_that_both_sides_know_cancels_nothing_when_they_meet() {
    for began_alone in [false, true] {
        let mut cluster = cut_off(Algorithm::FixedWindow);
        cluster.heal();
        reset(&mut cluster, 0);
        cluster.run(12 * FORGET);
        cluster.isolate(2);
        if began_alone {
            cluster.restart(2);
            begin_alone(&mut cluster);
        }
        [0, 2].into_iter().for_each(|i| take(&mut cluster, i, 100));
        cluster.run(12 * FORGET);
        assert_eq!(left(&mut cluster), 800, "{began_alone}");
    }
}

/// The paused node still has the cells of the restarted node's last run, which the others have folded meanwhile.
#[test]
fn grants_that_a_snapshot_has_brought_do_not_count_again_when_a_paused_node_rejoins() {
    for algorithm in Algorithm::ALL {
        let mut cluster = cut_off(algorithm);
        take(&mut cluster, 2, 200);
        let saved = cluster.stop(2);
        cluster.heal();
        cluster.start_from(2, &saved);
        cluster.run_until(|cluster| cluster.node(2).summary().has_share && !cluster.node(1).summary().is_recounting);
        cluster.pause(1, FORGET + SECOND);
        cluster.run(FORGET + 2 * SECOND);
        assert_eq!(left(&mut cluster), 500, "{algorithm:?}");
    }
}

/// What happens to the other two nodes while node 2 is down.
#[derive(Clone, Copy, Debug)]
enum Meanwhile {
    Nothing,
    RestartInTurn,
    RestartTogether,
}

#[test]
fn a_node_with_an_old_snapshot_brings_what_it_has_granted_alone_before_a_restart() {
    let mut wrong = Vec::new();
    for algorithm in [Algorithm::TokenBucket, Algorithm::FixedWindow, Algorithm::CalendarWindow] {
        for meanwhile in [Meanwhile::Nothing, Meanwhile::RestartInTurn, Meanwhile::RestartTogether] {
            for runs_alone in [1, 2] {
                let mut cluster = cut_off(algorithm);
                cluster.heal();
                let mut saved = cluster.stop(2);
                cluster.run(2 * FORGET);
                take(&mut cluster, 0, 250);

                match meanwhile {
                    Meanwhile::Nothing => {}
                    Meanwhile::RestartInTurn => (0..2).for_each(|i| {
                        cluster.restart(i);
                        cluster.settle();
                    }),
                    Meanwhile::RestartTogether => {
                        let disks = [0, 1].map(|i| cluster.stop(i));
                        cluster.start_all(&disks);
                    }
                }

                cluster.isolate(2);
                for _ in 0..runs_alone {
                    cluster.start_from(2, &saved);
                    begin_alone(&mut cluster);
                    take(&mut cluster, 2, 100 / runs_alone);
                    saved = cluster.stop(2);
                }

                cluster.heal();
                cluster.start_from(2, &saved);
                wrong.extend(Some((algorithm, meanwhile, runs_alone, left(&mut cluster))).filter(|case| case.3 != 350));
            }
        }
    }

    assert!(wrong.is_empty(), "{wrong:?}");
}
