//! Tests of leases under a rate: a settlement counts once, wherever and however often it is made.

use spillgate_core::decision::LimitRef;
use spillgate_core::lease::{Change, LeaseError, State};
use spillgate_core::limit::{Accuracy, Algorithm, RuleSpec};
use spillgate_core::time::Nanos;

use crate::holders::wanted;
use crate::network::{Cluster, EPOCH, FORGET, MS, SECOND, limit, limits};

fn cluster(nodes: usize, algorithm: Algorithm, rate: &str) -> Cluster {
    Cluster::formed(nodes, limits(limit(algorithm, rate, Accuracy::Strict)))
}

/// Asserts that all nodes report `left` tokens, and that exactly those can be taken.
fn has_exactly(cluster: &mut Cluster, left: u64) {
    cluster.run(3 * SECOND);
    assert_eq!(cluster.agreed(), left);
    let up = cluster.up();
    assert!(cluster.request(up[0], "k", left, SECOND).allowed);
    assert!(!cluster.request(up[up.len() - 1], "k", 1, 0).allowed);
}

#[test]
fn settlements_at_all_nodes_at_once_count_once_and_the_first_wins() {
    for (algorithm, nodes) in Algorithm::ALL.into_iter().flat_map(|algorithm| [(algorithm, 1), (algorithm, 4)]) {
        let mut cluster = cluster(nodes, algorithm, "1000/365d");
        cluster.delay = (2 * MS, 0);
        let ids = [300, 100, 50].map(|cost| cluster.lease(0, wanted("api", "k", cost, SECOND)).unwrap());
        cluster.run(5 * MS);
        for i in (0..nodes).rev() {
            let later = (nodes - 1 - i) as u64;
            cluster.change(i, ids[0], Change::Settle(120 + later)).unwrap();
            cluster.change(i, ids[1], Change::Settle(170 - later)).unwrap();
            cluster.change(i, ids[2], if later == 0 { Change::Release } else { Change::Settle(7) }).unwrap();
            cluster.run(MS / 10);
        }
        has_exactly(&mut cluster, 1000 - 120 - 170);
        assert_eq!(cluster.change(0, ids[0], Change::Release).map(|lease| lease.cost), Ok(120));
    }
}

#[test]
fn an_expired_lease_keeps_its_charge_unless_it_asks_for_a_refund() {
    let mut cluster = cluster(3, Algorithm::FixedWindow, "1000/365d");
    let ids = [false, true].map(|refunds| {
        let mut request = wanted("api", "k", 100, 0);
        (request.terms.ttl, request.terms.refunds_on_expiry) = (Some(Nanos::SECOND), refunds);
        cluster.lease(1, request).unwrap()
    });
    cluster.run(990 * MS);
    assert_eq!(cluster.agreed(), 800);
    has_exactly(&mut cluster, 900);
    assert_eq!(cluster.change(2, ids[0], Change::Settle(1)), Err(LeaseError::Ended(State::Expired)));
}

#[test]
fn nothing_is_refunded_into_a_later_window() {
    for algorithm in [Algorithm::FixedWindow, Algorithm::SlidingWindow, Algorithm::ExpiringCounter] {
        let mut cluster = cluster(3, algorithm, "90/10s");
        cluster.run(10 * SECOND - (EPOCH + cluster.now) % (10 * SECOND) + MS);
        let ids = [20, 5].map(|cost| cluster.take(0, cost).unwrap());
        cluster.run(11 * SECOND);
        assert!(cluster.check(1, "k", 30).allowed);
        cluster.run(SECOND);
        cluster.change(2, ids[0], Change::Release).unwrap();
        cluster.change(2, ids[1], Change::Settle(8)).unwrap();
        has_exactly(&mut cluster, 90 - 30 - 3);
    }
}

#[test]
fn a_sliding_window_refunds_the_tokens_of_the_lease_and_not_later_ones() {
    let mut cluster = cluster(1, Algorithm::SlidingWindow, "90/10s");
    let id = cluster.take(0, 50).unwrap();
    cluster.run(6 * SECOND);
    assert!(cluster.check(0, "k", 30).allowed);
    cluster.change(0, id, Change::Release).unwrap();
    assert_eq!(cluster.agreed(), 60);
    cluster.run(3 * SECOND);
    has_exactly(&mut cluster, 60);
}

#[test]
fn a_lease_is_settled_while_its_node_is_gone() {
    for comes_back in [false, true] {
        let mut cluster = cluster(3, Algorithm::FixedWindow, "900/365d");
        let id = cluster.take(0, 200).unwrap();
        cluster.run(2 * MS);
        cluster.crash(0);
        (1..3).for_each(|i| _ = cluster.change(i, id, Change::Settle(50)).unwrap());
        cluster.run(500 * MS);
        assert_eq!(cluster.agreed(), 850);
        if comes_back {
            cluster.start(0);
            cluster.settle();
            assert_eq!(cluster.change(0, id, Change::Settle(50)).unwrap().state, State::Settled);
        } else {
            cluster.run(FORGET);
        }
        has_exactly(&mut cluster, 850);
    }
}

