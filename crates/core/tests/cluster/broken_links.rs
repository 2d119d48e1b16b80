//! A broken link is no death. Its ends don't hear each other's grants, so they must not continue.

use spillgate_core::limit::{Accuracy, Algorithm, Limits, OnPartition};

use crate::network::{Cluster, SECOND, limit, limits};

#[test]
fn a_dead_member_is_back_only_when_it_responds() {
    let mut cluster = Cluster::formed(3, Limits::default());
    let dead = cluster.node(2).replica().clone();
    cluster.cut_link(0, 2);
    cluster.cut_link(1, 2);
    cluster.call(0, |node, now, _| node.peer_dead(&dead, now));
    cluster.run(2 * SECOND);

    cluster.call(0, |node, now, outbox| node.peer_up(&dead, now, outbox));
    cluster.run(SECOND / 2);
    assert!(cluster.node(0).summary().has_dead);

    cluster.heal();
    cluster.run(2 * SECOND);
    assert!(!cluster.node(0).summary().has_dead);
}

#[test]
fn the_ends_of_a_broken_link_keep_the_limit() {
    for have_met in [true, false] {
        let mut spec = limit(Algorithm::TokenBucket, "60/d", Accuracy::Strict);
        spec.choose_on_partition(OnPartition::Continue);
        let mut cluster = Cluster::new(4, limits(spec));
        cluster.start_all(&vec![Default::default(); 3 + usize::from(have_met)]);

        cluster.cut_link(0, 3);
        if have_met {
            for (node, peer) in [(0, 3), (3, 0)] {
                let peer = cluster.node(peer).replica().clone();
                cluster.call(node, |node, now, _| node.peer_dead(&peer, now));
            }
        } else {
            cluster.start(3);
        }

        cluster.run(2 * SECOND);
        assert!(cluster.up().into_iter().all(|i| !cluster.node(i).summary().has_dead), "have met: {have_met}");
        assert!(cluster.exhaust(&[0, 3], "k") <= 60, "have met: {have_met}");
    }
}
