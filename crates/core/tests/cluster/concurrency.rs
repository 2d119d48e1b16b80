//! Tests of concurrency limits: they are exact and fair, and their leases outlive nodes.

use spillgate_core::decision::{Check, CheckError, LimitRef, Reason};
use spillgate_core::lease::{Acquired, Change, LEASES_MAX, LeaseError, LeaseId, State};
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, OverrideSpec, RuleSpec};
use spillgate_core::node::Attempt;
use spillgate_core::rate::Rate;
use spillgate_core::time::Nanos;

use crate::holders::wanted;
use crate::network::{Cluster, FORGET, MS, SECOND, limit, limits};

const TTL: u64 = 3 * SECOND;

fn spec(concurrency: u64, accuracy: Accuracy) -> RuleSpec {
    let spec = RuleSpec::new(Algorithm::Concurrency, Rate::at_once(concurrency).unwrap());
    RuleSpec { accuracy, lease_ttl: Nanos(TTL), ..spec }
}

fn cluster(nodes: usize, concurrency: u64) -> Cluster {
    Cluster::formed(nodes, limits(spec(concurrency, Accuracy::Strict)))
}

/// Takes single tokens at a node until it denies one.
fn take_all(cluster: &mut Cluster, i: usize) -> Vec<LeaseId> {
    (0..100).map_while(|_| cluster.take(i, 1).ok()).collect()
}

fn expired(cluster: &Cluster) -> u64 {
    let tallies = cluster.up().into_iter().flat_map(|i| cluster.node(i).lease_tallies(cluster.present(i)));
    tallies.map(|(_, tally)| tally.expired).sum()
}

#[test]
fn requests_at_the_same_moment_get_exactly_the_concurrency() {
    for accuracy in [Accuracy::Strict, Accuracy::default()] {
        for (nodes, concurrency) in [(1, 2), (2, 1), (3, 1), (3, 3), (5, 3), (7, 2), (7, 20), (12, 5)] {
            let mut cluster = Cluster::formed(nodes, limits(spec(concurrency, accuracy)));
            cluster.delay = (MS, 25 * MS);
            for round in 0..10 {
                let begin = |n| cluster.begin_lease((n + round) % nodes, &mut wanted("api", "k", 1, 0));
                let begun: Vec<_> = (0..concurrency as usize + round).map(begin).collect();
                let is_allowed = |(ticket, acquired): &(u64, Acquired)| match acquired {
                    Acquired::Decided(decision) => decision.allowed,
                    _ => cluster.answer(*ticket)[0].allowed,
                };
                let granted: Vec<_> = begun.into_iter().filter(is_allowed).collect();
                assert_eq!(granted.len() as u64, concurrency, "{nodes} nodes, round {round}");
                cluster.run(60 * MS);
                assert_eq!(cluster.agreed(), 0);
                for (n, (ticket, _)) in granted.iter().chain(&granted).enumerate() {
                    cluster.change(n % nodes, LeaseId((*ticket).into()), Change::Release).unwrap();
                }
                cluster.run(60 * MS);
                assert_eq!(cluster.agreed(), concurrency);
            }
        }
    }
}

#[test]
fn waiting_requests_are_served_in_order_of_arrival_at_all_nodes() {
    let mut cluster = cluster(5, 2);
    let mut holder = cluster.take(0, 2).unwrap();
    let arrive = |n: usize| {
        cluster.run(5 * MS);
        // a small request must not overtake a large one
        (n * 3 % 5, cluster.begin_lease(n * 3 % 5, &mut wanted("api", "k", 2 - n as u64 % 2, 60 * SECOND)).0)
    };
    let tickets: Vec<(usize, u64)> = (0..20).map(arrive).collect();
    for (node, ticket) in tickets {
        cluster.change((node + 1) % 5, holder, Change::Release).unwrap();
        cluster.run(20 * MS);
        let answers = std::mem::take(&mut cluster.answers);
        assert_eq!(answers.iter().map(|answer| (answer.2, answer.3[0].allowed)).collect::<Vec<_>>(), [(ticket, true)]);
        holder = LeaseId(ticket.into());
    }
}

#[test]
fn a_wait_ends_in_time_or_when_its_caller_has_gone() {
    let mut cluster = cluster(3, 1);
    let holder = cluster.take(0, 1).unwrap();
    cluster.run(10 * MS);
    let start = cluster.now;
    let denied = cluster.lease(1, wanted("api", "k", 1, 300 * MS)).unwrap_err();
    assert_eq!(((cluster.now - start) / (20 * MS), denied.reason), (15, Some(Reason::OverLimit)));
    let mut gone = wanted("api", "k", 1, SECOND);
    cluster.begin_lease(1, &mut gone);
    cluster.run(10 * MS);
    let (ticket, _) = cluster.begin_lease(2, &mut wanted("api", "k", 1, SECOND));
    cluster.call(1, |node, now, output| node.abandon(&gone, now, output));
    cluster.change(0, holder, Change::Release).unwrap();
    assert!(cluster.answer(ticket)[0].allowed && cluster.answers.is_empty());
}