#[test]
fn a_settlement_of_refunded_tokens_takes_nothing_from_later_grants_after_its_node_has_ended() {
    for comes_back in [false, true] {
        let mut cluster = cluster(3, Algorithm::FixedWindow, "900/365d");
        let id = cluster.take(0, 40).unwrap();
        if comes_back {
            cluster.restart(0)
        } else {
            cluster.leave(0)
        }
        cluster.settle();
        cluster.call(1, |node, now, _| node.refund(LimitRef::Named("api"), "k", 40, now)).unwrap();
        cluster.run(SECOND);
        cluster.change(1, id, Change::Settle(10)).unwrap();
        cluster.run(SECOND);
        assert!(cluster.check(2, "k", 100).allowed);
        has_exactly(&mut cluster, 800);
    }
}

#[test]
fn a_settlement_on_both_sides_of_a_partition_counts_once_after_it() {
    for (time, cost) in [(SECOND, 50), (SECOND, 250), (FORGET + SECOND, 50), (FORGET + SECOND, 250)] {
        let mut cluster = cluster(3, Algorithm::FixedWindow, "900/365d");
        assert!(cluster.check(2, "k", 300).allowed);
        let id = cluster.take(0, 200).unwrap();
        cluster.run(100 * MS);
        cluster.isolate(0);
        (0..3).for_each(|i| _ = cluster.change(i, id, Change::Settle(cost)).unwrap());
        cluster.run(time);
        cluster.heal();
        has_exactly(&mut cluster, 600 - cost);
    }
}

#[test]
fn a_dry_run_settles_only_what_it_has_counted() {
    let spec = RuleSpec { enforce: false, ..limit(Algorithm::FixedWindow, "100/365d", Accuracy::Strict) };
    let mut cluster = Cluster::formed(1, limits(spec));
    for id in [80, 80].map(|cost| cluster.take(0, cost).unwrap()) {
        cluster.change(0, id, Change::Settle(30)).unwrap();
    }
    assert_eq!(cluster.agreed(), 70);
}

#[test]
fn a_restarted_single_node_settles_its_leases_once() {
    let mut cluster = cluster(1, Algorithm::TokenBucket, "1000/365d");
    let ids = [300, 200].map(|cost| cluster.take(0, cost).unwrap());
    cluster.change(0, ids[0], Change::Settle(100)).unwrap();
    let saved = cluster.saved(0);
    cluster.crash(0);
    cluster.start_all(&[saved]);
    for id in ids {
        cluster.change(0, id, Change::Settle(10)).unwrap();
    }
    has_exactly(&mut cluster, 890);
}

#[test]
fn of_a_hundred_requests_at_once_for_a_tenth_of_a_quota_ten_pass() {
    for (nodes, delay) in [2, 3, 4, 7, 12].into_iter().flat_map(|nodes| [(nodes, MS / 10), (nodes, 2 * MS)]) {
        let spec = RuleSpec {
            confirm_wait: Some(Nanos::SECOND),
            ..limit(Algorithm::FixedWindow, "1000/365d", Accuracy::Strict)
        };
        let mut cluster = Cluster::formed(nodes, limits(spec));
        cluster.delay = (delay, delay);
        for key in (0..20).map(|key| key.to_string()) {
            let check = wanted("api", &key, 100, 0).check;
            let begin = |n: usize| {
                cluster.run(delay / 10);
                let first = cluster.ask(n % nodes, &check);
                (first, cluster.wait(n % nodes, &[check], &[first], 0))
            };
            let begun: Vec<_> = (0..100).map(begin).collect();
            let passed = begun.iter().filter(|(first, ticket)| ticket.map_or(*first, |t| cluster.answer(t)[0]).allowed);
            assert_eq!(passed.count(), 10, "{nodes} nodes, {delay} ns apart, key {key}");
        }
    }
}

/// Node 1 does not hear the granting node, so both book the settlement. Node 2 passes their bookings on.
#[test]
fn two_nodes_that_book_one_settlement_across_a_broken_link_cause_no_message_loop() {
    let mut cluster = cluster(3, Algorithm::TokenBucket, "1000/365d");
    let id = cluster.lease(0, wanted("api", "k", 300, SECOND)).unwrap();
    cluster.run(200 * MS);
    cluster.cut_link(0, 1);
    let messages_in_a_second = |cluster: &mut Cluster| {
        cluster.run(500 * MS);
        let before = cluster.sent.0;
        cluster.run(SECOND);
        cluster.sent.0 - before
    };
    let idle = messages_in_a_second(&mut cluster);
    cluster.change(2, id, Change::Settle(400)).unwrap();
    let settled = messages_in_a_second(&mut cluster);
    assert!(settled < 2 * idle, "{settled} messages in a second, and {idle} without the settlement");
    cluster.heal();
    has_exactly(&mut cluster, 600);
}
