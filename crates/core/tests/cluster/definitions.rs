//! Limits that requests define, if their definitions differ by node or by request.

use std::sync::Arc;

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::limit::{Accuracy, Algorithm, Limits, Origin, Rule, RuleSpec};

use crate::central::Grants;
use crate::network::{Cluster, EPOCH, FORGET, MS, SECOND};

fn definition(algorithm: Algorithm, rate: &str) -> Arc<Rule> {
    with_burst(algorithm, rate, None)
}

fn with_burst(algorithm: Algorithm, rate: &str, burst: Option<u64>) -> Arc<Rule> {
    let spec = RuleSpec { accuracy: Accuracy::Strict, burst, ..RuleSpec::new(algorithm, rate.parse().unwrap()) };
    Arc::new(Rule::new("shop", Origin::Inline, spec).unwrap())
}

fn cluster(nodes: usize, seed: u64) -> Cluster {
    let mut cluster = Cluster::formed(nodes, Limits::default());
    cluster.random.0 = seed;
    cluster.delay = [(MS / 10, 0), (MS, 2 * MS)][seed as usize / 7 % 2];
    cluster
}

fn is_granted(cluster: &mut Cluster, i: usize, rule: &Arc<Rule>, cost: u64) -> bool {
    let check = Check { limit: LimitRef::Inline(rule), key: "k", cost, priority: "normal" };
    let first = cluster.ask(i, &check);
    let ticket = cluster.wait(i, &[check], &[first], 0);
    ticket.map_or(first, |ticket| cluster.answer(ticket)[0]).allowed
}

/// Sends a request to a random node. Its definition depends on the node under an even `seed`, and is random otherwise.
/// Returns the index of the definition if the request is granted.
fn send_any(cluster: &mut Cluster, rules: &[Arc<Rule>], cost: u64, seed: u64) -> Option<usize> {
    let i = cluster.random.below(cluster.up().len() as u64) as usize;
    let choice = if seed.is_multiple_of(2) { i + seed as usize / 2 } else { cluster.random.below(60) as usize };
    let index = choice % rules.len();
    is_granted(cluster, i, &rules[index], cost).then_some(index)
}

/// The grants of a flood that lasts for 20 s: all of them, and those under each definition.
fn flood(cluster: &mut Cluster, rules: &[Arc<Rule>], seed: u64) -> (Grants, Vec<Grants>) {
    let mut all = Grants::default();
    let mut own = vec![Grants::default(); rules.len()];

    let end = cluster.now + 20 * SECOND;
    let pause = [5 * MS, 40 * MS, 200 * MS][seed as usize / 14 % 3];
    while cluster.now < end {
        let cost = 1 + cluster.random.below(5);
        if let Some(index) = send_any(cluster, rules, cost, seed) {
            all.0.push((EPOCH + cluster.now, cost));
            own[index].0.push((EPOCH + cluster.now, cost));
        }

        let time = cluster.random.below(2 * pause);
        cluster.run(time);
    }
    (all, own)
}

fn sum(grants: &Grants) -> u64 {
    grants.0.iter().map(|(_, tokens)| tokens).sum()
}

#[test]
fn random_floods_get_no_more_than_the_larger_definition_allows() {
    let pairs = [
        [("120/m", None), ("60/m", None)],
        [("5/s", Some(200)), ("5/s", Some(20))],
        [("40/2s", None), ("6/2s", None)],
        [("90/d", None), ("6/d", None)],
        [("50/s", None), ("10/h", None)],
    ];

    spillgate_seeds::run(0..210, |seed| {
        let algorithm = Algorithm::ALL[seed as usize / 5 % Algorithm::ALL.len()];
        let pair = if algorithm.windowed() { pairs[[0, 2, 3][seed as usize % 3]] } else { pairs[seed as usize % 5] };
        let algorithm = if algorithm == Algorithm::CalendarWindow { Algorithm::TokenBucket } else { algorithm };
        let rules = pair.map(|(rate, burst)| with_burst(algorithm, rate, burst));

        let (grants, _) = flood(&mut cluster(2 + seed as usize / 3 % 3, seed), &rules, seed);
        assert_eq!(grants.over(&rules[0]), 0.0, "{algorithm:?}, {pair:?}");
        assert!(
            sum(&grants) + 5 >= rules[0].capacity().min(100),
            "{algorithm:?}, {pair:?}: only {} are granted",
            sum(&grants)
        );
    });
}