#[test]
fn a_lease_lives_as_long_as_it_is_renewed_at_any_node() {
    let mut cluster = cluster(3, 1);
    let id = cluster.take(0, 1).unwrap();
    for round in 0..6 {
        cluster.run(TTL - 100 * MS);
        assert_eq!(cluster.change(round % 3, id, Change::Renew).unwrap().expires_in, Nanos(TTL));
    }
    cluster.run(TTL - 20 * MS);
    assert_eq!((cluster.agreed(), expired(&cluster)), (0, 0));
    cluster.run(40 * MS);
    assert_eq!((cluster.agreed(), expired(&cluster)), (1, 1));
    assert_eq!(cluster.change(1, id, Change::Renew), Err(LeaseError::Ended(State::Expired)));
    assert_eq!(take_all(&mut cluster, 2).len(), 1);
}

#[test]
fn the_leases_of_a_crashed_node_count_until_they_expire() {
    let mut cluster = cluster(3, 3);
    // one peer only hears of the leases from the other
    let ids = [cluster.take(0, 1).unwrap(), cluster.take(0, 1).unwrap()];
    cluster.cut(0, 2);
    cluster.run(10 * MS);
    cluster.change(0, ids[0], Change::Release).unwrap();
    let ids = [ids[1], cluster.take(0, 1).unwrap()];
    cluster.run(10 * MS);
    cluster.crash(0);
    cluster.heal();
    cluster.start(0);
    cluster.settle();
    assert!((0..3).all(|i| cluster.held(i) == ids));
    let last = take_all(&mut cluster, 2);
    assert_eq!(last.len(), 1);
    cluster.change(2, last[0], Change::Release).unwrap();
    cluster.change(0, ids[0], Change::Renew).unwrap();
    cluster.run(TTL - 400 * MS);
    assert_eq!((take_all(&mut cluster, 1).len(), expired(&cluster)), (2, 1));
}

#[test]
fn leases_outlive_all_nodes_that_stop_gracefully() {
    for nodes in [1, 3] {
        let mut cluster =
            Cluster::formed(nodes, limits(RuleSpec { lease_ttl: Nanos(60 * SECOND), ..spec(3, Accuracy::Strict) }));
        let ids = take_all(&mut cluster, 0);
        for i in (0..nodes).filter(|_| nodes > 1) {
            let saved = cluster.saved(i);
            cluster.leave(i);
            cluster.start_from(i, &saved);
            cluster.settle();
        }
        let mut saved: Vec<_> = (0..nodes).map(|i| cluster.saved(i)).collect();
        cluster.change(0, ids[0], Change::Release).unwrap();
        cluster.run(MS);
        saved[0] = cluster.saved(0);
        (0..nodes).for_each(|i| cluster.crash(i));
        cluster.run(SECOND);
        cluster.start_all(&saved);
        assert!((0..nodes).all(|i| cluster.held(i) == ids[1..]));
        cluster.change(nodes - 1, ids[1], Change::Release).unwrap();
        cluster.run(10 * MS);
        assert_eq!(take_all(&mut cluster, 0).len(), 2);
    }
}

#[test]
fn a_lease_that_is_renewed_behind_a_partition_keeps_its_token() {
    for (renewer, asker) in [(0, 1), (1, 0)] {
        let mut cluster = Cluster::new(4, limits(RuleSpec { lease_ttl: Nanos(SECOND), ..spec(3, Accuracy::Strict) }));
        cluster.start_all(&vec![Default::default(); 2]);
        // all slices pay for a lease from before a recount, and only its own node's for a later one
        let earlier = (renewer == 0).then(|| cluster.take(0, 3).unwrap());
        cluster.start(2);
        cluster.settle();
        let id = earlier.unwrap_or_else(|| cluster.take(0, 3).unwrap());
        cluster.run(10 * MS);
        cluster.isolate(0);
        for _ in 0..8 {
            cluster.change(renewer, id, Change::Renew).unwrap();
            cluster.run(300 * MS);
            assert!(cluster.take(asker, 1).is_err());
        }
        cluster.heal();
        cluster.run(2 * SECOND);
        assert_eq!(take_all(&mut cluster, asker).len(), 3);
    }
}

#[test]
fn a_paused_node_reads_the_renewals_of_its_leases_before_it_frees_their_tokens() {
    let mut cluster = cluster(3, 1);
    let id = cluster.take(0, 1).unwrap();
    cluster.begin_lease(0, &mut wanted("api", "k", 1, 60 * SECOND));
    cluster.run(10 * MS);
    cluster.pause(0, TTL + SECOND);
    cluster.run(TTL - SECOND);
    cluster.hold(1, 0);
    cluster.change(1, id, Change::Renew).unwrap();
    cluster.run(2 * SECOND + 50 * MS);
    cluster.heal();
    cluster.run(800 * MS);
    assert!(cluster.answers.is_empty());
    cluster.run(200 * MS);
    assert!(cluster.answers[0].3[0].allowed);
}

