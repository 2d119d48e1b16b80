//! Counts that can change nothing are not sent, and all others are.

use spillgate_core::limit::{Accuracy, Algorithm};

use crate::network::{Cluster, MS, SECOND, limit, limits};

const BUCKETS: [Algorithm; 2] = [Algorithm::TokenBucket, Algorithm::LeakyBucket];

fn cluster(nodes: usize, algorithm: Algorithm) -> Cluster {
    Cluster::formed(nodes, limits(limit(algorithm, "100/s", Accuracy::Strict)))
}

/// Whether the second node gets the first node's count of the key `k` within half a second.
fn is_reported(cluster: &mut Cluster) -> bool {
    (0..520).any(|_| {
        cluster.run(MS);
        cluster.explain(1, "k").is_some_and(|known| known.replicas.iter().any(|count| &*count.replica.node == "n0"))
    })
}

#[test]
fn a_grant_that_is_refilled_at_once_is_not_gossiped() {
    for (algorithm, nodes) in BUCKETS.into_iter().zip([3, 20]) {
        let mut cluster = cluster(nodes, algorithm);
        for n in 0..200 {
            assert!(cluster.check(0, &format!("user {n}"), 1).allowed);
            cluster.run(7 * MS);
            assert_eq!(cluster.node(1).table().len(), 0, "{nodes} nodes, after {n} checks");
        }
        cluster.run(3 * SECOND);
        assert_eq!(cluster.node(0).table().len(), 0);
    }
}

#[test]
fn grants_of_an_ended_window_are_not_gossiped() {
    let mut cluster = Cluster::formed(3, limits(limit(Algorithm::FixedWindow, "100/10ms", Accuracy::Strict)));
    for n in 0..100 {
        assert!(cluster.check(0, &format!("user {n}"), 1).allowed);
        cluster.run(10 * MS);
        assert!(cluster.node(1).table().len() <= 3, "after {n} checks");
    }
}

#[test]
fn a_grant_that_refills_slowly_is_gossiped_within_half_a_second() {
    for phase in 0..10 {
        let mut cluster = Cluster::formed(20, limits(limit(Algorithm::TokenBucket, "400/4s", Accuracy::Strict)));
        cluster.run(phase * 50 * MS);
        // the slice needs 0.8 s for these, and holds so many more that it does not borrow
        assert!(cluster.check(0, "k", 4).allowed);
        assert!(is_reported(&mut cluster), "phase {phase}");
    }
}

#[test]
fn a_full_slice_reports_its_grants_while_the_level_is_not_full() {
    let mut cluster = cluster(3, Algorithm::TokenBucket);
    assert!(cluster.check(0, "k", 1).allowed);
    for i in [1, 2] {
        assert!(cluster.check(i, "k", 33).allowed);
    }
    assert!(is_reported(&mut cluster));
}

#[test]
fn a_node_that_does_not_hear_a_member_reports_its_grants_although_its_level_seems_full() {
    let mut cluster = cluster(3, Algorithm::TokenBucket);
    cluster.isolate(2);
    cluster.run(500 * MS);
    assert!(cluster.check(0, "k", 1).allowed);
    assert!(is_reported(&mut cluster));
}

#[test]
fn under_gossip_every_grant_is_reported() {
    let mut cluster = Cluster::formed(3, limits(limit(Algorithm::TokenBucket, "100000/s", Accuracy::Gossip)));
    assert!(cluster.check(0, "k", 1).allowed);
    assert!(is_reported(&mut cluster));
}

/// Light use, surges and restarts in a random order, compared with one central bucket.
#[test]
fn random_recounts_never_hand_out_the_tokens_of_counts_that_were_dropped() {
    spillgate_seeds::run(0..40, |seed| {
        let nodes = [3, 5, 8][seed as usize % 3];
        let mut cluster = cluster(nodes, BUCKETS[seed as usize % 2]);
        (cluster.random.0, cluster.delay) = (seed, (MS, [0, 10 * MS][seed as usize / 2 % 2]));
        let (mut left, mut at) = (100.0_f64, cluster.now);
        for _ in 0..300 {
            let i = cluster.random.below(nodes as u64) as usize;
            let askers = match cluster.random.below(30) {
                0 | 1 => {
                    cluster.leave(i);
                    cluster.start(i);
                    continue;
                }
                2 => vec![i; 40],
                3 => (0..120).map(|n| n % nodes).collect(),
                _ => vec![i],
            };
            let granted = askers.into_iter().filter(|i| cluster.check(*i, "k", 1).allowed).count();
            left = (left + (cluster.now - at) as f64 / 1e7).min(100.0) - granted as f64;
            assert!(left > -0.001, "seed {seed}: {} tokens too many", -left);
            at = cluster.now;
            let pause = cluster.random.below(60 * MS);
            cluster.run(pause);
        }
    });
}
