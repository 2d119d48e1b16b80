//! Tests of the takeover, with default settings: the living nodes divide the limits that continue among themselves.

use spillgate_core::decision::{Check, LimitRef, Reason};
use spillgate_core::internals::events::Event;
use spillgate_core::limit::{Accuracy, Algorithm, OnPartition, Origin, Rule};

use crate::network::{Cluster, MS, Random, SECOND, limit, limits};

const TOKENS: u64 = 60;

/// Only `running` of the `machines` have a node. No token comes back during a test.
fn hourly(machines: usize, running: usize) -> Cluster {
    let spec = limit(Algorithm::ExpiringCounter, &format!("{TOKENS}/h"), Accuracy::default());
    let mut cluster = Cluster::new(machines, limits(spec));
    cluster.start_all(&vec![Default::default(); running]);
    cluster
}

/// Lets the failure detectors of `nodes` report `peers` as dead.
fn report_dead(cluster: &mut Cluster, nodes: &[usize], peers: &[usize]) {
    for peer in peers {
        let replica = cluster.node(*peer).replica().clone();
        nodes.iter().for_each(|i| cluster.call(*i, |node, now, _| node.peer_dead(&replica, now)));
    }
}

/// Crashes a node, and lets the others notice one after the other.
fn kill(cluster: &mut Cluster, dead: usize) {
    let replica = cluster.node(dead).replica().clone();
    cluster.crash(dead);
    cluster.run(SECOND);

    for i in cluster.up() {
        cluster.call(i, |node, now, _| node.peer_dead(&replica, now));
        cluster.run(50 * MS);
    }
    cluster.run(SECOND);
}

/// Sends the whole limit's requests to each of `nodes` at the same instant. Returns how many are granted.
fn flood(cluster: &mut Cluster, nodes: &[usize], key: &str) -> u64 {
    let at_once = nodes.iter().flat_map(|i| (0..TOKENS).map(|_| *i)).filter(|i| cluster.check(*i, key, 1).allowed);
    at_once.count() as u64 + cluster.exhaust(nodes, key)
}

fn has_taken_over(cluster: &Cluster) -> bool {
    cluster.events.iter().any(|event| matches!(event, Event::Recount { step: "taken over", .. }))
}

#[test]
fn only_rates_that_refill_within_an_hour_continue_by_default() {
    let on_partition = |rate, accuracy, default| {
        let rule = Rule::new("api", Origin::Inline, limit(Algorithm::TokenBucket, rate, accuracy)).unwrap();
        rule.on_partition(default)
    };

    for rate in ["20/s", "5/15m", "60/h", "7/h", "999983/h"] {
        assert_eq!(on_partition(rate, Accuracy::default(), None), OnPartition::Continue, "{rate}");
    }
    assert_eq!(on_partition("60/61m", Accuracy::default(), None), OnPartition::Share);
    assert_eq!(on_partition("60/d", Accuracy::default(), Some(OnPartition::Continue)), OnPartition::Continue);
    assert_eq!(on_partition("20/s", Accuracy::Strict, Some(OnPartition::Continue)), OnPartition::Share);
    assert_eq!(on_partition("20/s", Accuracy::default(), Some(OnPartition::Share)), OnPartition::Share);
}

#[test]
fn random_deaths_and_joins_leave_the_tokens_of_one_central_limiter() {
    spillgate_seeds::run(0..60, |seed| {
        let mut random = Random(seed);
        let running = 4 + random.below(4) as usize;
        let mut cluster = hourly(running + 1, running);
        let mut used = 0;

        // two nodes die, which have borrowed from the others, and one joins before, between or after that
        let join_at = random.below(3);
        for step in 0..3 {
            let up = cluster.up();
            let one = up[random.below(up.len() as u64) as usize];
            let cost = 1 + random.below(TOKENS / 4);
            assert!(cluster.request(one, "k", cost, 0).allowed, "step {step}");
            used += cost;
            cluster.run(100 * MS);

            if step == join_at {
                cluster.start(running);
                cluster.run(3 * SECOND);
            } else {
                kill(&mut cluster, one);
            }
        }

        let up = cluster.up();
        assert_eq!(used + flood(&mut cluster, &up, "k"), TOKENS);
        assert_eq!(cluster.request(up[0], "k", 1, 0).reason, Some(Reason::OverLimit));
    });
}

#[test]
fn each_side_of_a_partition_has_the_limit_once() {
    let mut cluster = hourly(5, 5);
    for (one, other) in [0, 1, 2].into_iter().flat_map(|one| [(one, 3), (one, 4)]) {
        cluster.cut_link(one, other);
    }
    cluster.run(SECOND);
    report_dead(&mut cluster, &[0, 1, 2], &[3, 4]);
    report_dead(&mut cluster, &[3, 4], &[0, 1, 2]);
    cluster.run(100 * MS);

    assert_eq!(flood(&mut cluster, &[0, 1, 2], "k"), TOKENS);
    assert_eq!(flood(&mut cluster, &[3, 4], "k"), TOKENS);

    cluster.heal();
    cluster.run(3 * SECOND);
    assert_eq!(flood(&mut cluster, &[0, 1, 2, 3, 4], "other"), TOKENS);
    assert_eq!(cluster.exhaust(&[0, 1, 2, 3, 4], "k"), 0);
}

