//! Tests of nodes that are paused: once, again and again, or in the middle of a recount.

use spillgate_core::decision::{Check, LimitRef, Reason};
use spillgate_core::internals::events::Event;
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, OnPartition, RuleSpec};
use spillgate_core::rate::Rate;

use crate::holders::wanted;
use crate::network::{Cluster, MS, Random, SECOND, limit, limits};

const API: LimitRef<'_> = LimitRef::Named("api");
const QUOTA: u64 = 1200;

/// Only `running` of the `machines` have a node. No node is forgotten during a test.
fn cluster(machines: usize, running: usize, limits: Limits) -> Cluster {
    let mut cluster = Cluster::new(machines, limits);
    cluster.forget_after = 60 * SECOND;
    cluster.start_all(&vec![Default::default(); running]);
    cluster
}

fn quota() -> Limits {
    limits(limit(Algorithm::FixedWindow, &format!("{QUOTA}/365d"), Accuracy::Strict))
}

fn logins() -> Limits {
    limits(limit(Algorithm::TokenBucket, "5/15m", Accuracy::default()))
}

/// Lets the failure detectors of all other nodes report `peer` as dead.
fn report_dead(cluster: &mut Cluster, peer: usize) {
    let replica = cluster.node(peer).replica().clone();
    for i in cluster.up().into_iter().filter(|i| *i != peer) {
        cluster.call(i, |node, now, _| node.peer_dead(&replica, now));
    }
}

fn report_up(cluster: &mut Cluster, peer: usize) {
    let replica = cluster.node(peer).replica().clone();
    for i in cluster.up().into_iter().filter(|i| *i != peer) {
        cluster.call(i, |node, now, output| node.peer_up(&replica, now, output));
    }
}

/// Pauses a node for 2.2 s, in which the others take it for dead. Calls `each` every 100 ms.
fn stall(cluster: &mut Cluster, paused: usize, mut each: impl FnMut(&mut Cluster)) {
    let start = cluster.now;
    cluster.pause(paused, 2200 * MS);
    for step in 1..=22 {
        each(cluster);
        cluster.run((start + step * 100 * MS).saturating_sub(cluster.now + 1));
        if step == 12 {
            report_dead(cluster, paused);
        }
    }
    report_up(cluster, paused);
}

fn is_step(event: &Event, name: &str) -> bool {
    matches!(event, Event::Recount { step, .. } if *step == name)
}

fn count_steps(cluster: &Cluster, name: &str) -> usize {
    cluster.events.iter().filter(|event| is_step(event, name)).count()
}

/// The whole tokens in a node's slice.
fn held(cluster: &Cluster, i: usize) -> u64 {
    cluster.node(i).audit().slice(API, "k", cluster.present(i)).unwrap().level.floor().max(0).unsigned_abs()
}

#[test]
fn random_stutters_of_a_peer_deny_no_request_within_its_limit() {
    spillgate_seeds::run(0..20, |seed| {
        let specs = [
            ("strict", limit(Algorithm::TokenBucket, "50/s", Accuracy::Strict)),
            ("api", limit(Algorithm::TokenBucket, "50/s", Accuracy::default())),
            ("monthly", limit(Algorithm::TokenBucket, "2000/30d", Accuracy::default())),
        ];
        let limits = Limits::new(specs.clone().map(|(name, spec)| Limit::new(name, spec, &[]).unwrap())).unwrap();
        let mut cluster = cluster(4, 4, limits);
        let mut random = Random(seed);
        cluster.delay = (MS, 4 * MS);

        for round in 0..18 {
            stall(&mut cluster, 3, |cluster| {
                for (name, _) in &specs {
                    let check = Check { limit: LimitRef::Named(name), key: "k", cost: 1, priority: "normal" };
                    let first = cluster.ask(0, &check);
                    let last = cluster.wait(0, &[check], &[first], 0).map_or(first, |ticket| cluster.answer(ticket)[0]);
                    assert_eq!(last.reason, None, "{name} in round {round}");
                }
            });
            cluster.run((1 + random.below(30)) * MS);
        }
    });
}

#[test]
fn a_recount_closes_no_slice_until_a_returned_member_is_steady() {
    let mut cluster = cluster(3, 3, quota());
    cluster.events.clear();
    for _ in 0..5 {
        stall(&mut cluster, 2, |_| {});
        cluster.run(500 * MS);
    }
    assert_eq!(count_steps(&cluster, "closed"), 0);

    cluster.run(2 * SECOND);
    assert_eq!(count_steps(&cluster, "settled"), 3);
}

#[test]
fn a_recount_follows_at_once_if_both_sides_of_a_partition_have_taken_over() {
    let mut cluster = cluster(2, 2, logins());
    cluster.hold(0, 1);
    cluster.hold(1, 0);
    cluster.run(1500 * MS);
    report_dead(&mut cluster, 0);
    report_dead(&mut cluster, 1);
    cluster.run(SECOND);
    assert_eq!(count_steps(&cluster, "taken over"), 2);

    cluster.events.clear();
    cluster.heal();
    report_up(&mut cluster, 0);
    report_up(&mut cluster, 1);
    cluster.run(500 * MS);
    assert_eq!(count_steps(&cluster, "settled"), 2);
}

