//! Tests of limits that change while the nodes run: used tokens stay used.

use std::sync::Arc;

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, Origin, OverrideSpec, Rule, RuleSpec};

use crate::network::{Cluster, MS, SECOND, limit, limits};

const ACCURACIES: [Accuracy; 3] = [Accuracy::Strict, Accuracy::Bounded { max_overshoot: 0.05 }, Accuracy::Gossip];

fn set_limits(cluster: &mut Cluster, limits: &Limits) {
    for i in cluster.up() {
        cluster.call(i, |node, now, _| node.set_limits(limits.clone(), now));
        cluster.run(20 * MS);
    }
}

/// Three nodes that have used 40 tokens of each of two keys: of `one` at a single node, of `all` at every node.
fn used(spec: RuleSpec) -> Cluster {
    let mut cluster = Cluster::formed(3, limits(spec));
    for n in 0..40 {
        assert!(cluster.request(0, "one", 1, SECOND).allowed && cluster.request(n % 3, "all", 1, SECOND).allowed);
    }
    cluster.run(2 * SECOND);
    cluster
}

/// Takes all tokens that are left of a key at one node. Returns how many there were.
fn left(cluster: &mut Cluster, i: usize, key: &str) -> usize {
    (0..1000).take_while(|_| cluster.request(i, key, 1, 100 * MS).allowed).count()
}

#[test]
fn another_capacity_keeps_the_number_of_used_tokens() {
    for algorithm in Algorithm::ALL {
        // if more is used than the new limit allows, some nodes are in debt, and others may still hold tokens
        for (rate, least, most) in [("200/d", 160, 160), ("60/d", 20, 20), ("40/d", 0, 13), ("10/d", 0, 3)] {
            for at in [0, 2] {
                let mut cluster = used(limit(algorithm, "100/d", Accuracy::Strict));
                set_limits(&mut cluster, &limits(limit(algorithm, rate, Accuracy::Strict)));
                let left = ["one", "all"].map(|key| left(&mut cluster, at, key));
                let fits = left.iter().all(|left| (least..=most).contains(left));
                assert!(fits, "{algorithm:?}, {rate}, at node {at}: {left:?} left");
            }
        }
    }
}

#[test]
fn another_algorithm_keeps_the_number_of_used_tokens() {
    for before in Algorithm::ALL {
        for after in Algorithm::ALL {
            let mut cluster = used(limit(before, "100/d", Accuracy::Strict));
            set_limits(&mut cluster, &limits(limit(after, "100/d", Accuracy::Strict)));
            let left = ["one", "all"].map(|key| left(&mut cluster, 1, key));
            // metered tokens stay in their period, and a limit that is not metered begins anew
            let rests = before == Algorithm::CalendarWindow && after != before;
            assert_eq!(left, [if rests { 100 } else { 60 }; 2], "{before:?} to {after:?}");
        }
    }
}

#[test]
fn another_accuracy_keeps_the_number_of_used_tokens() {
    for before in ACCURACIES {
        for after in ACCURACIES {
            let mut cluster = used(limit(Algorithm::TokenBucket, "100/d", before));
            set_limits(&mut cluster, &limits(limit(Algorithm::TokenBucket, "100/d", after)));
            let left = ["one", "all"].map(|key| left(&mut cluster, 1, key));
            assert_eq!(left, [60; 2], "{before:?} to {after:?}");
        }
    }
}

#[test]
fn used_tokens_stay_used_when_an_override_is_added_and_removed() {
    let spec = limit(Algorithm::TokenBucket, "100/d", Accuracy::Strict);
    let more = OverrideSpec { key: "o*".to_owned(), rate: None, burst: Some(150) };
    let with = Limits::new([Limit::new("api", spec.clone(), &[more]).unwrap()]).unwrap();
    let mut cluster = used(spec.clone());
    set_limits(&mut cluster, &with);
    assert_eq!([0, 1, 2].map(|i| cluster.remaining(i, "one")), [110; 3]);
    set_limits(&mut cluster, &limits(spec));
    assert_eq!(left(&mut cluster, 1, "one"), 60);
}

#[test]
fn a_limit_that_is_removed_and_added_again_keeps_its_used_tokens() {
    let spec = limit(Algorithm::FixedWindow, "100/d", Accuracy::Strict);
    let mut cluster = used(spec.clone());
    let other = Limits::new([Limit::new("other", spec.clone(), &[]).unwrap()]).unwrap();
    set_limits(&mut cluster, &other);
    cluster.run(3 * SECOND);
    set_limits(&mut cluster, &limits(spec));
    assert_eq!(left(&mut cluster, 2, "one"), 60);
}

/// A caller may send another rule with every request.
#[test]
fn used_tokens_stay_used_when_a_caller_sends_another_rule() {
    let rule = |rate| {
        let spec = limit(Algorithm::TokenBucket, rate, Accuracy::Strict);
        Arc::new(Rule::new("own", Origin::Inline, spec).unwrap())
    };
    let mut cluster = Cluster::formed(3, Limits::default());
    let (before, after) = (rule("100/d"), rule("50/d"));
    let ask = |cluster: &mut Cluster, rule, i| {
        let check = Check { limit: LimitRef::Inline(rule), key: "k", cost: 1, priority: "normal" };
        let first = cluster.ask(i, &check);
        cluster.wait(i, &[check], &[first], 100 * MS).map_or(first, |ticket| cluster.answer(ticket)[0])
    };
    assert!((0..30).all(|n| ask(&mut cluster, &before, n % 3).allowed));
    cluster.run(2 * SECOND);
    assert_eq!((0..100).filter(|n| ask(&mut cluster, &after, n % 3).allowed).count(), 20);
}

/// Nodes in debt keep asking each other, so pieces are in transit when the limit changes again.
#[test]
fn used_tokens_stay_used_when_a_limit_is_lowered_and_raised_again() {
    for seed in 0..40 {
        let spec = |rate| limit(Algorithm::ALL[seed as usize % 4], rate, Accuracy::Strict);
        let mut cluster = used(spec("100/d"));
        (cluster.random.0, cluster.delay) = (seed, (MS, 10 * MS));
        for rate in ["25/d", "100/d"] {
            set_limits(&mut cluster, &limits(spec(rate)));
            cluster.run(seed * 53 * MS);
        }
        cluster.run(SECOND);
        assert_eq!(["one", "all"].map(|key| left(&mut cluster, 1, key)), [60; 2], "seed {seed}");
    }
}
