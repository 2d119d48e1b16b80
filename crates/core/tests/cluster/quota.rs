//! Tests that clients can use a limit to the last token, whichever nodes they ask.

use spillgate_core::decision::Reason;
use spillgate_core::limit::{Accuracy, Algorithm, RuleSpec};
use spillgate_core::time::Nanos;

use crate::network::{Cluster, MS, SECOND, limit, limits};

fn daily(algorithm: Algorithm, accuracy: Accuracy, nodes: usize) -> Cluster {
    Cluster::formed(nodes, limits(limit(algorithm, "100/d", accuracy)))
}

#[test]
fn one_node_of_an_idle_cluster_grants_the_whole_quota() {
    for algorithm in Algorithm::ALL {
        for accuracy in [Accuracy::Strict, Accuracy::default(), Accuracy::Gossip] {
            for gap in [0, MS, 50 * MS] {
                let mut cluster = daily(algorithm, accuracy, 3);
                for n in 0..100 {
                    let decision = cluster.request(0, "k", 1, 0);
                    assert!(decision.allowed, "{algorithm:?}, {accuracy:?}, every {gap} ns: {n} granted, {decision:?}");
                    cluster.run(gap);
                }
                let denied = cluster.request(0, "k", 1, 0);
                assert_eq!(
                    (denied.reason, denied.remaining),
                    (Some(Reason::OverLimit), 0),
                    "{algorithm:?}, {accuracy:?}"
                );
                assert!(denied.retry_after > spillgate_core::time::Nanos::from_secs(600), "{denied:?}");
            }
        }
    }
}

#[test]
fn a_cost_of_the_whole_capacity_is_granted_once() {
    for algorithm in Algorithm::ALL {
        for nodes in [2, 3, 10] {
            let mut cluster = daily(algorithm, Accuracy::Strict, nodes);
            let decision = cluster.request(0, "k", 100, 0);
            assert!(decision.allowed, "{algorithm:?}, {nodes} nodes: {decision:?}");
            assert!((0..nodes).all(|i| !cluster.request(i, "k", 1, 0).allowed), "{algorithm:?}, {nodes} nodes");
        }
    }
}

/// Each node keeps tokens for its own next request, but gives them to a node that needs them.
#[test]
fn one_node_can_use_up_a_quota_that_all_nodes_have_used() {
    for (nodes, quota, cost) in [(3, 10, 1), (10, 20, 1), (10, 100, 1), (10, 100, 10), (10, 100, 45), (10, 100, 90)] {
        let spec = limit(Algorithm::TokenBucket, &format!("{quota}/30d"), Accuracy::Strict);
        let mut cluster = Cluster::formed(nodes, limits(spec));
        for i in 0..nodes {
            assert!(cluster.request(i, "k", 1, SECOND).allowed, "{nodes} nodes, {quota} tokens");
        }
        let mut granted = nodes as u64;
        while granted + cost <= quota {
            let decision = cluster.request(0, "k", cost, SECOND);
            assert!(
                decision.allowed,
                "{granted} of {quota} granted by {nodes} nodes, then {cost} refused: {decision:?}"
            );
            granted += cost;
        }
    }
}

#[test]
fn a_login_limit_behind_a_load_balancer_allows_exactly_five_attempts() {
    let mut cluster = Cluster::formed(3, limits(limit(Algorithm::TokenBucket, "5/15m", Accuracy::Strict)));
    for user in 0..100 {
        let key = format!("user{user}");
        let granted = (0..8).filter(|n| {
            cluster.run(10 * MS);
            cluster.request((user + n) % 3, &key, 1, 0).allowed
        });
        assert_eq!(granted.count(), 5, "{key}");
    }
}

/// Every node receives requests for more than the whole bucket at the same moment.
#[test]
fn simultaneous_bursts_at_all_nodes_share_the_limit() {
    for nodes in [2, 3, 5, 10] {
        for (accuracy, most) in [(Accuracy::Strict, 100), (Accuracy::default(), 105.max(100 + nodes))] {
            let mut cluster = daily(Algorithm::TokenBucket, accuracy, nodes);
            let granted = (0..nodes).map(|i| (0..200).filter(|_| cluster.check(i, "k", 1).allowed).count());
            let granted: usize = granted.sum();
            assert!((90..=most).contains(&granted), "{nodes} nodes granted {granted} of 100, {accuracy:?}");
        }
    }
}

#[test]
fn a_request_that_may_wait_for_seconds_is_granted() {
    let mut cluster = Cluster::formed(10, limits(limit(Algorithm::TokenBucket, "100/10s", Accuracy::Strict)));
    while cluster.remaining(0, "k") > 2 {
        (0..10).for_each(|i| while cluster.check(i, "k", 1).allowed {});
        cluster.run(10 * MS);
    }
    let decision = cluster.request(0, "k", 20, 5 * SECOND);
    assert!(decision.allowed, "{decision:?}");
}

/// There are many keys. Each gets few requests at every node, far below its limit.
#[test]
fn far_below_a_limit_hardly_any_request_waits() {
    for (nodes, rate, asked) in
        [(3, "1000/s", 1), (10, "1000/s", 10), (10, "100/s", 1), (3, "10/s", 1), (10, "20/s", 2)]
    {
        let mut cluster = Cluster::formed(nodes, limits(limit(Algorithm::TokenBucket, rate, Accuracy::Strict)));
        let (keys, seconds) = (20, 5);
        let requests = asked * keys * seconds;
        let mut waited = 0;
        for _ in 0..requests {
            let (i, key) = (cluster.random.below(nodes as u64) as usize, cluster.random.below(keys));
            waited += u64::from(!cluster.check(i, &format!("k{key}"), 1).allowed);
            cluster.run(seconds * SECOND / requests);
        }
        assert!(10 * waited <= requests, "{nodes} nodes, {asked}/s of {rate}: {waited} of {requests} refused at first");
    }
}

#[test]
fn a_quota_of_three_grants_three_requests_at_any_nodes_however_slow_the_peers_are() {
    for (algorithm, delay) in Algorithm::ALL.into_iter().flat_map(|one| [1, 10, 40].map(|delay| (one, delay * MS))) {
        let spec = RuleSpec { confirm_wait: Some(Nanos::SECOND), ..limit(algorithm, "3/365d", Accuracy::Strict) };
        let mut cluster = Cluster::new(3, limits(spec));
        cluster.start_all(&vec![Default::default(); 3]);
        cluster.delay = (delay, 0);
        cluster.run(10 * SECOND);
        for order in 0..27 {
            let (key, nodes) = (format!("k{order}"), [order / 9, order / 3 % 3, order % 3, 0]);
            let granted = nodes.map(|i| cluster.request(i, &key, 1, 0).allowed);
            assert_eq!(granted, [true, true, true, false], "{algorithm:?} at {nodes:?}, {delay} ns apart");
        }
    }
}