/// Node 2 has lost its connections in a pause, and takes over alone before it has new ones.
#[test]
fn a_recount_waits_for_a_stuttering_member_that_has_taken_over_alone() {
    let mut cluster = cluster(3, 3, logins());
    for peer in [0, 1] {
        cluster.hold(peer, 2);
        cluster.hold(2, peer);
    }
    cluster.run(1500 * MS);
    report_dead(&mut cluster, 2);
    for peer in [0, 1] {
        let replica = cluster.node(peer).replica().clone();
        cluster.call(2, |node, now, _| node.peer_dead(&replica, now));
    }
    cluster.run(SECOND);
    assert_eq!(count_steps(&cluster, "taken over"), 3);

    cluster.events.clear();
    for _ in 0..3 {
        stall(&mut cluster, 2, |_| {});
        cluster.heal();
        (0..2).for_each(|peer| report_up(&mut cluster, peer));
        cluster.run(500 * MS);
    }
    assert_eq!(count_steps(&cluster, "closed"), 0);

    cluster.run(2 * SECOND);
    assert_eq!(count_steps(&cluster, "settled"), 3);
}

#[test]
fn a_node_that_joins_does_not_wait_until_a_returned_member_is_steady() {
    let mut cluster = cluster(4, 3, quota());
    stall(&mut cluster, 2, |_| {});

    cluster.start(3);
    cluster.run(100 * MS);
    assert_eq!(held(&cluster, 3), QUOTA / 4);
}

/// Lets node 2 announce that it is synced, and pauses it before it can close. The others close, and can't divide.
fn stall_before_close(cluster: &mut Cluster) {
    let closed = count_steps(cluster, "closed");
    for _ in 0..100_000 {
        cluster.run(MS / 10);
        let is_all_sent = cluster.events.iter().rev().take_while(|event| !is_step(event, "prepared"));
        if is_all_sent.filter(|event| is_step(event, "counts sent")).count() == cluster.up().len() {
            break;
        }
    }

    stall(cluster, 2, |_| {});
    assert_eq!(count_steps(cluster, "closed"), closed + cluster.up().len() - 1);
}

#[test]
fn a_close_that_no_division_follows_costs_nothing_the_second_time() {
    let mut cluster = cluster(4, 3, quota());
    cluster.start(3);

    for _ in 0..4 {
        stall_before_close(&mut cluster);
        assert_eq!(held(&cluster, 0), QUOTA / 3 / 4);
    }

    cluster.run(SECOND);
    assert_eq!(cluster.exhaust(&[0, 1, 2, 3], "k"), QUOTA);
}

/// Node 0 does not hear that node 2 has closed. The others divide, and so get the tokens that node 0 has cut off.
#[test]
fn a_second_close_cuts_the_slice_again_if_a_peer_has_divided() {
    let mut cluster = cluster(4, 3, quota());
    cluster.start(3);
    cluster.run_until(|cluster| cluster.node(0).summary().is_closed);
    cluster.hold(2, 0);
    cluster.run(100 * MS);
    assert_eq!([0, 1].map(|i| held(&cluster, i)), [QUOTA / 3 / 4, QUOTA / 4]);

    stall(&mut cluster, 2, |_| {});
    cluster.heal();
    cluster.run_until(|cluster| held(cluster, 0) != QUOTA / 3 / 4);
    assert_eq!(held(&cluster, 0), QUOTA / 3 / 4 / 4);
}

/// Each node takes all that its slice holds at some moments, so that a token that exists twice is granted twice.
#[test]
fn random_stalled_recounts_grant_no_token_twice() {
    spillgate_seeds::run(0..200, |seed| {
        let mut cluster = cluster(4, 3, quota());
        let mut random = Random(seed);
        let mut granted = 0;
        (cluster.random.0, cluster.delay) = (seed, (MS, 10 * MS));
        cluster.start(3);

        for _ in 0..600 {
            let i = random.below(4) as usize;
            let is_closed = cluster.node(i).summary().is_closed;
            let cost = held(&cluster, i);
            let may_take = !cluster.is_paused(i) && random.below(if is_closed { 300 } else { 10 }) == 0;
            if may_take && count_steps(&cluster, "closed") > 3 && cost > 0 && cluster.check(i, "k", cost).allowed {
                granted += cost;
            }

            if is_closed && random.below(4) == 0 {
                stall(&mut cluster, (i + 1 + random.below(3) as usize) % 4, |_| {});
            }
            cluster.run(MS);
        }

        cluster.run(3 * SECOND);
        assert_eq!(granted + cluster.exhaust(&[0, 1, 2, 3], "k"), QUOTA);
    });
}

