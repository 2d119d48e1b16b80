//! Uses the core as a program does that embeds it. These names and signatures are stable: if this file has to change
//! to compile, such programs break.

use std::sync::Arc;

use spillgate_core::decision::{Check, CheckError, LimitRef, Reason};
use spillgate_core::gossip::Pace;
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, OnPartition, Origin, Rule, RuleSpec};
use spillgate_core::node::{Attempt, Node, NodeConfig};
use spillgate_core::time::{Nanos, Now};
use spillgate_core::view::{ReplicaId, TopBy};

const API: LimitRef<'static> = LimitRef::Named("api");
const NOW: Now = Now::at(Nanos::SECOND);

fn spec(burst: u64) -> RuleSpec {
    let spec = RuleSpec::new(Algorithm::TokenBucket, "1/s".parse().expect("a rate"));
    RuleSpec { burst: Some(burst), accuracy: Accuracy::Strict, on_partition: OnPartition::Share, ..spec }
}

fn limits(burst: u64) -> Limits {
    Limits::new([Limit::new("api", spec(burst), &[]).expect("a limit")]).expect("one name")
}

fn node() -> Node {
    let pace = Pace { interval: Nanos::from_millis(10), stale_after: Nanos::SECOND, forget_after: Nanos::from_secs(9) };
    let replica = ReplicaId { node: "app".into(), incarnation: 1 };
    Node::new(
        NodeConfig { replica, hash_key: [1; 16], max_keys: 100, shards_max: 1, clustered: false, pace },
        limits(4),
    )
}

fn check(limit: LimitRef<'_>, cost: u64) -> Check<'_> {
    Check { limit, key: "user", cost, priority: "normal" }
}

#[test]
fn a_node_that_never_ticks_decides_checks_and_batches() {
    let node = node();
    let inline = Arc::new(Rule::new("inline", Origin::Inline, spec(2)).expect("a rule"));
    let both = [check(API, 1), check(LimitRef::Inline(&inline), 2)];
    assert!(node.check_all(&both, NOW, &[]).expect("valid").iter().all(|d| d.allowed));
    let each = node.check_each(&both, NOW).expect("valid");
    assert_eq!((each[0].remaining, each[1].reason), (2, Some(Reason::OverLimit)));
    assert_eq!(each[1].retry_after, Nanos::SECOND.plus(Nanos::SECOND));
    let unknown = node.check(&check(LimitRef::Named("other"), 1), NOW, Attempt::First);
    assert_eq!(unknown, Err(CheckError::UnknownLimit("other".into())));
}

#[test]
fn a_node_that_never_ticks_shows_and_changes_keys() {
    let node = node();
    node.check(&check(API, 3), NOW, Attempt::First).expect("valid");
    let top = node.top(TopBy::Granted, 5);
    assert!(matches!(&top[..], [key] if key.granted == 3 && key.demand > 0.0), "{top:?}");
    assert_eq!(node.refund(API, "user", 1, NOW).expect("valid").remaining, 2);
    node.set_limits(limits(6), NOW);
    assert_eq!(node.explain(API, "user", NOW).expect("valid").expect("used").capacity, 6);
    assert_eq!(node.reset(API, "user", NOW).expect("valid").remaining, 6);
}