/// Two or three of these have different windows. Each allows at least 5 tokens a second.
fn several_windows(seed: u64) -> Vec<Arc<Rule>> {
    use Algorithm::{ExpiringCounter, FixedWindow, SlidingWindow, TokenBucket};
    let all = [
        (SlidingWindow, "10/2s"),
        (SlidingWindow, "15/3s"),
        (FixedWindow, "20/s"),
        (SlidingWindow, "100/20s"),
        (TokenBucket, "40/8s"),
        (FixedWindow, "35/7s"),
        (ExpiringCounter, "25/5s"),
    ];

    let first = seed as usize % 7;
    let step = 1 + seed as usize / 7 % 3;
    let chosen = (0..2 + seed as usize / 21 % 2).map(|n| all[(first + n * step) % 7]);
    chosen.map(|(algorithm, rate)| definition(algorithm, rate)).collect()
}

#[test]
fn random_floods_under_several_windows_erase_no_usage() {
    spillgate_seeds::run(0..210, |seed| {
        let rules = several_windows(seed);
        let (all, own) = flood(&mut cluster(1 + seed as usize / 42 % 5, seed), &rules, seed);

        for (rule, grants) in rules.iter().zip(&own) {
            // another window's grant may have begun the counter's
            let windows = if rule.algorithm() == Algorithm::ExpiringCounter { rule.capacity() as f64 } else { 0.0 };
            assert!(grants.over(rule) <= windows, "{} over {:?}", grants.over(rule), rule.spec());
        }
        assert!(sum(&all) >= 40, "only {} are granted", sum(&all));
    });
}

#[test]
fn random_users_who_keep_all_definitions_are_served() {
    spillgate_seeds::run(0..294, |seed| {
        let rules = several_windows(seed);
        let cluster = &mut cluster(1 + seed as usize / 42 % 7, seed);
        for rule in &rules {
            assert!(is_granted(cluster, 0, rule, 1));
            cluster.run(600 * MS);
        }

        for request in 0..100 {
            assert!(send_any(cluster, &rules, 1, seed).is_some(), "request {request}");
            cluster.run(400 * MS);
        }
    });
}

#[test]
fn a_raised_limit_is_whole_at_one_node() {
    for algorithm in Algorithm::ALL {
        for cost in [1, 42] {
            let cluster = &mut cluster(3, 0);
            let [old, new] = ["6/d", "90/d"].map(|rate| definition(algorithm, rate));
            assert!((0..6).all(|n| is_granted(cluster, n % 3, &old, 1)));
            cluster.run(SECOND);

            let granted = (0..100).filter(|_| is_granted(cluster, 0, &new, cost)).count() as u64;
            assert_eq!(granted * cost, 84, "{algorithm:?}, at a cost of {cost}");
        }
    }
}

#[test]
fn a_raised_rate_refills_at_the_nodes_that_get_no_request() {
    let cluster = &mut cluster(3, 0);
    let [old, new] = ["6/d", "600/m"].map(|rate| definition(Algorithm::TokenBucket, rate));
    assert!((0..6).all(|n| is_granted(cluster, n % 3, &old, 1)));

    for _ in 0..200 {
        assert!(is_granted(cluster, 0, &new, 5));
        cluster.run(SECOND);
    }
    assert!(is_granted(cluster, 1, &new, 400));
}

#[test]
fn peers_learn_of_a_long_window_that_a_short_one_always_follows() {
    let cluster = &mut cluster(3, 0);
    let [long, short] = ["60/d", "20/s"].map(|rate| definition(Algorithm::FixedWindow, rate));

    let mut granted = 0;
    for node in 0..3 {
        for _ in 0..12 {
            granted += 5 * u64::from(is_granted(cluster, node, &long, 5));
            is_granted(cluster, node, &short, 1);
            cluster.run(SECOND / 2);
        }
        cluster.run(2 * SECOND);
    }
    // the grants of the short window count in the long one too
    assert_eq!(granted, 50);
}

/// Restarts all nodes in one of three ways: one by one without disks, together, or one by one after all have stopped.
fn restart(cluster: &mut Cluster, way: u64) {
    let nodes = cluster.up();
    if way == 0 && nodes.len() > 1 {
        for i in nodes {
            cluster.leave(i);
            cluster.start(i);
            cluster.settle();
        }
        return;
    }

    let saved: Vec<_> = nodes.iter().map(|i| cluster.saved(*i)).collect();
    nodes.iter().for_each(|i| cluster.crash(*i));
    cluster.run(2 * SECOND);
    if way == 1 {
        return cluster.start_all(&saved);
    }
    for i in nodes {
        cluster.start_from(i, &saved[i]);
        cluster.settle();
    }
}

