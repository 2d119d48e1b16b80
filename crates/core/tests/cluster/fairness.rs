//! Tests of the queue of a key: requests get their turn in order of arrival, at all nodes, and use the whole rate.

use std::collections::BTreeMap;

use spillgate_core::decision::{Check, LimitRef, Reason};
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, Reserve, RuleSpec};

use crate::network::{Cluster, MS, SECOND, limit, limits};

fn bucket(nodes: usize, rate: &str, burst: u64) -> Cluster {
    let spec = RuleSpec { burst: Some(burst), ..limit(Algorithm::TokenBucket, rate, Accuracy::Strict) };
    let mut cluster = Cluster::formed(nodes, limits(spec));
    cluster.delay = (MS / 4, MS / 4);
    cluster
}

const fn check(cost: u64) -> Check<'static> {
    Check { limit: LimitRef::Named("api"), key: "k", cost, priority: "normal" }
}

impl Cluster {
    /// Sends a batch that is to be denied at first, and lets it wait.
    fn enqueue(&mut self, i: usize, checks: &[Check<'_>], wait: u64) -> u64 {
        let first = self.call(i, |node, now, _| node.check_all(checks, now, &[])).unwrap();
        self.wait(i, checks, &first, wait).expect("it waits")
    }

    /// The tickets of the granted requests since the last call, in the order of their responses.
    fn granted(&mut self) -> Vec<u64> {
        let granted = std::mem::take(&mut self.answers).into_iter().filter(|answer| answer.3.iter().all(|d| d.allowed));
        granted.map(|answer| answer.2).collect()
    }
}

/// Workers that each send their next request as soon as they have a response.
#[derive(Default)]
struct Workers {
    /// The node, the cost and the arrival of each request that waits, by ticket.
    waiting: BTreeMap<u64, (usize, u64, u64)>,
    /// The tokens granted at each node to requests that have waited.
    got: BTreeMap<usize, u64>,
    denied: u64,
    longest: u64,
}

impl Workers {
    /// Lets a worker take tokens until it has to wait.
    fn begin(&mut self, cluster: &mut Cluster, i: usize, cost: u64) {
        let denied = (0..).map(|_| cluster.ask(i, &check(cost))).find(|decision| !decision.allowed).unwrap();
        let ticket = cluster.wait(i, &[check(cost)], &[denied], 60 * SECOND).expect("it waits");
        self.waiting.insert(ticket, (i, cost, cluster.now));
    }

    fn run(&mut self, cluster: &mut Cluster, time: u64) {
        for _ in 0..time / MS {
            cluster.run(MS);
            for (at, _, ticket, decisions) in std::mem::take(&mut cluster.answers) {
                let (i, cost, since) = self.waiting.remove(&ticket).expect("one response");
                *self.got.entry(i).or_default() += cost * u64::from(decisions[0].allowed);
                (self.denied, self.longest) =
                    (self.denied + u64::from(!decisions[0].allowed), self.longest.max(at - since));
                self.begin(cluster, i, cost);
            }
        }
    }

