//! Tests of token buckets whose requests come to one node: when that node borrows, and when it must not.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::lease::Change;
use spillgate_core::limit::{Accuracy, Algorithm, RuleSpec};
use spillgate_core::node::Attempt;

use crate::network::{Cluster, MS, SECOND, limit, limits};

const CHECK: Check<'static> = Check { limit: LimitRef::Named("api"), key: "k", cost: 1, priority: "normal" };

fn bucket(nodes: usize, rate: &str, burst: u64) -> Cluster {
    let spec = RuleSpec { burst: Some(burst), ..limit(Algorithm::TokenBucket, rate, Accuracy::Strict) };
    Cluster::formed(nodes, limits(spec))
}

/// The first node uses 80 % of 2000/s through `take`, which takes 100 tokens. A central bucket stays nearly full.
fn assert_keeps_burst(take: impl Fn(&mut Cluster)) {
    let mut cluster = bucket(3, "2000/s", 10_000);
    for _ in 0..240 {
        take(&mut cluster);
        cluster.run(SECOND / 16);
    }

    assert!(cluster.request(0, "k", 9000, 0).allowed);
}

#[test]
fn steady_checks_at_one_node_leave_the_burst() {
    assert_keeps_burst(|cluster| assert!(cluster.request(0, "k", 100, 0).allowed));
}

#[test]
fn steady_charges_at_one_node_leave_the_burst() {
    assert_keeps_burst(|cluster| {
        cluster.call(0, |node, now, _| node.charge(LimitRef::Named("api"), "k", 100, now)).unwrap();
    });
}

#[test]
fn steady_settlements_above_their_estimates_leave_the_burst() {
    assert_keeps_burst(|cluster| {
        let lease = cluster.take(0, 1).unwrap();
        cluster.run(MS);
        cluster.change(0, lease, Change::Settle(100)).unwrap();
    });
}

#[test]
fn a_large_request_is_refilled_at_the_whole_rate() {
    for nodes in [2, 3, 5, 16] {
        for cost in (100..=900).step_by(100) {
            let mut cluster = bucket(nodes, "100/s", 1000);
            assert!(cluster.request(0, "k", cost, 0).allowed);
            cluster.run(cost * SECOND / 90);

            assert!(cluster.request(1, "k", 900, 0).allowed, "{nodes} nodes, after {cost}");
        }
    }
}

#[test]
fn a_busy_node_collects_the_small_shares_of_a_large_cluster() {
    let mut cluster = bucket(20, "1000/s", 1000);
    for _ in 0..2 * 850 {
        assert!(cluster.request(0, "k", 1, 0).allowed);
        cluster.run(SECOND / 850);
    }

    assert!(cluster.request(0, "k", 900, 0).allowed);
}

/// A slice that refills just as fast as it is used would never make up for the tokens that it lacks.
#[test]
fn a_steady_user_regains_the_burst_after_a_stall_of_the_peers() {
    for nodes in [3, 6] {
        for percent in 10..=85 {
            let mut cluster = bucket(nodes, "100/s", 100);
            (1..nodes).for_each(|i| cluster.pause(i, 2 * SECOND));

            for _ in 0..10 * percent {
                cluster.run(SECOND / percent);
                cluster.request(0, "k", 1, 0);
            }

            assert!(cluster.request(0, "k", 89, 0).allowed, "{percent} % of the rate, at one of {nodes} nodes");
        }
    }
}

#[test]
fn a_user_far_below_the_limit_causes_no_search() {
    for (nodes, tokens) in [(3, 10), (3, 15), (3, 100), (10, 100), (10, 30), (50, 1000)] {
        let mut cluster = bucket(nodes, &format!("{tokens}/s"), tokens);

        // a fifth of the rate, spread over all nodes
        for request in 0..nodes + 10 {
            let node = cluster.node(request % nodes);
            assert!(node.check(&CHECK, cluster.present(request % nodes), Attempt::First).unwrap().allowed);
            assert!(!node.needs_peers(), "{tokens}/s on {nodes} nodes");
            cluster.run(5 * SECOND / tokens);
        }
    }
}

