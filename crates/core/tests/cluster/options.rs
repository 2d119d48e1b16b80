//! Tests of a limit's options: priorities, dry runs, `on_partition`, and the delays of a leaky bucket.

use spillgate_core::decision::{Check, Decision, LimitRef, Reason};
use spillgate_core::limit::{Accuracy, Algorithm, OnPartition, Reserve, RuleSpec};
use spillgate_core::node::Attempt;
use spillgate_core::time::Nanos;

use crate::network::{Cluster, FORGET, MS, SECOND, limit, limits};

fn daily() -> RuleSpec {
    limit(Algorithm::TokenBucket, "100/d", Accuracy::Strict)
}

/// Sends a request, which waits if peers may have tokens.
fn request(cluster: &mut Cluster, i: usize, cost: u64, priority: &str) -> Decision {
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost, priority };
    let first = cluster.ask(i, &check);
    cluster.wait(i, &[check], &[first], 100 * MS).map_or(first, |ticket| cluster.answer(ticket)[0])
}

fn granted(cluster: &mut Cluster, i: usize, priority: &str) -> usize {
    (0..200).take_while(|_| request(cluster, i, 1, priority).allowed).count()
}

#[test]
fn a_low_priority_leaves_the_reserved_tokens() {
    let reserve =
        [("low", 0.2), ("batch", 0.5)].map(|(priority, fraction)| Reserve { priority: priority.into(), fraction });
    for nodes in [1, 3] {
        for algorithm in Algorithm::ALL {
            let spec = RuleSpec { reserve: reserve.to_vec(), ..limit(algorithm, "100/d", Accuracy::Strict) };
            let mut cluster = Cluster::formed(nodes, limits(spec));
            let shares = ["batch", "low", "normal"].map(|priority| granted(&mut cluster, 0, priority));
            assert_eq!(shares, [50, 30, 20], "{algorithm:?}, {nodes} nodes");
            let denied = request(&mut cluster, 0, 81, "low");
            assert_eq!(denied.reason, Some(Reason::TooLarge), "priority low can never get that many");
        }
    }
}

#[test]
fn a_low_priority_leaves_the_reserved_tokens_whichever_node_has_granted_the_others() {
    for algorithm in Algorithm::ALL {
        for (used, left) in [(30, 50), (80, 0), (90, 0)] {
            let reserve = vec![Reserve { priority: "low".into(), fraction: 0.2 }];
            let spec = RuleSpec { reserve, ..limit(algorithm, "100/d", Accuracy::Strict) };
            let mut cluster = Cluster::formed(3, limits(spec));
            assert!(request(&mut cluster, 0, used, "normal").allowed);
            cluster.run(SECOND);
            assert_eq!(granted(&mut cluster, 1, "low"), left, "{algorithm:?}, {used} used");
            cluster.run(SECOND);
            assert_eq!(granted(&mut cluster, 2, "low"), 0, "{algorithm:?}, {used} used");
            assert!(request(&mut cluster, 2, 1, "low").retry_after > Nanos::from_secs(60), "{algorithm:?}");
        }
    }
}

#[test]
fn a_dry_run_counts_and_reports_what_it_would_have_denied() {
    let mut cluster = Cluster::formed(3, limits(RuleSpec { enforce: false, ..daily() }));
    let decisions: Vec<_> = (0..120).map(|_| request(&mut cluster, 0, 1, "normal")).collect();
    assert!(decisions.iter().all(|d| d.allowed && d.retry_after == Nanos::ZERO));
    assert_eq!(decisions.iter().position(|d| d.reason.is_some()), Some(100));
    let tally = cluster.node(0).tallies().into_iter().find(|(name, ..)| name == "api").expect("configured").1;
    assert_eq!((tally.allowed, tally.would_deny, tally.denied), (100, 20, [0; 5]));
}

/// A cluster in which node 2 is cut off from the other two.
fn partitioned(on_partition: OnPartition) -> Cluster {
    let mut cluster = Cluster::formed(3, limits(RuleSpec { on_partition, ..daily() }));
    for (a, b) in [(0, 2), (1, 2)] {
        cluster.cut(a, b);
        cluster.cut(b, a);
    }
    cluster.run(300 * MS);
    cluster
}