/// Node 0 has closed, and waits for node 1. The others hear both.
#[test]
fn a_member_that_only_one_node_takes_for_dead_restarts_no_recount() {
    let mut cluster = cluster(4, 3, quota());
    cluster.start(3);
    cluster.run_until(|cluster| cluster.node(0).summary().is_closed);
    cluster.hold(1, 0);

    let replica = cluster.node(1).replica().clone();
    cluster.call(0, |node, now, _| node.peer_dead(&replica, now));
    cluster.run(100 * MS);
    assert!(cluster.node(0).summary().is_closed);
    cluster.run(1500 * MS);
    cluster.heal();
    cluster.settle();

    assert_eq!(cluster.node(0).audit().members().0.listing(cluster.present(0).at).round, 0);
}

/// Node 0 borrows a login that it does not use, and is then paused. The others take over, and node 1 grants the other four.
fn use_up_logins_during_a_pause() -> Cluster {
    let mut cluster = cluster(3, 3, logins());
    assert!(cluster.request(0, "k", 1, 0).allowed);
    assert!(cluster.request(0, "k", 1, 0).allowed);
    cluster.call(0, |node, now, _| node.refund(API, "k", 1, now)).unwrap();
    cluster.run(SECOND);
    assert!(held(&cluster, 0) > 0);

    cluster.pause(0, 3500 * MS);
    cluster.run(1500 * MS);
    report_dead(&mut cluster, 0);
    cluster.run(SECOND);
    assert_eq!(cluster.exhaust(&[1], "k"), 4);
    cluster
}

/// Lets time pass until just before the node's pause ends.
fn await_resumption(cluster: &mut Cluster, paused: usize) {
    cluster.pause(paused, SECOND);
    cluster.run(SECOND - 1);
}

#[test]
fn a_node_back_from_a_pause_grants_no_token_that_its_peers_have_taken_over() {
    let mut cluster = use_up_logins_during_a_pause();
    await_resumption(&mut cluster, 0);

    let start = cluster.now;
    assert_eq!(cluster.request(0, "k", 1, 0).reason, Some(Reason::OverLimit));
    assert!(cluster.now - start < 10 * MS);
}

#[test]
fn a_node_back_from_a_pause_waits_for_the_peer_that_has_granted() {
    let mut cluster = use_up_logins_during_a_pause();
    cluster.lose(0, 1);
    cluster.delay = (40 * MS, 0);
    await_resumption(&mut cluster, 0);

    assert_eq!(cluster.request(0, "k", 1, 0).reason, Some(Reason::OverLimit));
}

#[test]
fn a_node_back_from_a_pause_grants_its_own_tokens_once_its_peers_respond() {
    let mut cluster = cluster(3, 3, quota());
    await_resumption(&mut cluster, 0);

    let start = cluster.now;
    assert_eq!(cluster.check(0, "k", 1).reason, Some(Reason::Unconfirmed));
    assert!(cluster.request(0, "k", 1, 0).allowed);
    assert!(cluster.now - start < 10 * MS);
}

#[test]
fn a_node_back_from_a_pause_gives_up_on_its_peers_while_a_request_still_waits() {
    let mut cluster = cluster(3, 3, quota());
    await_resumption(&mut cluster, 0);
    cluster.crash(1);
    cluster.crash(2);

    let start = cluster.now;
    assert!(cluster.request(0, "k", 1, 0).allowed);
    assert!(cluster.now - start > 500 * MS);
}

#[test]
fn a_node_back_from_a_pause_does_not_wait_for_a_peer_that_was_silent_before() {
    let mut cluster = cluster(3, 3, quota());
    cluster.crash(2);
    cluster.run(SECOND);
    await_resumption(&mut cluster, 0);

    let start = cluster.now;
    assert!(cluster.request(0, "k", 1, 0).allowed);
    assert!(cluster.now - start < 10 * MS);
}

#[test]
fn a_node_back_from_a_pause_grants_no_slot_that_its_peers_have_granted() {
    let mut spec = RuleSpec::new(Algorithm::Concurrency, Rate::at_once(3).unwrap());
    spec.choose_on_partition(OnPartition::Continue);
    let mut cluster = cluster(3, 3, limits(spec));
    cluster.pause(0, 10 * SECOND);
    cluster.run(1500 * MS);
    report_dead(&mut cluster, 0);
    cluster.run(SECOND);
    assert!((0..3).all(|_| cluster.lease(1, wanted("api", "k", 1, 0)).is_ok()));

    await_resumption(&mut cluster, 0);
    let denied = cluster.lease(0, wanted("api", "k", 1, 0)).unwrap_err();
    assert_eq!(denied.reason, Some(Reason::OverLimit));
}

#[test]
fn a_node_that_sleeps_while_it_is_idle_grants_at_once() {
    let mut cluster = cluster(7, 7, quota());
    for step in 0..40 {
        cluster.run(3 * SECOND + step * 13 * MS);
        assert!(cluster.check(0, "k", 1).allowed);
    }
}
