//! Tests of charges, whose cost is known only after the request, and of limits that grant nothing or everything.

use spillgate_core::decision::{LimitRef, Reason};
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, OverrideSpec, RuleSpec};
use spillgate_core::time::Nanos;

use crate::network::{Cluster, MS, SECOND, limit, limits};

const KEY: &str = "k";

fn charge(cluster: &mut Cluster, i: usize, cost: u64) -> i64 {
    let charged = cluster.call(i, |node, now, _| node.charge(LimitRef::Named("api"), KEY, cost, now));
    let (decision, left) = charged.expect("a limit");
    assert!(decision.allowed);
    left
}

#[test]
fn a_charge_counts_in_full_and_all_nodes_deny_an_overdrawn_key() {
    for algorithm in Algorithm::ALL {
        for accuracy in [Accuracy::Strict, Accuracy::default(), Accuracy::Gossip] {
            let mut cluster = Cluster::formed(3, limits(limit(algorithm, "100/d", accuracy)));
            assert_eq!(charge(&mut cluster, 0, 30), 70, "{algorithm:?}, {accuracy:?}");
            assert_eq!(charge(&mut cluster, 0, 100), -30, "{algorithm:?}, {accuracy:?}");
            cluster.run(SECOND);
            for i in 0..3 {
                for cost in [0, 1] {
                    let denied = cluster.request(i, KEY, cost, 0);
                    assert!(!denied.allowed, "{algorithm:?}, {accuracy:?}, {cost} at {i}");
                    assert!(denied.retry_after > Nanos::ZERO && denied.remaining == 0);
                }
            }
        }
    }
}

#[test]
fn a_rate_of_zero_grants_nothing_and_an_unlimited_one_grants_everything() {
    let other =
        |key: &str, rate: &str| OverrideSpec { key: key.into(), rate: Some(rate.parse().unwrap()), burst: None };
    let spec = RuleSpec::new(Algorithm::TokenBucket, "10/d".parse().unwrap());
    let overrides = [other("blocked", "0/s"), other("partner", "unlimited")];
    let all = Limits::new([Limit::new("api", spec.clone(), &overrides).unwrap()]).unwrap();
    let mut cluster = Cluster::formed(2, all);
    for cost in [0, 1, 1000] {
        let blocked = cluster.request(0, "blocked", cost, 100 * MS);
        assert_eq!((blocked.reason, blocked.retry_after), (Some(Reason::OverLimit), Nanos::MAX));
        assert!(cluster.request(1, "partner", cost, 0).allowed);
    }
    assert!(
        cluster.node(0).table().is_empty() && cluster.node(1).table().is_empty(),
        "blocked and unlimited keys need no entries"
    );

    // a limit becomes unlimited, and then has its old rate again
    assert!(cluster.request(0, "k", 10, 100 * MS).allowed && !cluster.request(0, "k", 1, 0).allowed);
    let changed = |rate: &str| limits(RuleSpec { rate: rate.parse().unwrap(), ..spec.clone() });
    cluster.call(0, |node, now, _| node.set_limits(changed("unlimited"), now));
    assert!(cluster.request(0, "k", 1000, 0).allowed);
    cluster.call(0, |node, now, _| node.set_limits(changed("10/d"), now));
    assert!(!cluster.request(0, "k", 1, 0).allowed);
}

#[test]
fn a_refund_to_an_overdrawn_key_pays_its_debt_first() {
    let limits = limits(limit(Algorithm::TokenBucket, "100/d", Accuracy::Strict));
    let mut cluster = Cluster::formed(1, limits);
    assert_eq!(charge(&mut cluster, 0, 150), -50);
    let api = LimitRef::Named("api");
    let refund = |cluster: &mut Cluster, cost| {
        let refunded = cluster.call(0, |node, now, _| node.refund(api, KEY, cost, now)).expect("a limit");
        (refunded.refunded, refunded.remaining)
    };
    assert_eq!(refund(&mut cluster, 10), (10, 0));
    assert_eq!(refund(&mut cluster, 45), (45, 5));
    assert_eq!(charge(&mut cluster, 0, 45), -40);
    let reset = cluster.call(0, |node, now, _| node.reset(api, KEY, now)).expect("a limit");
    assert_eq!((reset.refunded, reset.remaining), (140, 100));
}