#[test]
fn on_partition_share_lets_each_side_use_the_tokens_that_it_holds() {
    let mut cluster = partitioned(OnPartition::Share);
    // the two nodes on that side never hold that many together
    let denied = request(&mut cluster, 0, 70, "normal");
    assert_eq!(denied.reason, Some(Reason::Partition));
    assert!((300 * MS..10 * SECOND).contains(&denied.retry_after.0), "{denied:?}");
    assert_eq!([0, 1, 2].map(|i| granted(&mut cluster, i, "normal")), [66, 0, 33]);
    cluster.heal();
    cluster.run(SECOND);
    assert_eq!(
        [0, 1, 2].map(|i| granted(&mut cluster, i, "normal")).iter().sum::<usize>(),
        1,
        "each node had a third of a token left"
    );
}

#[test]
fn on_partition_deny_denies_all_requests() {
    let mut cluster = partitioned(OnPartition::Deny);
    for i in 0..3 {
        let denied = request(&mut cluster, i, 1, "normal");
        assert_eq!((denied.allowed, denied.reason), (false, Some(Reason::Partition)));
        assert!(denied.retry_after.0 >= 300 * MS, "{denied:?}");
    }
    cluster.heal();
    cluster.run(SECOND);
    assert_eq!(granted(&mut cluster, 0, "normal"), 100);
}

#[test]
fn on_partition_continue_grants_the_tokens_of_dead_nodes() {
    let mut cluster = partitioned(OnPartition::Continue);
    assert_eq!(granted(&mut cluster, 0, "normal"), 66, "membership has not noticed yet");
    let dead = cluster.node(2).replica().clone();
    (0..2).for_each(|i| cluster.call(i, |node, now, _| node.peer_dead(&dead, now)));
    assert_eq!(granted(&mut cluster, 0, "normal"), 34);
}

/// Until they meet, each side is a cluster of its own.
#[test]
fn two_sides_that_have_forgotten_each_other_become_one_cluster_when_they_meet() {
    let mut cluster = partitioned(OnPartition::Share);
    cluster.run(FORGET + SECOND);
    assert_eq!([0, 2].map(|i| cluster.node(i).summary().members), [2, 1]);
    assert_eq!([0, 2].map(|i| granted(&mut cluster, i, "normal")), [100, 100], "each side has all that was left");
    cluster.heal();
    cluster.run(SECOND);
    let standings = [0, 1, 2].map(|i| cluster.node(i).summary());
    assert!(standings.iter().all(|s| s.members == 3 && s.has_share && s.silent == 0), "{standings:?}");
    (0..3).for_each(|i| assert!(!cluster.check(i, "k", 1).allowed));
    cluster.run(SECOND);
    let shares = cluster.shares("k");
    assert!((0.999_999..=1.0).contains(&shares), "{shares}");
}

#[test]
fn a_leaky_bucket_returns_a_delay_for_each_request() {
    let spec = RuleSpec { burst: Some(6), ..limit(Algorithm::LeakyBucket, "3/s", Accuracy::Strict) };
    let mut cluster = Cluster::formed(1, limits(spec.clone()));
    let delays: Vec<u64> = (0..6).map(|_| cluster.check(0, "k", 1).delay.0).collect();
    assert_eq!(delays, [0, 333_333_334, 666_666_667, 1_000_000_000, 1_333_333_334, 1_666_666_667]);
    let denied = cluster.check(0, "k", 1);
    assert_eq!((denied.reason, denied.retry_after), (Some(Reason::OverLimit), Nanos(333_333_334)));
    // `max_delay` limits the queue
    let mut cluster = Cluster::formed(1, limits(RuleSpec { max_delay: Some(Nanos(700 * MS)), ..spec.clone() }));
    assert_eq!((0..6).take_while(|_| cluster.check(0, "k", 1).allowed).count(), 3);
    assert_eq!(cluster.check(0, "k", 1).retry_after, Nanos(300 * MS));
    let mut cluster = Cluster::formed(1, limits(RuleSpec { max_delay: Some(Nanos::ZERO), ..spec }));
    assert_eq!((0..6).take_while(|_| cluster.check(0, "k", 1).allowed).count(), 1);
    assert_eq!(cluster.check(0, "k", 1).retry_after, Nanos(333_333_334));
}

