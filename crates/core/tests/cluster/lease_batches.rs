//! Changes of leases travel together while a node is busy, and at once otherwise.

use spillgate_core::lease::Change;
use spillgate_core::limit::{Accuracy, Algorithm, RuleSpec};
use spillgate_core::rate::Rate;

use crate::holders::wanted;
use crate::network::{Cluster, MS, limit, limits};

fn concurrency(tokens: u64) -> RuleSpec {
    RuleSpec { accuracy: Accuracy::Strict, ..RuleSpec::new(Algorithm::Concurrency, Rate::at_once(tokens).unwrap()) }
}

/// Takes and releases a hundred leases at the first node, without a pause.
fn keep_busy(cluster: &mut Cluster) {
    for _ in 0..100 {
        let id = cluster.take(0, 1).unwrap();
        cluster.change(0, id, Change::Release).unwrap();
    }
}

#[test]
fn a_busy_node_sends_its_leases_with_the_next_tick() {
    for spec in [concurrency(900), limit(Algorithm::FixedWindow, "900/d", Accuracy::Strict)] {
        let mut cluster = Cluster::formed(3, limits(spec));
        let before = cluster.sent.0;
        let ids: Vec<_> = (0..100).map(|_| cluster.take(0, 1).unwrap()).collect();
        assert!(cluster.sent.0 - before <= 16, "{} messages", cluster.sent.0 - before);
        cluster.run(11 * MS);
        cluster.crash(0);
        cluster.run(MS);
        assert_eq!((cluster.held(1), cluster.held(2), cluster.agreed()), (ids.clone(), ids, 800));
    }
}

#[test]
fn a_quiet_node_replicates_leases_at_once_so_they_survive_its_crash() {
    let mut cluster = Cluster::formed(3, limits(concurrency(900)));
    keep_busy(&mut cluster);
    cluster.run(20 * MS);
    let ids: Vec<_> = (0..5).map(|_| cluster.take(0, 1).unwrap()).collect();
    cluster.crash(0);
    cluster.run(2 * MS);
    assert_eq!(cluster.held(1), ids);
}

#[test]
fn a_release_that_a_peer_may_need_is_sent_without_batching() {
    // a large lease, and one of many small ones that take half of the key
    for (cost, others) in [(5, 0), (1, 49)] {
        let mut cluster = Cluster::formed(3, limits(concurrency(100)));
        let id = cluster.take(0, cost).unwrap();
        (0..others).for_each(|_| _ = cluster.take(0, 1).unwrap());
        cluster.run(20 * MS);
        (0..20).for_each(|_| _ = cluster.lease(0, wanted("api", "other", 1, 0)).unwrap());
        cluster.change(0, id, Change::Release).unwrap();
        cluster.run(MS);
        assert_eq!(cluster.remaining(1, "k"), 100 - others);
    }
}

#[test]
fn a_node_that_leaves_sends_the_leases_that_wait() {
    let mut cluster = Cluster::formed(3, limits(concurrency(900)));
    keep_busy(&mut cluster);
    let id = cluster.take(0, 1).unwrap();
    cluster.leave(0);
    assert_eq!(cluster.held(1), [id]);
}

#[test]
fn a_refund_never_travels_without_the_record_of_its_settlement() {
    let mut cluster = Cluster::formed(3, limits(limit(Algorithm::FixedWindow, "900/d", Accuracy::Strict)));
    let id = cluster.take(0, 200).unwrap();
    cluster.run(20 * MS);
    keep_busy(&mut cluster);
    cluster.change(0, id, Change::Settle(50)).unwrap();
    // this node asks its peers for tokens at once
    cluster.check(0, "other", 400);
    cluster.crash(0);
    cluster.run(2 * MS);
    let told: Vec<_> = [1, 2].into_iter().filter(|i| cluster.remaining(*i, "k") == 850).collect();
    assert!(!told.is_empty() && told.iter().all(|i| cluster.held(*i).is_empty()), "{told:?}");
}