#[test]
fn random_restarts_keep_the_usage_under_each_window() {
    use Algorithm::{ExpiringCounter, FixedWindow, SlidingWindow, TokenBucket};

    spillgate_seeds::run(0..216, |seed| {
        let day = definition([FixedWindow, SlidingWindow, TokenBucket, ExpiringCounter][seed as usize % 4], "60/d");
        let second = definition([FixedWindow, SlidingWindow][seed as usize / 4 % 2], "20/s");
        let nodes = 1 + seed as usize / 8 % 3;
        let cluster = &mut cluster(nodes, seed);

        let used = 1 + cluster.random.below(58);
        assert!(is_granted(cluster, 0, &day, used));
        for way in [seed / 24 % 3, seed / 72 % 3] {
            cluster.run(3 * SECOND);
            let node = cluster.random.below(nodes as u64) as usize;
            // the short window begins with the usage of the long one
            while !is_granted(cluster, node, &second, 1) {
                cluster.run(SECOND);
            }

            let pause = SECOND / 2 + cluster.random.below(3 * SECOND);
            cluster.run(pause);
            restart(cluster, way);
        }

        let left = (0..100).filter(|n| is_granted(cluster, n % nodes, &day, 1)).count() as u64;
        assert_eq!(used + left, 58, "{used} and {left} under {:?}", day.algorithm());
    });
}

/// The tokens that each node has left under `rule`.
fn remaining(cluster: &mut Cluster, rule: &Arc<Rule>) -> Vec<u64> {
    let peek = Check { limit: LimitRef::Inline(rule), key: "k", cost: 0, priority: "normal" };
    cluster.up().into_iter().map(|i| cluster.ask(i, &peek).remaining).collect()
}

/// Lets time pass until `before` the next multiple of `period` on the wall clock.
fn run_until_end_of(cluster: &mut Cluster, period: u64, before: u64) {
    cluster.run(period - (EPOCH + cluster.now + before) % period);
}

#[test]
fn a_grant_at_the_end_of_a_short_window_counts_in_the_long_one_at_all_nodes() {
    let [hour, second] = ["100/h", "200/s"].map(|rate| definition(Algorithm::FixedWindow, rate));

    // the second ends before the report is sent, or while it travels
    for (before, cost) in [(MS / 10, 1), (MS / 10, 40), (15 * MS, 40)] {
        let cluster = &mut cluster(3, 0);
        cluster.delay = (20 * MS, 0);
        assert!(is_granted(cluster, 0, &hour, 1));
        cluster.run(SECOND);

        run_until_end_of(cluster, SECOND, before);
        assert!(is_granted(cluster, 0, &second, cost));
        cluster.run(700 * MS);
        assert_eq!(remaining(cluster, &hour), [99 - cost; 3]);
        assert_eq!(remaining(cluster, &second)[0], 200);
    }
}

#[test]
fn a_grant_at_the_end_of_both_windows_counts_in_neither_of_the_next() {
    let [long, second] = ["100/10s", "200/s"].map(|rate| definition(Algorithm::FixedWindow, rate));
    let cluster = &mut cluster(3, 0);
    assert!(is_granted(cluster, 0, &long, 1));
    cluster.run(SECOND);
    assert!(is_granted(cluster, 0, &second, 20));

    run_until_end_of(cluster, 10 * SECOND, MS / 10);
    assert!(is_granted(cluster, 0, &second, 20));
    cluster.run(700 * MS);
    assert_eq!(remaining(cluster, &long), [100; 3]);
    assert_eq!(remaining(cluster, &second), [200; 3]);
}

#[test]
fn peers_that_catch_up_get_the_tokens_that_will_lapse_under_a_smaller_definition() {
    let [large, small] = ["900/365d", "120/365d"].map(|rate| definition(Algorithm::TokenBucket, rate));
    let cluster = &mut cluster(3, 0);
    cluster.cut(0, 2);
    assert!(is_granted(cluster, 0, &large, 250));
    cluster.run(100 * MS);
    assert!(!is_granted(cluster, 1, &small, 1));

    // the third node hears of the grant only from the second
    cluster.crash(0);
    cluster.run(FORGET + SECOND);
    assert_eq!(remaining(cluster, &large), [650; 2]);
}

#[test]
fn random_grants_of_short_windows_and_faults_leave_the_long_window_of_one_central_limiter() {
    use Algorithm::{ExpiringCounter, FixedWindow, SlidingWindow, TokenBucket};
    const ALGORITHMS: [Algorithm; 4] = [FixedWindow, SlidingWindow, ExpiringCounter, TokenBucket];

    spillgate_seeds::run(0..96, |seed| {
        let algorithms = match [seed % 4, seed / 4 % 4].map(|index| ALGORITHMS[index as usize]) {
            // two buckets share one window, and so do two counters
            [long @ (TokenBucket | ExpiringCounter), short] if short == long => [long, FixedWindow],
            other => other,
        };
        let long = definition(algorithms[0], "1000/365d");
        let short = definition(algorithms[1], "200/200ms");
        let cluster = &mut cluster(3, seed);
        cluster.delay.0 = [MS, 20 * MS][seed as usize / 16 % 2];
        assert!(is_granted(cluster, 0, &long, 1));
        cluster.run(SECOND);

        let mut left = 999;
        for _ in 0..4 {
            let fault = cluster.random.below(4);
            let [node, step] = [3, 2].map(|n| cluster.random.below(n) as usize);
            if fault == 0 {
                cluster.cut(node, (node + 1 + step) % 3);
            }

            for _ in 0..12 {
                let [i, cost, choice, pause] = [3, 15, 8, 150 * MS].map(|n| cluster.random.below(n));
                let rule = if choice == 0 { &long } else { &short };
                left -= (cost + 1) * u64::from(is_granted(cluster, i as usize, rule, cost + 1));
                cluster.run(pause);
            }

            cluster.heal();
            if fault == 1 {
                cluster.leave(node);
                cluster.start(node);
            }
            cluster.run(2 * SECOND);
            assert_eq!(remaining(cluster, &long), [left; 3], "after fault {fault} at node {node}");
        }
    });
}