#[test]
fn below_its_rate_a_leaky_bucket_of_several_nodes_delays_hardly_any_request() {
    let spec = limit(Algorithm::LeakyBucket, "100/s", Accuracy::Strict);
    let mut cluster = Cluster::formed(3, limits(RuleSpec { burst: Some(50), ..spec }));
    let delays = (0..100).map(|_| {
        cluster.run(20 * MS);
        cluster.check(0, "k", 1).delay
    });
    let late: Vec<Nanos> = delays.filter(|delay| *delay > Nanos::ZERO).collect();
    assert!(late.len() <= 3 && late.iter().all(|delay| *delay <= Nanos(30 * MS)), "{late:?}");
}

/// Requests that keep their delays proceed at the limit's rate, whichever nodes decide them.
#[test]
fn a_leaky_bucket_is_one_queue_for_all_nodes() {
    for ways in [[0, 0, 0], [0, 1, 2]] {
        let spec = limit(Algorithm::LeakyBucket, "100/s", Accuracy::Strict);
        let mut cluster = Cluster::formed(3, limits(RuleSpec { burst: Some(50), ..spec }));
        let mut goes = Vec::new();
        for n in 0..900 {
            cluster.run(10 * MS / 3);
            let decision = cluster.check(ways[n % 3], "k", 1);
            if decision.allowed {
                goes.push(cluster.now + decision.delay.0);
            }
        }
        goes.sort_unstable();
        assert!((320..=351).contains(&goes.len()), "{} allowed in three seconds at nodes {ways:?}", goes.len());
        // one token of each node may be in transit at any time
        let most = goes.iter().map(|from| goes.iter().filter(|at| (*from..from + SECOND).contains(at)).count()).max();
        assert!(most.is_some_and(|most| most <= 104), "{most:?} proceed in a second, decided at nodes {ways:?}");
    }
}

#[test]
fn a_node_that_has_lent_its_whole_share_delays_no_longer_than_the_queue() {
    let mut cluster = Cluster::formed(2, limits(limit(Algorithm::LeakyBucket, "100/s", Accuracy::default())));
    assert!(request(&mut cluster, 1, 100, "normal").allowed);
    cluster.crash(1);
    let overdrawn = request(&mut cluster, 0, 1, "normal");
    assert!(overdrawn.allowed && overdrawn.delay <= Nanos::SECOND, "{overdrawn:?}");
}

/// A first attempt takes a shorter path through the core while the slice has plenty of tokens. A retry never does.
#[test]
fn first_attempts_and_retries_get_the_same_decisions() {
    let reserve = vec![Reserve { priority: "normal".into(), fraction: 0.7 }];
    for (algorithm, nodes) in Algorithm::ALL.into_iter().flat_map(|algorithm| [(algorithm, 1), (algorithm, 3)]) {
        let plain = limit(algorithm, "300/s", Accuracy::Strict);
        for spec in [RuleSpec { reserve: reserve.clone(), ..plain.clone() }, plain] {
            let decisions = |attempt| {
                let mut cluster = Cluster::formed(nodes, limits(spec.clone()));
                let mut decide = |_| {
                    cluster.now += cluster.random.below(20) * cluster.random.below(10 * MS);
                    let cost = cluster.random.below(30);
                    let check = Check { limit: LimitRef::Named("api"), key: "k", cost, priority: "normal" };
                    cluster.node(0).check(&check, cluster.present(0), attempt).expect("a decision")
                };
                let decisions: Vec<Decision> = (0..80).map(&mut decide).collect();
                (decisions, cluster.node(0).table().counts())
            };
            assert_eq!(decisions(Attempt::First), decisions(Attempt::Again(None)), "{spec:?}, {nodes} nodes");
        }
    }
}
