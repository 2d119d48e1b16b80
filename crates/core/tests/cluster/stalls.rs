//! Tests that tokens which the nodes have granted under `on_partition = "continue"` are not granted again afterwards.

use spillgate_core::limit::{Accuracy, Algorithm, OnPartition, RuleSpec};

use crate::network::{Cluster, MS, Random, SECOND, limit, limits};

const TOKENS: u64 = 60;

fn continuing(nodes: usize, mut spec: RuleSpec) -> Cluster {
    spec.choose_on_partition(OnPartition::Continue);
    Cluster::formed(nodes, limits(spec))
}

/// Pauses the last node for three seconds, and lets the others notice.
fn stall(cluster: &mut Cluster, stalled: usize) {
    let replica = cluster.node(stalled).replica().clone();
    cluster.pause(stalled, 3 * SECOND);
    cluster.run(2 * SECOND);

    (0..stalled).for_each(|i| cluster.call(i, |node, now, _| node.peer_dead(&replica, now)));
    cluster.run(100 * MS);
}

#[test]
fn random_stalls_leave_the_tokens_of_one_central_limiter() {
    spillgate_seeds::run(0..200, |seed| {
        let mut random = Random(seed);
        let algorithm = if seed % 2 == 0 { Algorithm::TokenBucket } else { Algorithm::ALL[random.below(5) as usize] };
        let accuracy = [Accuracy::Strict, Accuracy::default()][random.below(2) as usize];
        let nodes = 3 + random.below(3) as usize;
        let stalled = nodes - 1;
        let mut cluster = continuing(nodes, limit(algorithm, &format!("{TOKENS}/365d"), accuracy));
        stall(&mut cluster, stalled);

        let used = 1 + random.below(TOKENS);
        let busy = random.below(stalled as u64) as usize;
        let cost = [1, used][random.below(2) as usize];
        assert!((0..used / cost).all(|_| cluster.request(busy, "k", cost, 0).allowed));

        cluster.run(SECOND);
        (0..stalled).for_each(|i| cluster.introduce(i, stalled));
        cluster.run(5 * MS);

        // one node after the other gets a flood
        let mut granted = used;
        let first = random.below(nodes as u64) as usize;
        for i in (0..nodes).map(|n| (first + n) % nodes) {
            granted += (0..TOKENS).filter(|_| cluster.request(i, "k", 1, 0).allowed).count() as u64;
            cluster.run(100 * MS);
        }
        assert_eq!(granted, TOKENS, "{algorithm:?} on {nodes} nodes, {used} used");
    });
}

#[test]
fn a_stalled_node_does_not_grant_its_part_of_a_fast_bucket_again() {
    let mut cluster = continuing(3, limit(Algorithm::TokenBucket, "300/s", Accuracy::Strict));
    stall(&mut cluster, 2);
    while cluster.is_paused(2) {
        (0..300).for_each(|_| _ = cluster.check(0, "k", 1));
        cluster.run(10 * MS);
    }

    cluster.run(10 * MS);
    let granted = (0..300).filter(|_| cluster.check(2, "k", 1).allowed).count();
    assert!(granted <= 20, "{granted} of its 100 tokens");
}

/// Its own level is too low, because it gets three seconds of grants at once.
#[test]
fn a_stalled_node_keeps_its_part_of_a_bucket_that_has_stayed_full() {
    let mut cluster = continuing(3, limit(Algorithm::TokenBucket, "300/s", Accuracy::Strict));
    cluster.pause(2, 3 * SECOND);
    while cluster.is_paused(2) {
        assert!(cluster.request(0, "k", 1, 0).allowed);
        cluster.run(12 * MS);
    }

    cluster.run(10 * MS);
    assert!(cluster.check(2, "k", 99).allowed);
}
