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

fn node(limits: Limits) -> Node {
    let pace = Pace { interval: Nanos::from_millis(10), stale_after: Nanos::SECOND, forget_after: Nanos::from_secs(9) };
    let replica = ReplicaId { node: "app".into(), incarnation: 1 };
    Node::new(NodeConfig { replica, hash_key: [1; 16], max_keys: 100, shards_max: 1, clustered: false, pace }, limits)
}

fn check(limit: LimitRef<'_>, cost: u64) -> Check<'_> {
    Check { limit, key: "user", cost, priority: "normal" }
}

#[test]
fn a_node_that_never_ticks_decides_checks_and_batches() {
    let node = node(limits(4));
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
    let node = node(limits(4));
    node.check(&check(API, 3), NOW, Attempt::First).expect("valid");
    let top = node.top(TopBy::Granted, 5);
    assert!(matches!(&top[..], [key] if key.granted == 3 && key.demand > 0.0), "{top:?}");
    assert_eq!(node.refund(API, "user", 1, NOW).expect("valid").remaining, 2);
    node.set_limits(limits(6), NOW);
    assert_eq!(node.explain(API, "user", NOW).expect("valid").expect("used").capacity, 6);
    assert_eq!(node.reset(API, "user", NOW).expect("valid").remaining, 6);
}

/// A bucket that refills 10 tokens a second, and a window of 3 tokens a minute.
fn bucket_and_window(burst: u64) -> Limits {
    let bucket = RuleSpec::new(Algorithm::TokenBucket, "10/s".parse().expect("a rate"));
    let bucket = RuleSpec { burst: Some(burst), ..bucket };
    let window = RuleSpec::new(Algorithm::FixedWindow, "3/1m".parse().expect("a rate"));
    let window = RuleSpec { accuracy: Accuracy::Strict, on_partition: OnPartition::Share, ..window };
    let limit = |name: &str, spec| Limit::new(name, spec, &[]).expect("a limit");
    Limits::new([limit("api", bucket), limit("window", window)]).expect("two names")
}

#[test]
fn a_program_that_was_written_for_the_first_release_gets_the_same_decisions() {
    let node = node(bucket_and_window(5));
    let decide = |limit, cost, now| node.check(&check(limit, cost), now, Attempt::First);
    assert_eq!((0..8).filter(|_| decide(API, 1, NOW).expect("valid").allowed).count(), 5);
    let denied = decide(API, 1, NOW).expect("valid");
    assert_eq!((denied.reason, denied.retry_after), (Some(Reason::OverLimit), Nanos::from_millis(100)));
    let later = Now::at(Nanos::SECOND.plus(denied.retry_after));
    assert!(decide(API, 1, later).expect("valid").allowed);
    assert!(matches!(decide(LimitRef::Named("none"), 1, later), Err(CheckError::UnknownLimit(_))));

    let sliding = RuleSpec::new(Algorithm::SlidingWindow, "2/1m".parse().expect("a rate"));
    let own = Arc::new(Rule::new("own", Origin::Inline, sliding).expect("a rule"));
    let each = node.check_each(&[2, 1].map(|cost| check(LimitRef::Inline(&own), cost)), later).expect("valid");
    assert_eq!(each.iter().map(|d| d.allowed).collect::<Vec<_>>(), [true, false]);
    let window = LimitRef::Named("window");
    let all = node.check_all(&[check(window, 3), check(API, 5)], later, &[]).expect("valid");
    assert!(all.iter().any(|d| !d.allowed));
    assert_eq!(decide(window, 0, later).expect("valid").remaining, 3);

    assert_eq!(node.refund(API, "user", 2, later).expect("valid").remaining, 2);
    assert_eq!(node.reset(API, "user", later).expect("valid").remaining, 5);
    decide(API, 4, later).expect("valid");
    assert_eq!(node.explain(API, "user", later).expect("valid").expect("known").capacity, 5);
    assert_eq!(node.top(TopBy::Granted, 1).len(), 1);
    node.set_limits(bucket_and_window(8), later);
    assert_eq!(decide(API, 0, later).expect("valid").remaining, 4);
}
