//! Tests of keys whose requests go far beyond their limit: what these cost, and what the customer still gets.

use spillgate_core::decision::{Check, LimitRef, Reason};
use spillgate_core::limit::{Accuracy, Algorithm, RuleSpec};
use spillgate_core::time::Nanos;

use crate::network::{Cluster, MS, Random, SECOND, limit, limits};

const NODES: usize = 10;
const CHECK: Check<'static> = Check { limit: LimitRef::Named("api"), key: "k", cost: 1, priority: "normal" };

fn bucket(rate: &str) -> RuleSpec {
    limit(Algorithm::TokenBucket, rate, Accuracy::Strict)
}

/// A cluster in which the key has no tokens left.
fn emptied(spec: RuleSpec) -> Cluster {
    let mut cluster = Cluster::formed(NODES, limits(spec));
    cluster.delay = (MS / 4, MS / 4);
    (0..).take_while(|n| cluster.request(n % NODES, "k", 1, 0).allowed).count();
    cluster
}

impl Cluster {
    fn any_node(&mut self) -> usize {
        self.random.below(NODES as u64) as usize
    }

    /// Sends `rate` requests a second to random nodes. Returns how many each node has granted, and the number of messages.
    fn flood(&mut self, rate: u64, seconds: u64) -> ([u64; NODES], u64) {
        let (mut granted, before) = ([0; NODES], self.sent.0);
        self.answers.clear();
        for _ in 0..rate * seconds {
            let node = self.any_node();
            let first = self.ask(node, &CHECK);
            granted[node] += u64::from(first.allowed);
            self.wait(node, &[CHECK], &[first], 0);
            self.run(SECOND / rate);
        }
        self.run(50 * MS);
        for (_, node, _, decisions) in &self.answers {
            granted[*node] += u64::from(decisions[0].allowed);
        }
        (granted, self.sent.0 - before)
    }
}

#[test]
fn a_throttled_key_gets_its_rate_and_more_load_adds_few_messages() {
    let sliding = |rate| limit(Algorithm::SlidingWindow, rate, Accuracy::Strict);
    let buckets = [("600/m", 10), ("100/s", 100), ("20/s", 20), ("10/s", 10), ("2/s", 2), ("60/m", 1)];
    for (spec, rate) in buckets.map(|(rate, tokens)| (bucket(rate), tokens)).into_iter().chain([(sliding("10/s"), 10)])
    {
        let (name, mut cluster) = (format!("{} {:?}", spec.rate, spec.algorithm), emptied(spec));
        cluster.flood(8 * rate, 10);
        // enough further requests to stand out from chance: the messages for a token of 2/s vary by half at any load
        let loads = [8 * rate, 32 * rate.max(8)];
        let [(few_granted, few), (many_granted, many)] = loads.map(|load| cluster.flood(load, 30));
        let further = many.saturating_sub(few) as f64 / ((loads[1] - loads[0]) * 30) as f64;
        assert!(further <= 0.5, "{name}: {few} messages, then {many}");
        for granted in [few_granted, many_granted].map(|at_nodes| at_nodes.iter().sum::<u64>()) {
            assert!(granted * 10 >= 30 * rate * 9, "{name}: {granted} granted");
        }
    }
}

/// Two requests a second leave long gaps at each node.
#[test]
fn a_flood_under_a_slow_limit_costs_at_most_twice_its_grants_from_a_full_bucket() {
    let (_, from_full) = Cluster::formed(NODES, limits(bucket("600/m"))).flood(10, 30);
    let mut cluster = emptied(bucket("600/m"));
    cluster.flood(20, 10);
    let (granted, messages) = cluster.flood(20, 30);
    assert!(granted.iter().sum::<u64>() >= 270, "{granted:?}");
    assert!(messages <= 2 * from_full, "{messages} messages, and {from_full} for the grants alone");
    // the estimates expire meanwhile, and the searches that follow must leave each node its share
    let (_, messages) = cluster.flood(80, 30);
    assert!(messages <= 2 * from_full, "{messages} messages later, and {from_full} for the grants alone");
}

#[test]
fn random_nodes_with_a_small_share_are_not_starved() {
    spillgate_seeds::run(0..10, |seed| {
        let mut cluster = Cluster::formed(NODES, limits(bucket("100/s")));
        cluster.random.0 += seed;
        for _ in 0..1000 {
            cluster.request(0, "k", 1, 0);
            cluster.run(2 * MS);
        }
        cluster.flood(800, 5);
        let (granted, _) = cluster.flood(800, 10);
        assert!(granted.iter().all(|granted| *granted >= 40), "of 100 for each node: {granted:?}");
    });
}

#[test]
fn random_retries_after_a_flood_are_granted_at_any_node() {
    spillgate_seeds::run(0..40, |seed| {
        let rates = [("600/m", 10), ("100/s", 100), ("10/s", 10), ("60/m", 1), ("5/m", 1)];
        let (rate, tokens) = rates[seed as usize % rates.len()];
        let mut cluster = emptied(bucket(rate));
        cluster.random = Random(seed);
        let times = 3 + cluster.random.below(10);
        cluster.flood(times * tokens, 5);
        let request = |cluster: &mut Cluster| {
            let node = cluster.any_node();
            cluster.request(node, "k", 1, 0)
        };
        for _ in 0..5 {
            let denied = (0..).map(|_| request(&mut cluster)).find(|decision| !decision.allowed).unwrap();
            cluster.run(denied.retry_after.as_millis_ceil() * MS);
            assert_eq!(request(&mut cluster).reason, None, "{rate}, after {}", denied.retry_after);
        }
    });
}

