//! Tests of restarts from snapshots: used tokens stay used, and none counts twice.

use spillgate_core::limit::{Accuracy, Algorithm};
use spillgate_core::node::Restored;
use spillgate_core::time::Nanos;

use crate::network::{Cluster, SECOND, Snapshot, limit, limits};

const HOUR: u64 = 3600 * SECOND;

fn cluster(nodes: usize, algorithm: Algorithm, rate: &str, accuracy: Accuracy) -> Cluster {
    Cluster::formed(nodes, limits(limit(algorithm, rate, accuracy)))
}

fn level(cluster: &Cluster, i: usize, key: &str) -> f64 {
    cluster.explain(i, key).map_or(f64::NAN, |explained| explained.level)
}

/// Stops all nodes at once, and starts them again after `down` nanoseconds.
fn restart_all(cluster: &mut Cluster, saved: &[Snapshot], down: u64) {
    cluster.up().into_iter().for_each(|i| cluster.crash(i));
    cluster.run(down);
    cluster.start_all(saved);
}

fn all_saved(cluster: &Cluster) -> Vec<Snapshot> {
    cluster.up().into_iter().map(|i| cluster.saved(i)).collect()
}

fn drain(cluster: &mut Cluster, i: usize, key: &str) -> u64 {
    (0..2000).take_while(|_| cluster.request(i, key, 1, SECOND / 10).allowed).count() as u64
}

#[test]
fn a_restarted_node_has_all_keys_of_a_large_table() {
    for algorithm in Algorithm::ALL {
        let mut cluster = cluster(1, algorithm, "1000/d", Accuracy::Strict);
        for k in 0..3000_u64 {
            assert!(cluster.check(0, &format!("k{k}"), 1 + k % 100).allowed);
        }
        let saved = all_saved(&cluster);
        assert!(saved[0].parts.len() >= 3000 / 1024, "{} parts", saved[0].parts.len());
        restart_all(&mut cluster, &saved, 60 * SECOND);
        assert_eq!(cluster.node(0).table().len(), 3000);
        for k in 0..3000_u64 {
            let refilled = if algorithm.windowed() { 0.0 } else { 60.5 * 1000.0 / 86_400.0 };
            let expected = (999.0 - (k % 100) as f64 + refilled).min(1000.0);
            let level = level(&cluster, 0, &format!("k{k}"));
            assert!((level - expected).abs() < 1e-3, "{algorithm:?} k{k}: {level}, not {expected}");
        }
    }
}

#[test]
fn restoring_a_snapshot_drops_keys_that_are_full_again() {
    let mut cluster = cluster(1, Algorithm::TokenBucket, "1000/d", Accuracy::Strict);
    assert!(cluster.check(0, "little", 10).allowed && cluster.check(0, "much", 900).allowed);
    let saved = cluster.saved(0);
    cluster.run(HOUR);
    let fresh = self::cluster(1, Algorithm::TokenBucket, "1000/d", Accuracy::Strict);
    let restored = fresh.node(0).restore(&saved.parts, cluster.present(0)).unwrap();
    assert_eq!(restored, Restored { keys: 1, dropped: 1 });
}

/// The table changes while its parts are saved. Every key that stays in it is in the snapshot.
#[test]
fn a_snapshot_misses_no_key_while_others_are_dropped() {
    let mut cluster = cluster(1, Algorithm::TokenBucket, "1000/s", Accuracy::Strict);
    for k in 0..4000_u64 {
        // every second key is soon full again and dropped, the others stay
        assert!(cluster.check(0, &format!("k{k}"), if k % 2 == 0 { 1 } else { 1000 }).allowed);
    }
    let mut kept = Vec::new();
    let mut parts = cluster.node(0).saved_parts(cluster.present(0));
    let mut now = cluster.present(0);
    while let Some(part) = parts.next(now) {
        kept.push(part);
        now.at = now.at.plus(Nanos(SECOND / 50));
        cluster.node(0).tick(now, &mut crate::network::Output::default());
    }
    let fresh = self::cluster(1, Algorithm::TokenBucket, "1000/s", Accuracy::Strict);
    let before = spillgate_core::time::Now { wall: cluster.present(0).wall, ..fresh.present(0) };
    fresh.node(0).restore(&kept, before).unwrap();
    for k in (1..4000).step_by(2) {
        assert!(level(&fresh, 0, &format!("k{k}")) < 900.0, "k{k} is missing");
    }
}

#[test]
fn nodes_that_restart_together_keep_the_used_tokens() {
    for algorithm in Algorithm::ALL {
        for accuracy in [Accuracy::Strict, Accuracy::default(), Accuracy::Gossip] {
            let mut cluster = cluster(3, algorithm, "1000/d", accuracy);
            for n in 0..150 {
                assert!(cluster.request(n % 3, "k", 1, SECOND).allowed);
            }
            cluster.run(2 * SECOND);
            let saved = all_saved(&cluster);
            restart_all(&mut cluster, &saved, 10 * SECOND);
            let left = drain(&mut cluster, 1, "k");
            assert_eq!(left, 850, "{algorithm:?}, {accuracy:?}");
        }
    }
}

/// Each node saved its snapshot at another time, so the newest has the highest usage.
#[test]
fn the_snapshot_with_the_highest_usage_counts() {
    for algorithm in Algorithm::ALL {
        let mut cluster = cluster(3, algorithm, "1000/d", Accuracy::Strict);
        let mut saved = Vec::new();
        for i in 0..3 {
            assert!((0..50).all(|_| cluster.request(i, "k", 1, SECOND).allowed));
            cluster.run(2 * SECOND);
            saved.push(cluster.saved(i));
        }
        restart_all(&mut cluster, &saved, SECOND);
        assert_eq!(drain(&mut cluster, 0, "k"), 850, "{algorithm:?}");
    }
}

/// The other nodes kept running, so the snapshot does not count, and the node does not get a fresh quota.
#[test]
fn a_node_that_rejoins_running_nodes_brings_no_tokens() {
    for algorithm in Algorithm::ALL {
        for down in [SECOND, 30 * SECOND] {
            let mut cluster = cluster(3, algorithm, "1000/30d", Accuracy::Strict);
            let mut used = 0;
            for n in 0..150 {
                used += u64::from(cluster.request(n % 3, "k", 1, SECOND).allowed);
            }
            let saved = cluster.saved(0);
            cluster.run(SECOND / 10);
            cluster.crash(0);
            cluster.run(down);
            for n in 0..90 {
                used += u64::from(cluster.request(1 + n % 2, "k", 1, SECOND).allowed);
            }
            cluster.start_from(0, &saved);
            cluster.run(2 * SECOND);
            let left = drain(&mut cluster, 0, "k");
            assert_eq!(used + left, 1000, "{algorithm:?}: {used} used, then {left}");
        }
    }
}

#[test]
fn invalid_snapshots_are_rejected() {
    let mut cluster = cluster(1, Algorithm::TokenBucket, "1000/d", Accuracy::Strict);
    assert!(cluster.check(0, "k", 10).allowed);
    let saved = cluster.saved(0).parts.remove(0);
    let fresh = self::cluster(1, Algorithm::TokenBucket, "1000/d", Accuracy::Strict);
    for invalid in [saved[..saved.len() - 1].to_vec(), [&saved[..], &[0]].concat()] {
        assert!(fresh.node(0).restore(&[invalid], fresh.present(0)).is_err());
    }
    assert!(fresh.node(0).table().is_empty());
}