    /// Starts workers with these costs at one node after the other, and measures them for 10 s after the first second.
    fn measured(cluster: &mut Cluster, costs: impl IntoIterator<Item = u64>) -> Self {
        let (mut workers, nodes) = (Self::default(), cluster.up());
        costs.into_iter().zip(nodes.iter().cycle()).for_each(|(cost, i)| workers.begin(cluster, *i, cost));
        workers.run(cluster, SECOND);
        workers.got.clear();
        workers.run(cluster, 10 * SECOND);
        workers
    }
}

#[test]
fn workers_at_all_nodes_get_their_turn() {
    for algorithm in Algorithm::ALL {
        let mut cluster = Cluster::formed(3, limits(limit(algorithm, "50/s", Accuracy::default())));
        let Workers { got, denied, longest, .. } = Workers::measured(&mut cluster, [1; 12]);
        let (least, most) = (got.values().min().unwrap(), got.values().max().unwrap());
        assert!(got.len() == 3 && 3 * least > 2 * most && denied == 0, "{algorithm:?}: {got:?}");
        // in one queue, each would wait for a quarter of a second, or for the next window
        let most = if algorithm.windowed() { 1200 * MS } else { 500 * MS };
        assert!(longest < most, "{algorithm:?}: {longest} ns");
    }
}

#[test]
fn waiting_requests_get_97_percent_of_the_rate_with_any_burst() {
    for (nodes, rate, burst, workers) in [
        (1, 100, 1, 1000),
        (3, 100, 1, 1000),
        (3, 100, 1, 12),
        (3, 100, 3, 100),
        (3, 100, 100, 100),
        (5, 2000, 20, 1000),
    ] {
        let mut cluster = bucket(nodes, &format!("{rate}/s"), burst);
        let Workers { got, denied, .. } = Workers::measured(&mut cluster, vec![1; workers]);
        let sum: u64 = got.values().sum();
        assert!(100 * sum >= 97 * 10 * rate && denied == 0, "{nodes} nodes, burst {burst}: {got:?}");
    }
}

#[test]
fn a_large_request_waits_no_longer_than_the_others() {
    for nodes in [1, 3] {
        let mut cluster = bucket(nodes, "1000/s", 1000);
        let Workers { got, longest, .. } = Workers::measured(&mut cluster, [50, 50, 50, 400]);
        assert!(longest < 650 * MS && got.values().sum::<u64>() > 9500, "{nodes} nodes: {longest} ns, {got:?}");
    }
}

#[test]
fn requests_at_all_nodes_are_granted_in_order_of_arrival() {
    for accuracy in [Accuracy::Strict, Accuracy::default()] {
        let mut cluster = Cluster::formed(5, limits(limit(Algorithm::TokenBucket, "10/s", accuracy)));
        assert!(cluster.request(0, "k", 10, SECOND).allowed);
        let arrive = |n: usize| {
            cluster.run(20 * MS);
            cluster.enqueue(n * 3 % 5, &[check([8, 1, 3][n % 3])], 60 * SECOND)
        };
        let tickets: Vec<u64> = (0..15).map(arrive).collect();
        cluster.run(6 * SECOND);
        assert_eq!(cluster.granted(), tickets);
    }
}

#[test]
fn a_new_request_does_not_pass_one_that_waits() {
    for nodes in [1, 3] {
        let mut cluster = bucket(nodes, "10/s", 10);
        assert!(cluster.request(0, "k", 10, SECOND).allowed);
        let large = cluster.enqueue(0, &[check(8)], 2 * SECOND);
        cluster.run(500 * MS);
        for i in 0..nodes {
            let denied = cluster.check(i, "k", 1);
            assert!(!denied.allowed && denied.retry_after.0 > 100 * MS, "{denied:?}");
            assert!(cluster.check(i, "k", 0).allowed && cluster.request(i, "other", 1, 0).allowed);
        }
        cluster.run(350 * MS);
        assert_eq!(cluster.granted(), [large]);
        cluster.run(SECOND);
        assert!((0..nodes).all(|i| cluster.request(i, "k", 1, 0).allowed));
    }
}

#[test]
fn a_request_that_refill_cannot_serve_in_time_blocks_no_other() {
    for nodes in [1, 3] {
        let mut cluster = bucket(nodes, "10/s", 100);
        assert!(cluster.request(0, "k", 100, SECOND).allowed);
        cluster.run(20 * MS);
        cluster.enqueue(0, &[check(80)], 5 * SECOND);
        let small: Vec<u64> = (0..nodes).map(|i| cluster.enqueue(i, &[check(1)], SECOND)).collect();
        cluster.run(SECOND);
        assert_eq!(cluster.granted(), small);
        assert!(cluster.request(nodes - 1, "k", 1, 0).allowed);
    }
}

#[test]
fn a_request_never_blocks_a_higher_priority() {
    for nodes in [1, 3] {
        let reserve = vec![Reserve { priority: "batch".into(), fraction: 0.2 }];
        let spec = RuleSpec { reserve, ..limit(Algorithm::TokenBucket, "100/s", Accuracy::Strict) };
        let mut cluster = Cluster::formed(nodes, limits(spec));
        assert!(cluster.request(0, "k", 100, SECOND).allowed);
        let batch = cluster.enqueue(0, &[Check { priority: "batch", ..check(30) }], 5 * SECOND);
        cluster.run(300 * MS);
        assert!(cluster.request(nodes - 1, "k", 5, 0).allowed);
        let normal = cluster.enqueue(nodes - 1, &[check(60)], 5 * SECOND);
        cluster.run(SECOND);
        assert_eq!(cluster.granted(), [normal, batch], "{nodes} nodes");
    }
}

#[test]
fn a_batch_blocks_only_the_keys_that_it_lacks() {
    let spec = |rate| limit(Algorithm::TokenBucket, rate, Accuracy::Strict);
    let both = [("api", "1/s"), ("all", "10/s")].map(|(name, rate)| Limit::new(name, spec(rate), &[]).unwrap());
    let (mut cluster, shared) = (Cluster::formed(1, Limits::new(both).unwrap()), LimitRef::Named("all"));
    let shared = Check { limit: shared, ..check(1) };
    assert!(cluster.check(0, "k", 1).allowed && cluster.ask(0, &Check { cost: 10, ..shared }).allowed);
    let crowd: Vec<u64> = (0..20).map(|_| cluster.enqueue(0, &[check(1), shared], 60 * SECOND)).collect();
    cluster.run(500 * MS);
    assert!(cluster.ask(0, &Check { cost: 4, ..shared }).allowed);
    cluster.run(3 * SECOND);
    assert_eq!(cluster.granted(), crowd[..3]);
}

#[test]
fn the_workers_of_other_nodes_go_on_when_a_node_crashes() {
    let mut cluster = bucket(3, "100/s", 100);
    let mut workers = Workers::measured(&mut cluster, [1; 12]);
    cluster.crash(0);
    workers.got.clear();
    workers.run(&mut cluster, 4 * SECOND);
    assert!(workers.got.len() == 2 && workers.got.values().all(|got| *got > 80), "{:?}", workers.got);
}

#[test]
fn an_overdrawn_key_is_denied_at_other_nodes_until_its_debt_is_refilled() {
    for (rate, accuracy) in [
        ("600/m", Accuracy::Strict),
        ("600/m", Accuracy::default()),
        ("10/s", Accuracy::Strict),
        ("10/s", Accuracy::default()),
    ] {
        let mut cluster = Cluster::formed(3, limits(limit(Algorithm::TokenBucket, rate, accuracy)));
        let cost = cluster.remaining(0, "k") + 50;
        cluster.call(0, |node, now, _| node.charge(LimitRef::Named("api"), "k", cost, now)).unwrap();
        let end = cluster.now + 5 * SECOND;
        cluster.run(20 * MS);
        while cluster.now < end {
            assert_eq!(cluster.request(2, "k", 1, 0).reason, Some(Reason::OverLimit), "{rate}, {accuracy:?}");
            cluster.run(30 * MS);
        }
        cluster.run(SECOND);
        let granted = (0..30).filter(|n| cluster.request(n % 3, "k", 1, 0).allowed).count();
        assert!((5..=11).contains(&granted), "{rate}, {accuracy:?}: {granted}");
    }
}

/// Node 1 has the oldest requests, and node 2 has as many younger ones.
#[test]
fn a_new_window_goes_to_the_oldest_requests_also_if_they_wait_at_one_node() {
    for algorithm in [Algorithm::FixedWindow, Algorithm::SlidingWindow, Algorithm::ExpiringCounter] {
        let mut cluster = Cluster::formed(3, limits(limit(algorithm, "30/10s", Accuracy::Strict)));
        assert!(cluster.request(0, "k", 30, 100 * MS).allowed);
        cluster.run(100 * MS);
        let enqueue = |n: usize| {
            cluster.run(20 * MS);
            cluster.enqueue(1 + n / 30, &[check(1)], 60 * SECOND)
        };
        let tickets: Vec<u64> = (0..60).map(enqueue).collect();
        cluster.run(12 * SECOND);
        assert_eq!(cluster.granted(), tickets[..30], "{algorithm:?}");
    }
}