#[test]
fn a_restart_does_not_begin_a_short_window_with_the_usage_of_a_long_one() {
    let [day, minute] = ["60/d", "20/m"].map(|rate| definition(Algorithm::FixedWindow, rate));
    let cluster = &mut cluster(1, 0);
    assert!(is_granted(cluster, 0, &minute, 1) && is_granted(cluster, 0, &day, 50));
    cluster.run(120 * SECOND);

    restart(cluster, 1);
    assert!(is_granted(cluster, 0, &minute, 20));
}

#[test]
fn a_snapshot_has_room_for_all_windows_of_many_keys() {
    let rules: Vec<_> = (1..=8).rev().map(|days| definition(Algorithm::FixedWindow, &format!("8/{days}d"))).collect();
    let keys: Vec<_> = (0..3000).map(|n| format!("k{n}")).collect();
    let ask = |cluster: &mut Cluster, rule, key| {
        cluster.ask(0, &Check { limit: LimitRef::Inline(rule), key, cost: 1, priority: "normal" }).allowed
    };

    let cluster = &mut cluster(1, 0);
    assert!(keys.iter().all(|key| rules.iter().all(|rule| ask(cluster, rule, key))));
    restart(cluster, 1);
    assert!(keys.iter().all(|key| rules.iter().all(|rule| !ask(cluster, rule, key))));
}

#[test]
fn a_bucket_after_a_long_window_soon_serves_at_all_nodes() {
    let [window, bucket] = [definition(Algorithm::FixedWindow, "1000/d"), definition(Algorithm::TokenBucket, "5/s")];

    for (was_bucket_first, nodes) in [(false, 1), (false, 3), (true, 1), (true, 3)] {
        let cluster = &mut cluster(3, 0);
        assert!(!was_bucket_first || is_granted(cluster, 0, &bucket, 1));
        cluster.run(SECOND / 4);
        assert!((0..100).all(|n| is_granted(cluster, n % nodes, &window, 1)));

        for n in 0..50 {
            let is_served = is_granted(cluster, (1 + n % nodes) % 3, &bucket, 1);
            assert!(is_served || n < 6, "request {n}: {was_bucket_first}, {nodes} nodes");
            cluster.run(SECOND / 2);
        }
    }
}

#[test]
fn a_reset_ends_the_usage_under_all_windows() {
    let cluster = &mut cluster(3, 0);
    let rules = [definition(Algorithm::FixedWindow, "20/d"), definition(Algorithm::TokenBucket, "20/d")];
    assert_eq!((0..40).filter(|n| is_granted(cluster, n % 3, &rules[n % 2], 1)).count(), 20);
    cluster.run(SECOND);

    cluster.call(0, |node, now, _| node.reset(LimitRef::Inline(&rules[0]), "k", now)).unwrap();
    cluster.run(SECOND);
    assert!(is_granted(cluster, 1, &rules[1], 20));
}

#[test]
fn definitions_that_alternate_cost_no_message_for_each_request() {
    for (algorithm, rates) in [
        (Algorithm::TokenBucket, ["120/m", "60/m"]),
        (Algorithm::TokenBucket, ["11/s", "10/s"]),
        (Algorithm::SlidingWindow, ["15/3s", "10/2s"]),
        (Algorithm::TokenBucket, ["9000/s", "8000/s"]),
    ] {
        let rules = rates.map(|rate| definition(algorithm, rate));
        let [same, alternating] = [1, 2].map(|definitions| {
            let cluster = &mut cluster(3, 0);
            let before = cluster.sent.0;
            for n in 0..6000 {
                is_granted(cluster, n % 3, &rules[n % definitions], 1);
                cluster.run(MS);
            }
            cluster.sent.0 - before
        });
        assert!(alternating < same + 600, "{rates:?}: {alternating} messages, and {same} under one definition");
    }
}