#[test]
fn a_late_peer_causes_no_takeover_even_if_it_is_reported_as_dead() {
    let mut cluster = hourly(3, 3);
    report_dead(&mut cluster, &[0, 1], &[2]);
    cluster.pause(2, 400 * MS);
    cluster.run(3 * SECOND);

    assert!(!has_taken_over(&cluster));
}

#[test]
fn a_broken_link_causes_no_takeover() {
    let mut cluster = hourly(3, 3);
    cluster.cut_link(0, 2);
    report_dead(&mut cluster, &[0], &[2]);
    report_dead(&mut cluster, &[2], &[0]);
    cluster.run(10 * SECOND);

    assert!(!has_taken_over(&cluster));
}

#[test]
fn one_late_failure_detector_holds_up_no_takeover() {
    let mut cluster = hourly(3, 3);
    report_dead(&mut cluster, &[0], &[2]);
    cluster.crash(2);
    cluster.run(2 * SECOND);

    assert_eq!(flood(&mut cluster, &[1], "k"), TOKENS);
}

#[test]
fn a_death_in_the_middle_of_a_recount_holds_up_no_takeover() {
    for steps in 0..40 {
        let mut cluster = hourly(4, 4);
        cluster.begin_leaving(3);
        cluster.run(steps * MS / 2);
        kill(&mut cluster, 2);

        assert_eq!(flood(&mut cluster, &[0, 1], "k"), TOKENS, "after {steps} steps");
    }
}

#[test]
fn a_request_that_names_share_gets_no_tokens_of_a_dead_node() {
    let mut cluster = hourly(3, 3);
    kill(&mut cluster, 2);

    for (choice, expected) in [(None, TOKENS), (Some(OnPartition::Share), TOKENS * 2 / 3)] {
        let mut spec =
            limit(Algorithm::TokenBucket, &format!("{TOKENS}/h"), Accuracy::Bounded { max_overshoot: 0.001 });
        choice.into_iter().for_each(|choice| spec.choose_on_partition(choice));
        let rule = Rule::new("shop", Origin::Inline, spec).unwrap().into();

        let key = format!("{choice:?}");
        let check = Check { limit: LimitRef::Inline(&rule), key: &key, cost: 1, priority: "normal" };
        let mut granted = 0;
        for _ in 0..2 * TOKENS {
            granted += u64::from(cluster.ask(0, &check).allowed);
            cluster.run(10 * MS);
        }
        assert_eq!(granted, expected, "{choice:?}");
    }
}

/// Gives the limit of [`hourly`] another accuracy at all running nodes, one after the other.
fn set_accuracy(cluster: &mut Cluster, accuracy: Accuracy) {
    let changed = limits(limit(Algorithm::ExpiringCounter, &format!("{TOKENS}/h"), accuracy));
    for i in cluster.up() {
        cluster.call(i, |node, now, _| node.set_limits(changed.clone(), now));
        cluster.run(5 * MS);
    }
}

#[test]
fn random_keys_that_begin_to_continue_beside_a_dead_node_have_the_tokens_of_one_central_limiter() {
    spillgate_seeds::run(0..40, |seed| {
        let mut random = Random(seed);
        let running = 2 + random.below(5) as usize;
        let mut cluster = hourly(running, running);
        set_accuracy(&mut cluster, Accuracy::Strict);

        let dead = random.below(running as u64) as usize;
        let used = 1 + random.below(TOKENS - 1);
        assert!(cluster.request(dead, "k", used, 0).allowed);
        cluster.run(100 * MS);
        kill(&mut cluster, dead);

        set_accuracy(&mut cluster, Accuracy::default());
        cluster.run(random.below(3000) * MS);
        let up = cluster.up();
        assert_eq!(used + flood(&mut cluster, &up, "k"), TOKENS);
    });
}

#[test]
fn a_key_that_becomes_strict_beside_a_dead_node_gives_up_that_nodes_share() {
    let mut cluster = hourly(3, 3);
    kill(&mut cluster, 2);
    assert!(cluster.request(0, "k", 3, 0).allowed);
    cluster.run(100 * MS);

    set_accuracy(&mut cluster, Accuracy::Strict);
    assert_eq!(flood(&mut cluster, &[0, 1], "k"), (TOKENS - 3) * 2 / 3);
}

#[test]
fn a_key_that_requests_define_as_strict_beside_a_dead_node_gives_up_that_nodes_share() {
    let mut cluster = hourly(3, 3);
    kill(&mut cluster, 2);

    let mut ask = |accuracy, cost| {
        let spec = limit(Algorithm::ExpiringCounter, &format!("{TOKENS}/h"), accuracy);
        let rule = Rule::new("shop", Origin::Inline, spec).unwrap().into();
        let decision = cluster.ask(0, &Check { limit: LimitRef::Inline(&rule), key: "k", cost, priority: "normal" });
        cluster.run(25 * MS);
        decision.allowed
    };
    assert!(ask(Accuracy::default(), 3));

    let granted = (0..TOKENS).filter(|_| ask(Accuracy::Strict, 1)).count() as u64;
    assert_eq!(granted, (TOKENS - 3) * 2 / 3);
}
