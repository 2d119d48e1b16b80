//! Tests of clusters that are too large for all nodes to probe each other, and that have more nodes than a limit has
//! tokens.

use std::sync::Arc;

use spillgate_core::decision::{Check, LimitRef, Reason};
use spillgate_core::internals::escrow::share::WHOLE;
use spillgate_core::limit::{Accuracy, Algorithm, OnPartition, Origin, Rule, RuleSpec};
use spillgate_core::node::Idle;
use spillgate_core::view::PeerState;

use crate::network::{Cluster, FORGET, MS, SECOND, limit, limits};

const API: LimitRef<'_> = LimitRef::Named("api");

fn strict(nodes: usize, algorithm: Algorithm, rate: &str) -> Cluster {
    Cluster::formed(nodes, limits(limit(algorithm, rate, Accuracy::Strict)))
}

/// The number of nodes that have a share of the key. Their shares must add up to the whole.
fn holders(cluster: &Cluster, limit: LimitRef<'_>, key: &str) -> usize {
    let share = |i: usize| u64::from(cluster.node(i).audit().slice(limit, key, cluster.present(i)).unwrap().share);
    let shares: Vec<u64> = cluster.up().into_iter().map(share).filter(|share| *share > 0).collect();
    assert_eq!(shares.iter().sum::<u64>(), u64::from(WHOLE));
    shares.len()
}

#[test]
fn an_idle_node_sends_no_more_in_a_larger_cluster() {
    for nodes in [6, 12, 24] {
        let mut cluster = strict(nodes, Algorithm::FixedWindow, "1000/d");
        assert!(cluster.check(0, "k", 1).allowed);
        cluster.run(SECOND);
        let before = cluster.sent.0;
        // longer than nodes remember a silent peer
        cluster.run(4 * FORGET);
        let each_second = (cluster.sent.0 - before) / nodes as u64 / (4 * FORGET / SECOND);
        assert!((2..=6).contains(&each_second), "{nodes} nodes send {each_second} messages a second each");
        for i in 0..nodes {
            let summary = cluster.node(i).summary();
            assert_eq!((usize::from(summary.members), summary.silent), (nodes, 0));
            assert!(cluster.node(i).may_idle().is_some());
        }
    }
}

#[test]
fn an_idle_node_ticks_rarely_and_does_not_treat_its_sleep_as_a_pause() {
    let mut cluster = strict(20, Algorithm::TokenBucket, "1000/s");
    cluster.run(2 * SECOND);
    let before = cluster.ticks;
    cluster.run(20 * SECOND);
    let each_second = (cluster.ticks - before) as f64 / 20.0 / 20.0;
    // two ticks, and a few more when the probes of two nodes cross
    assert!(each_second <= 4.0, "{each_second} ticks a second");
    // after a pause, a node reports even the grants that have been refilled
    let before = cluster.sent.1;
    cluster.run(20 * SECOND);
    let (at_rest, before) = (cluster.sent.1 - before, cluster.sent.1);
    for _ in 0..10 {
        assert!(cluster.check(0, "k", 1).allowed);
        cluster.run(2 * SECOND);
    }
    assert!(cluster.sent.1 - before <= at_rest * 21 / 20, "{} bytes, {at_rest} at rest", cluster.sent.1 - before);
}

#[test]
fn a_sleeping_node_confirms_a_report_and_reports_its_own_grant_in_time() {
    let mut cluster = strict(20, Algorithm::FixedWindow, "9000/d");
    for node in 0..5 {
        cluster.run(3 * SECOND + 70 * MS);
        assert!(matches!(cluster.node(node).may_idle(), Some(Idle::Sleep(_))));
        assert!(cluster.check(node, "k", 1).allowed);
        cluster.run(70 * MS);
        assert_eq!(cluster.check(19, "k", 0).remaining, 8999 - node as u64);
        cluster.run(200 * MS);
        assert_eq!(cluster.node(node).summary().silent, 0);
    }
}

#[test]
fn a_node_with_an_unreported_grant_does_not_go_idle() {
    let mut cluster = strict(3, Algorithm::FixedWindow, "1000/d");
    assert!(cluster.node(0).may_idle().is_some());
    assert!(cluster.check(0, "k", 1).allowed);
    assert!(cluster.node(0).may_idle().is_none());
}

#[test]
fn a_peer_is_silent_once_a_report_stays_without_a_response() {
    let spec =
        RuleSpec { on_partition: OnPartition::Deny, ..limit(Algorithm::FixedWindow, "9000/d", Accuracy::Strict) };
    let mut cluster = Cluster::formed(20, limits(spec));
    cluster.crash(7);
    cluster.run(300 * MS);
    assert!(cluster.check(0, "k", 1).allowed);
    cluster.run(300 * MS);
    assert_eq!(cluster.check(0, "k", 1).reason, Some(Reason::Partition));
}

#[test]
fn a_peer_that_membership_calls_dead_is_probed() {
    let mut cluster = strict(20, Algorithm::FixedWindow, "9000/d");
    let ids = [7, 8].map(|i| cluster.node(i).replica().clone());
    cluster.crash(7);
    ids.iter().for_each(|id| cluster.call(0, |node, now, _| node.peer_dead(id, now)));
    cluster.run(250 * MS);
    let peers = cluster.node(0).peers(cluster.present(0).at);
    let state = |id| peers.iter().find(|peer| peer.replica == id).unwrap().state;
    assert_eq!(ids.map(state), [PeerState::Silent, PeerState::Alive]);
}