#[test]
fn the_tokens_of_a_silent_node_are_out_of_reach_under_strict_and_overdrawn_under_bounded() {
    for (accuracy, at_once) in [(Accuracy::Strict, 40), (Accuracy::default(), 41)] {
        let mut cluster = Cluster::formed(3, limits(spec(60, accuracy)));
        cluster.crash(0);
        cluster.run(300 * MS);
        assert_eq!(take_all(&mut cluster, 1).len(), at_once);
        cluster.run(FORGET);
        assert_eq!(take_all(&mut cluster, 2).len(), 60, "the leases have expired");
    }
}

#[test]
fn overrides_and_reloads_change_the_concurrency_and_leases_stay() {
    let with = |concurrency| {
        let other = |key: &str, rate| OverrideSpec { key: key.into(), rate: Some(rate), burst: None };
        let overrides = [other("k", Rate::at_once(concurrency).unwrap()), other("free", Rate::UNLIMITED)];
        Limits::new([Limit::new("api", spec(1, Accuracy::Strict), &overrides).unwrap()]).unwrap()
    };
    let mut cluster = Cluster::formed(3, with(4));
    let set = |cluster: &mut Cluster, n| (0..3).for_each(|i| cluster.node(i).set_limits(with(n), cluster.present(i)));
    let mut ids = take_all(&mut cluster, 0);
    let (ticket, _) = cluster.begin_lease(1, &mut wanted("api", "k", 1, SECOND));
    set(&mut cluster, 5);
    assert!(ids.len() == 4 && cluster.answer(ticket)[0].allowed);
    set(&mut cluster, 2);
    for expected in [0, 0, 0, 1] {
        cluster.change(2, ids.remove(0), Change::Release).unwrap();
        cluster.run(10 * MS);
        assert_eq!(take_all(&mut cluster, 2).len(), expected);
    }
    let free = cluster.lease(0, wanted("api", "free", 1000, 0)).unwrap();
    cluster.run(10 * MS);
    assert_eq!(cluster.change(1, free, Change::Release).unwrap().state, State::Released);
}

#[test]
fn only_leases_take_tokens_and_a_reset_releases_them() {
    // the key has an entry from the time when the limit had a rate
    let mut cluster = Cluster::formed(2, limits(limit(Algorithm::FixedWindow, "9/d", Accuracy::Strict)));
    assert!(cluster.check(0, "k", 1).allowed);
    (0..2).for_each(|i| cluster.node(i).set_limits(limits(spec(2, Accuracy::Strict)), cluster.present(i)));
    let ids = take_all(&mut cluster, 0);
    let (node, now, api) = (cluster.node(0), cluster.present(0), LimitRef::Named("api"));
    let check = Check { limit: api, key: "k", cost: 1, priority: "normal" };
    let errors = [
        node.check(&check, now, Attempt::First).err(),
        node.check_all(&[check], now, &[]).err().map(|(_, error)| error),
        node.charge(api, "k", 1, now).err(),
        node.refund(api, "k", 1, now).err(),
    ];
    assert!(errors.iter().all(|error| *error == Some(CheckError::NeedsLease("api".into()))), "{errors:?}");
    assert_eq!(cluster.take(1, 3).unwrap_err().reason, Some(Reason::TooLarge));
    assert_eq!(cluster.change(0, ids[0], Change::Settle(1)), Err(LeaseError::NoRate("api".into())));
    cluster.run(10 * MS);
    assert_eq!(cluster.call(1, |node, now, _| node.reset(api, "k", now)).unwrap().refunded, 2);
    cluster.run(20 * MS);
    assert_eq!(cluster.change(0, ids[1], Change::Renew), Err(LeaseError::Ended(State::Released)));
    assert_eq!(take_all(&mut cluster, 1).len(), 2);
}

#[test]
fn a_node_keeps_a_bounded_number_of_leases_and_forgets_idle_keys() {
    let mut cluster = cluster(1, 1_000_000);
    let ids: Vec<_> = (0..LEASES_MAX).map(|n| cluster.lease(0, wanted("api", &n.to_string(), 1, 0)).unwrap()).collect();
    let rejected = cluster.call(0, |node, now, output| node.acquire(&wanted("api", "k", 1, 0), None, now, output));
    assert_eq!(rejected, Err(LeaseError::TooMany));
    cluster.run(TTL + SECOND);
    assert_eq!((cluster.agreed(), expired(&cluster)), (1_000_000, LEASES_MAX as u64));
    assert_eq!(cluster.change(0, ids[0], Change::Release), Err(LeaseError::Unknown));
    cluster.run(601 * SECOND);
    assert!(cluster.node(0).table().is_empty() && cluster.saved(0).has_no_keys_or_leases());
}