#[test]
fn a_client_that_obeys_retry_after_gets_the_rate_and_waits_a_second_at_most() {
    for (rate, tokens) in [("600/m", 10), ("10/s", 10), ("100/s", 100)] {
        let mut cluster = emptied(bucket(rate));
        let (end, mut granted) = (cluster.now + 20 * SECOND, 0);
        while cluster.now < end {
            let node = cluster.any_node();
            let decision = cluster.request(node, "k", 1, 0);
            assert!(decision.retry_after <= Nanos::SECOND, "{rate}: {}", decision.retry_after);
            granted += u64::from(decision.allowed);
            cluster.run(decision.retry_after.as_millis_ceil() * MS);
        }
        assert!(granted * 10 >= 20 * tokens * 9, "{rate}: {granted} granted");
    }
}

#[test]
fn a_key_throttled_at_only_one_node_gets_a_short_retry_after() {
    let mut cluster = Cluster::formed(NODES, limits(bucket("600/m")));
    for _ in 0..1500 {
        let retry_after = cluster.request(0, "k", 1, 0).retry_after;
        assert!(retry_after <= Nanos::from_millis(330), "{retry_after}");
        cluster.run(5 * MS);
    }
}

#[test]
fn a_request_that_may_wait_gets_the_next_token_of_a_flooded_key() {
    let mut cluster = emptied(bucket("600/m"));
    cluster.flood(100, 5);
    for node in 0..NODES {
        assert_eq!(cluster.request(node, "k", 1, 500 * MS).reason, None, "at node {node}");
    }
}

#[test]
fn a_refund_a_reset_and_a_higher_limit_end_the_denials_at_once() {
    let changes: [fn(&mut Cluster); 3] = [
        |cluster| _ = cluster.call(3, |node, now, _| node.refund(CHECK.limit, "k", 1, now)).unwrap(),
        |cluster| _ = cluster.call(3, |node, now, _| node.reset(CHECK.limit, "k", now)).unwrap(),
        |cluster| (0..NODES).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(limits(bucket("6/h")), now))),
    ];
    for (change, node) in changes.into_iter().flat_map(|change| (0..NODES).map(move |node| (change, node))) {
        let mut cluster = emptied(bucket("5/h"));
        cluster.flood(50, 2);
        assert_eq!(cluster.ask(node, &CHECK).reason, Some(Reason::OverLimit));
        change(&mut cluster);
        cluster.run(400 * MS);
        assert_eq!(cluster.request(node, "k", 1, 0).reason, None, "at node {node}");
    }
}

/// The estimate outranks the level of such a limit, so it must follow these changes by itself.
#[test]
fn a_refund_and_a_reset_end_the_denials_under_a_fast_limit() {
    let changes: [fn(&mut Cluster); 2] = [
        |cluster| _ = cluster.call(3, |node, now, _| node.refund(CHECK.limit, "k", 100, now)).unwrap(),
        |cluster| _ = cluster.call(3, |node, now, _| node.reset(CHECK.limit, "k", now)).unwrap(),
    ];
    for change in changes {
        let mut cluster = emptied(bucket("600/m"));
        let large = |cluster: &mut Cluster| cluster.request(5, "k", 80, 0).reason;
        assert_eq!(large(&mut cluster), Some(Reason::OverLimit));
        change(&mut cluster);
        cluster.run(400 * MS);
        assert_eq!(large(&mut cluster), None);
    }
}

#[test]
fn a_denied_request_reports_no_remaining_token() {
    let mut cluster = emptied(bucket("600/m"));
    cluster.flood(100, 5);
    let decisions: Vec<_> = (0..5 * NODES).map(|n| cluster.ask(n % NODES, &CHECK)).collect();
    let denied = decisions.iter().filter(|decision| decision.reason == Some(Reason::OverLimit));
    assert_eq!(denied.map(|decision| decision.remaining).max(), Some(0));
}

#[test]
fn a_limit_that_is_raised_node_by_node_locks_no_node_out() {
    let mut cluster = emptied(bucket("20/h"));
    let raise =
        |cluster: &mut Cluster, i| cluster.call(i, |node, now, _| node.set_limits(limits(bucket("200/h")), now));
    raise(&mut cluster, 0);
    let first = (0..).take_while(|_| cluster.request(0, "k", 1, 0).allowed).count();
    (1..NODES).for_each(|i| raise(&mut cluster, i));
    cluster.run(SECOND);
    let rest = (0..).take_while(|_| cluster.request(0, "k", 1, 0).allowed).count();
    assert_eq!(first + rest, 180, "{first} before the peers had the new limit");
}

#[test]
fn a_flooded_leaky_bucket_with_a_short_queue_keeps_its_rate_and_a_short_retry_after() {
    let leaky = limit(Algorithm::LeakyBucket, "10/s", Accuracy::Strict);
    let mut cluster = emptied(RuleSpec { burst: Some(40), max_delay: Some(Nanos::from_millis(100)), ..leaky });
    let granted = cluster.flood(100, 10).0.iter().sum::<u64>();
    assert!(granted >= 90, "{granted} granted");
    for n in 0..5 * NODES {
        let retry_after = cluster.request(n % NODES, "k", 1, 0).retry_after;
        assert!(retry_after < Nanos::SECOND, "{retry_after}");
    }
}
