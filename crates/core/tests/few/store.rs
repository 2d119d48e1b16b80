//! Tests of what a node and a central store report to each other about a key.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::Attempt;
use spillgate_core::store::{StoreReply, StoreUsage};
use spillgate_core::time::Nanos;

use crate::nodes::{Cluster, limits};

/// The key is full when the node queries the store, so only the open query keeps its entry in the table.
#[test]
fn a_late_grant_of_the_store_counts_even_if_the_key_was_idle() {
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 40, priority: "normal" };
    for algorithm in Algorithm::ALL {
        for nodes in [1, 3] {
            let mut cluster = Cluster::new(nodes, &limits(algorithm, 300));
            let query = cluster.call(0, |node, now, _| node.limiter().store_query(&check, now, 1)).unwrap().unwrap();
            cluster.pass(Nanos::from_secs(5));
            assert_eq!(cluster.drain(&[0], 40), 40);
            cluster.call(0, |node, _, _| node.limiter().note_counted(&query, 40));
            let query = cluster.call(0, |node, now, _| node.limiter().store_query(&check, now, 1)).unwrap().unwrap();
            assert_eq!(query.owed, 0, "{algorithm:?}, {nodes} nodes");
        }
    }
}

/// The store adds `owed` to what other nodes have reported, so `owed` must not be too low.
#[test]
fn a_node_owes_the_store_at_least_the_tokens_used_here() {
    let spec = RuleSpec { burst: Some(30), ..RuleSpec::new(Algorithm::TokenBucket, "30/s".parse().unwrap()) };
    let limits = Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap();
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 0, priority: "normal" };
    for episode in 1..10 {
        let mut cluster = Cluster::new(3, &limits);
        cluster.crash(1);
        cluster.crash(2);
        assert_eq!(cluster.drain(&[0], 5), 5);
        cluster.pass(Nanos::from_millis(10 * u64::from(episode)));
        let query = cluster.call(0, |node, now, _| node.limiter().store_query(&check, now, episode)).unwrap().unwrap();
        let used = 5.0 - 0.1 * f64::from(episode);
        assert!(query.owed as f64 > used - 0.01, "{} owed, {used} used", query.owed);
    }
}

#[test]
fn a_refused_batch_takes_nothing_from_what_the_store_has_reported() {
    let mut cluster = Cluster::new(2, &limits(Algorithm::FixedWindow, 100));
    let check = |key, cost| Check { limit: LimitRef::Named("api"), key, cost, priority: "normal" };
    let first = check("k", 10);
    let remaining = cluster.call(0, |node, now, _| {
        let query = node.limiter().store_query(&first, now, 1).unwrap().unwrap();
        let number = now.wall / query.rule.part();
        let reply = StoreReply { granted: true, used: StoreUsage::Window { number, current: 10 }, wall: now.wall };
        node.limiter().apply_replies(&[(&first, &query, reply)], now, |_| Attempt::First, false, true).unwrap()[0]
            .remaining
    });
    assert_eq!(remaining, 90);
    let batch = [check("k", 20), check("other", 60), check("other", 60)];
    let decisions = cluster.call(0, |node, now, _| node.check_all(&batch, now, &[])).unwrap();
    assert!(decisions.iter().all(|decision| !decision.allowed));
    let left = cluster.call(0, |node, now, _| node.check(&check("k", 0), now, Attempt::First)).unwrap().remaining;
    assert_eq!(left, 90);
}