#[test]
fn a_user_who_needs_half_of_the_rate_leaves_a_third_of_the_share_to_the_peers() {
    for (rate, burst, cost) in [("20/s", 20, 1), ("20/s", 100, 1), ("2000/s", 10_000, 100)] {
        let mut cluster = bucket(3, rate, burst);
        let keys = Vec::from_iter((0..8).map(|user| format!("user:{user}")));
        for _ in 0..150 {
            for key in &keys {
                assert!(cluster.request(0, key, cost, 0).allowed);
                cluster.run(SECOND / 80);
                assert!(cluster.explain(0, key).unwrap().weight < 0.67, "{key} under {rate}, burst {burst}");
            }
        }
    }
}

/// The percent of its bursts that a key is denied. It takes 80 % of its rate for three seconds, and then 90 % of its
/// capacity at once, fifty times. Its requests go to the first `busy` nodes at random.
fn denied_of_bursts(nodes: usize, busy: u64, tokens: u64) -> u64 {
    let mut cluster = bucket(nodes, &format!("{tokens}/s"), tokens);
    cluster.delay = (MS / 4, MS / 4);
    let is_denied = |cluster: &mut Cluster| {
        let node = cluster.random.below(busy) as usize;
        !cluster.request(node, "k", 1, 0).allowed
    };

    let burst = tokens * 9 / 10;
    let mut denied = 0;
    for _ in 0..50 {
        for _ in 0..3 * tokens * 8 / 10 {
            is_denied(&mut cluster);
            cluster.run(SECOND * 10 / (8 * tokens));
        }
        denied += (0..burst).filter(|_| is_denied(&mut cluster)).count() as u64;
        cluster.run(2 * SECOND);
    }
    (100 * denied).div_ceil(50 * burst)
}

/// The figures are in `docs/reference/accuracy.md`.
#[test]
fn small_buckets_lose_no_more_of_their_bursts_than_the_manual_says() {
    let rows = [(3, 10, [0, 3]), (10, 10, [2, 6]), (10, 20, [0, 6]), (10, 50, [0, 3]), (10, 100, [0, 2])];
    for (nodes, tokens, [at_one_node, at_all_nodes]) in rows {
        assert!(denied_of_bursts(nodes, 1, tokens) <= at_one_node, "{tokens}/s at one of {nodes} nodes");
        assert!(denied_of_bursts(nodes, nodes as u64, tokens) <= at_all_nodes, "{tokens}/s at all {nodes} nodes");
    }
}

#[test]
fn a_steady_user_borrows_each_share_once() {
    let mut cluster = bucket(9, "20/s", 200);
    let mut weight = 0.0;

    // 80 % of the rate, with a gap of 300 ms in each second
    for request in 0..640 {
        assert!(cluster.request(0, "k", 1, 0).allowed);
        cluster.run(if request % 16 == 0 { 300 * MS } else { 47 * MS });

        let before = std::mem::replace(&mut weight, cluster.explain(0, "k").unwrap().weight);
        assert!(weight >= before, "after request {request}, the node returns share that it needs");
    }
    assert!(weight > 0.7, "the node has only {weight} of the share");
}

/// The lender's level is full, because the borrower has not reported its grants yet. A recount would hand out a dropped grant again.
#[test]
fn a_lender_reports_the_grants_that_it_takes_for_refilled() {
    let mut cluster = bucket(2, "1000/s", 10_000);
    cluster.delay = (2 * MS, 0);
    assert!(cluster.request(1, "k", 1, 0).allowed);
    assert!(cluster.request(0, "k", 6000, 0).allowed);
    cluster.run(200 * MS);

    let granted: u64 = cluster.explain(0, "k").unwrap().replicas.iter().map(|replica| replica.granted).sum();
    assert_eq!(granted, 6001);
}

#[test]
fn a_few_requests_at_once_cause_no_search() {
    let cluster = bucket(3, "20/s", 20);
    for _ in 0..4 {
        assert!(cluster.node(0).check(&CHECK, cluster.present(0), Attempt::First).unwrap().allowed);
        assert!(!cluster.node(0).needs_peers());
    }
}

#[test]
fn a_light_user_with_random_gaps_seldom_holds_all_shares() {
    let mut cluster = bucket(3, "20/s", 20);
    let mut holds_all = 0;

    // 30 % of the rate, for 200 seconds
    for _ in 0..20_000 {
        if cluster.random.below(100) < 6 {
            cluster.request(0, "k", 1, 0);
        }
        cluster.run(10 * MS);
        holds_all += u32::from(cluster.explain(0, "k").is_some_and(|key| key.weight > 0.7));
    }
    assert!(holds_all < 600, "for {holds_all} of 20,000 moments");
}