/// A peer that was last heard long ago would otherwise be forgotten during a short partition.
#[test]
fn a_peer_is_forgotten_no_sooner_than_forget_after_its_crash() {
    let mut cluster = strict(20, Algorithm::FixedWindow, "9000/d");
    cluster.run(3 * SECOND);
    cluster.crash(7);
    cluster.run(FORGET - 100 * MS);
    assert!(cluster.up().into_iter().all(|i| cluster.node(i).summary().members == 20));
    cluster.run(FORGET);
    assert!(cluster.up().into_iter().all(|i| cluster.node(i).summary().members == 19));
}

/// Each slice has a millionth less than 30 tokens.
#[test]
fn rounding_costs_no_token_of_a_quota() {
    for algorithm in [Algorithm::FixedWindow, Algorithm::TokenBucket] {
        let mut cluster = strict(30, algorithm, "900/36500d");
        for i in 0..9 {
            assert!(cluster.request(i, "k", 100, 0).allowed, "{algorithm:?}: request {i}");
            cluster.run(300 * MS);
        }
        assert!(!cluster.request(9, "k", 1, 0).allowed, "{algorithm:?}");
    }
}

#[test]
fn the_first_request_under_a_small_limit_asks_only_its_holders() {
    for (rate, expected) in [("1/15m", 1), ("2/15m", 2), ("5/15m", 3)] {
        let mut cluster = strict(24, Algorithm::TokenBucket, rate);
        for user in 0..24 {
            let (key, before) = (format!("user{user}"), cluster.sent.0);
            assert_eq!(holders(&cluster, API, &key), expected);
            let first = cluster.check(user, &key, 1);
            assert!(cluster.sent.0 - before <= expected as u64, "{rate}: {} peers", cluster.sent.0 - before);
            cluster.run(2 * MS);
            assert!(first.allowed || cluster.check(user, &key, 1).allowed);
            cluster.run(200 * MS);
        }
    }
}

#[test]
fn each_login_takes_one_round_trip_and_exactly_five_are_granted() {
    for algorithm in Algorithm::ALL {
        let mut cluster = strict(24, algorithm, "5/d");
        for user in 0..10 {
            for attempt in 0..7 {
                let (begun, node) = (cluster.now, (5 * user + 7 * attempt) % 24);
                assert_eq!(cluster.request(node, &format!("user{user}"), 1, 0).allowed, attempt < 5, "{algorithm:?}");
                assert!(cluster.now - begun <= 2 * MS, "{algorithm:?}: attempt {attempt} of user {user}");
                cluster.run(100 * MS);
            }
        }
    }
}

#[test]
fn borrowed_shares_of_a_small_limit_return_to_its_holders() {
    let mut cluster = strict(8, Algorithm::TokenBucket, "5/s");
    (0..5).for_each(|i| assert!(cluster.request(i, "k", 1, 0).allowed));
    cluster.run(70 * SECOND);
    assert_eq!(holders(&cluster, API, "k"), 3);
    assert!((0..8).all(|i| cluster.node(i).table().is_empty()));
}

#[test]
fn a_small_inline_limit_is_held_by_three_nodes_until_only_large_definitions_are_in_use() {
    let mut cluster = strict(8, Algorithm::FixedWindow, "9000/d");
    for (pause, rate, expected) in [(0, "5/d", 3), (0, "900/d", 3), (600, "900/d", 8), (0, "5/d", 3)] {
        cluster.run(pause * SECOND);
        let spec = limit(Algorithm::FixedWindow, rate, Accuracy::Strict);
        let rule = Arc::new(Rule::new("login", Origin::Inline, spec).unwrap());
        for (i, user) in (0..8).flat_map(|i| (0..20).map(move |user| (i, user))) {
            let key = format!("{} {user}", cluster.now);
            cluster.ask(i, &Check { limit: LimitRef::Inline(&rule), key: &key, cost: 1, priority: "normal" });
        }
        cluster.run(3 * SECOND);
        assert_eq!(holders(&cluster, LimitRef::Inline(&rule), "unused"), expected, "{rate}");
    }
}

/// Nodes differ in whether the limit is small while it is being raised.
#[test]
fn shares_add_up_to_the_whole_while_a_small_limit_becomes_large() {
    let mut cluster = strict(8, Algorithm::FixedWindow, "5/d");
    assert!(cluster.request(0, "k", 2, 0).allowed);
    for i in 0..8 {
        let raised = limits(limit(Algorithm::FixedWindow, "800/d", Accuracy::Strict));
        cluster.call(i, |node, now, _| node.set_limits(raised, now));
        assert!(cluster.request(i, "k", 1, 0).allowed);
        cluster.run(3 * SECOND);
        holders(&cluster, API, "unused");
    }
    assert_eq!(holders(&cluster, API, "unused"), 8);
    assert!(cluster.request(3, "k", 790, SECOND).allowed && !cluster.request(4, "k", 1, 0).allowed);
}

#[test]
fn a_charge_at_a_closed_node_without_a_share_stays_a_debt() {
    let mut cluster = Cluster::new(9, limits(limit(Algorithm::FixedWindow, "5/d", Accuracy::Strict)));
    cluster.start_all(&vec![Default::default(); 8]);
    cluster.start(8);
    cluster.run_until(|cluster| cluster.node(0).summary().is_closed);
    let keys: Vec<String> = (0..20).map(|key| key.to_string()).collect();
    keys.iter().for_each(|key| _ = cluster.call(0, |node, now, _| node.charge(API, key, 2, now)).unwrap());
    cluster.run(3 * SECOND);
    for key in &keys {
        let held = (0..9).map(|i| cluster.node(i).audit().slice(API, key, cluster.present(i)).unwrap().level.as_f64());
        assert_eq!(held.sum::<f64>().round(), 3.0, "key {key}");
    }
}
