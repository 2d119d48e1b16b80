//! A charge or a refund with an idempotency key counts once, at whichever nodes and however often it arrives.

use std::ops::Range;

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::lease::{
    Acquired, Change, ENDED_MAX, IDEMPOTENCY_KEYS_DEFAULT, IdempotencyError, IdempotentRequest, LeaseId, LeaseRequest,
    REMEMBERED, Terms,
};
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::Attempt;
use spillgate_core::time::Nanos;

use crate::metering::{billed, monthly, rows};
use crate::network::{Cluster, FORGET, MS, SECOND, limit, limits};

const fn charge(idempotency_key: &str, cost: u64) -> IdempotentRequest<'_> {
    IdempotentRequest { idempotency_key, limit: LimitRef::Named("api"), key: "k", cost, is_refund: false, batch: None }
}

const fn refund(idempotency_key: &str, cost: u64) -> IdempotentRequest<'_> {
    IdempotentRequest { is_refund: true, ..charge(idempotency_key, cost) }
}

/// Sends a request as the daemon does. Returns its tokens if it has been carried out before.
fn send(cluster: &mut Cluster, i: usize, request: IdempotentRequest<'_>) -> Result<Option<u64>, IdempotencyError> {
    cluster.call(i, |node, now, output| {
        if let done @ Some(_) = node.find_done(&request)? {
            return Ok(done);
        }
        let IdempotentRequest { limit, key, cost, .. } = request;
        let tokens = match request.is_refund {
            true => node.refund_known(limit, key, cost, now).unwrap().refunded,
            false => node.charge(limit, key, cost, now).unwrap().0.cost,
        };
        node.note_done(&request, tokens, now, output).unwrap();
        Ok(None)
    })
}

#[test]
fn every_node_detects_a_retry_and_rejects_another_request_with_its_idempotency_key() {
    let cluster = &mut Cluster::formed(3, limits(monthly(10)));
    assert_eq!(send(cluster, 0, charge("job", 100)), Ok(None));
    assert_eq!(send(cluster, 0, refund("back", 500)), Ok(None));
    cluster.run(50 * MS);
    for i in 0..3 {
        assert_eq!([charge("job", 100), refund("back", 500)].map(|one| send(cluster, i, one)), [Ok(Some(100)); 2]);
        let others = [charge("job", 101), refund("job", 100), IdempotentRequest { key: "l", ..charge("job", 100) }];
        assert_eq!(others.map(|other| send(cluster, i, other)), [Err(IdempotencyError::OtherRequest); 3]);
    }
    assert_eq!(rows(cluster, "k"), []);
}

#[test]
fn an_idempotent_refund_returns_only_its_recorded_amount_at_all_nodes() {
    let cluster = &mut Cluster::formed(3, limits(monthly(10)));
    assert_eq!(send(cluster, 0, charge("job", 50)), Ok(None));
    cluster.run(100 * MS);
    cluster.call(0, |node, now, _| node.charge(LimitRef::Named("api"), "k", 100, now)).unwrap();
    assert_eq!([0, 1].map(|_| send(cluster, 1, refund("back", 100))), [Ok(None), Ok(Some(50))]);
    cluster.run(SECOND);
    assert_eq!(billed(cluster, "k"), 100);
}

#[test]
fn a_request_is_remembered_for_ten_minutes_also_by_a_node_that_restarts() {
    let cluster = &mut Cluster::formed(1, limits(monthly(10)));
    assert_eq!(send(cluster, 0, charge("job", 100)), Ok(None));
    cluster.run(REMEMBERED.0 - 10 * SECOND);
    cluster.restart(0);
    assert_eq!(send(cluster, 0, charge("job", 100)), Ok(Some(100)));
    cluster.run(11 * SECOND);
    assert_eq!(send(cluster, 0, charge("job", 100)), Ok(None));
}

/// Charges one token for each of these idempotency keys, and expects that response.
fn charge_all(cluster: &mut Cluster, i: usize, ids: Range<usize>, expected: Result<Option<u64>, IdempotencyError>) {
    for id in ids {
        assert_eq!(send(cluster, i, charge(&id.to_string(), 1)), expected, "{id} at node {i}");
    }
}

#[test]
fn the_default_has_room_for_1000_idempotency_keys_a_second() {
    assert_eq!(IDEMPOTENCY_KEYS_DEFAULT as u64, 1000 * REMEMBERED.0 / SECOND);
}

#[test]
fn a_full_node_forgets_no_idempotency_key_and_takes_no_new_one() {
    let full = Err(IdempotencyError::TooMany(10));
    for size in [1, 3] {
        let cluster = &mut Cluster::formed(size, limits(monthly(10)));
        (0..size).for_each(|i| cluster.node(i).set_max_idempotency_keys(10));
        let held = lease(cluster, 0, "held", 5);
        charge_all(cluster, 0, 0..4, Ok(None));
        cluster.run(10 * SECOND);
        charge_all(cluster, size - 1, 4..10, Ok(None));
        cluster.run(SECOND);

        for i in 0..size {
            charge_all(cluster, i, 0..10, Ok(Some(1)));
            charge_all(cluster, i, 10..11, full);
            assert_eq!(send(cluster, i, refund("back", 1)), full);
            assert_eq!(cluster.node(i).lease_id_for("new", &wanted(i, 5)).err(), full.err());
            assert_eq!(lease(cluster, i, "held", 5), held);
        }
        change(cluster, 0, held, Change::Settle(2));
        assert_eq!(billed(cluster, "k"), 12);

        // four keys have gone, and that of the lease has come
        cluster.run(REMEMBERED.0 - 10 * SECOND);
        charge_all(cluster, 0, 4..10, Ok(Some(1)));
        charge_all(cluster, 0, 10..13, Ok(None));
        charge_all(cluster, 0, 13..14, full);
    }
}

#[test]
fn a_node_keeps_the_idempotency_keys_of_its_peers_beyond_its_room() {
    let cluster = &mut Cluster::formed(3, limits(monthly(10)));
    (0..3).for_each(|i| cluster.node(i).set_max_idempotency_keys(10));
    cluster.isolate(2);
    charge_all(cluster, 0, 0..10, Ok(None));
    charge_all(cluster, 2, 10..20, Ok(None));
    cluster.heal();
    cluster.run(5 * SECOND);
    (0..3).for_each(|i| charge_all(cluster, i, 0..20, Ok(Some(1))));
}

#[test]
fn a_new_node_gets_the_idempotency_keys_of_a_node_that_has_crashed() {
    let cluster = &mut Cluster::formed(3, limits(monthly(10)));
    charge_all(cluster, 2, 0..3000, Ok(None));
    cluster.run(SECOND);
    cluster.crash(2);
    cluster.run(FORGET + SECOND);
    cluster.start_from(2, &Default::default());
    cluster.run(5 * SECOND);
    charge_all(cluster, 2, 0..3000, Ok(Some(1)));
}

#[test]
fn idempotency_keys_are_saved_with_the_counts_of_their_limit() {
    for (spec, is_metered) in [(monthly(10), true), (limit(Algorithm::TokenBucket, "9000/d", Accuracy::Strict), false)]
    {
        let cluster = &mut Cluster::formed(1, limits(spec));
        charge_all(cluster, 0, 0..1200, Ok(None));
        let mut saved = cluster.saved(0);
        let mut parts = cluster.node(0).saved_parts(cluster.present(0)).without_metered();
        saved.parts = std::iter::from_fn(|| parts.next(cluster.present(0))).collect();
        assert_eq!(saved.has_no_keys_or_leases(), is_metered);

        cluster.crash(0);
        cluster.start_from(0, &saved);
        cluster.run(SECOND);
        charge_all(cluster, 0, 0..1200, Ok(Some(1)));
    }
}

#[test]
fn other_leases_evict_a_lease_only_after_the_ten_minutes_of_its_idempotency_key() {
    let spec =
        RuleSpec { lease_ttl: Nanos(3600 * SECOND), ..limit(Algorithm::FixedWindow, "9 at once", Accuracy::Strict) };
    let cluster = &mut Cluster::formed(1, limits(spec));
    cluster.node(0).set_max_idempotency_keys(1);
    let old = lease(cluster, 0, "old", 1);
    change(cluster, 0, old, Change::Release);
    cluster.run(REMEMBERED.0);
    let recent = lease(cluster, 0, "recent", 1);
    change(cluster, 0, recent, Change::Release);
    assert_eq!(cluster.node(0).original_lease(old), Some(old));

    for n in 1..=ENDED_MAX {
        cluster.call(0, |node, now, output| {
            let request = wanted(n, 1);
            node.acquire(&request, None, now, output).unwrap();
            node.change_lease(request.terms.id, Change::Release, now, output).unwrap();
        });
    }
    assert_eq!([old, recent].map(|id| cluster.node(0).original_lease(id)), [None, Some(recent)]);
}

fn wanted(id: usize, cost: u64) -> LeaseRequest<'static> {
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost, priority: "normal" };
    LeaseRequest { check, wait: Nanos::ZERO, terms: Terms { id: LeaseId(id as u128), ..Terms::default() } }
}

/// Takes a lease with an idempotency key as the daemon does.
fn lease(cluster: &mut Cluster, i: usize, idempotency_key: &str, cost: u64) -> LeaseId {
    let mut request = wanted(i, cost);
    let check = request.check;
    cluster.call(i, |node, now, output| {
        let id = node.lease_id_for(idempotency_key, &request).unwrap();
        request.terms.id = id;
        if node.original_lease(id).is_none() && node.acquire(&request, None, now, output) == Ok(Acquired::NeedsCheck) {
            node.reserve(&request, &node.check(&check, now, Attempt::First).unwrap(), now, output).unwrap();
        }
        node.original_lease(id).unwrap()
    })
}

fn change(cluster: &mut Cluster, i: usize, id: LeaseId, change: Change) {
    cluster.call(i, |node, now, output| node.change_lease(id, change, now, output)).unwrap();
    cluster.run(SECOND);
}

#[test]
fn a_lease_that_several_nodes_have_granted_counts_once() {
    let rates = Algorithm::ALL.map(|algorithm| (algorithm, "1000/365d", Change::Settle(130), 870));
    for (algorithm, rate, end, left) in
        rates.into_iter().chain([(Algorithm::FixedWindow, "1000 at once", Change::Release, 1000)])
    {
        for is_split in [false, true] {
            let cluster = &mut Cluster::formed(3, limits(limit(algorithm, rate, Accuracy::Strict)));
            if is_split {
                cluster.isolate(2);
            }
            let ids = [0, 1, 2, 0].map(|i| lease(cluster, i, "job", 100));
            cluster.run(SECOND);
            cluster.heal();
            cluster.settle();
            assert_eq!((cluster.held(1).len(), cluster.agreed()), (1, 900), "{algorithm:?} {rate}");
            change(cluster, 1, ids[2], end);
            assert_eq!(cluster.agreed(), left, "{algorithm:?} {rate}");
        }
    }
}

#[test]
fn duplicates_of_a_lease_block_no_slot() {
    let cluster = &mut Cluster::formed(3, limits(limit(Algorithm::FixedWindow, "30 at once", Accuracy::Strict)));
    (0..3).for_each(|i| _ = lease(cluster, i, "job", 5));
    cluster.run(SECOND);
    assert!(cluster.take(0, 25).is_ok());
}

#[test]
fn a_settlement_counts_at_a_node_that_knows_only_that_its_lease_is_a_duplicate() {
    let cluster = &mut Cluster::formed(3, limits(limit(Algorithm::CalendarWindow, "1000/365d", Accuracy::Strict)));
    cluster.cut(1, 0);
    lease(cluster, 1, "job", 100);
    cluster.run(20 * MS);
    let duplicate = lease(cluster, 0, "job", 100);
    cluster.run(50 * MS);
    change(cluster, 0, duplicate, Change::Settle(30));
    cluster.heal();
    cluster.settle();
    assert_eq!(cluster.agreed(), 970);
}

#[test]
fn a_lease_lasts_as_long_as_its_duplicate_would_have() {
    let spec =
        RuleSpec { lease_ttl: Nanos(5 * SECOND), ..limit(Algorithm::CalendarWindow, "1000/365d", Accuracy::Strict) };
    let cluster = &mut Cluster::formed(3, limits(spec));
    cluster.isolate(0);
    lease(cluster, 0, "job", 100);
    cluster.run(3 * SECOND);
    let duplicate = lease(cluster, 1, "job", 100);
    cluster.heal();
    cluster.run(4 * SECOND);
    change(cluster, 1, duplicate, Change::Settle(30));
    assert_eq!(cluster.agreed(), 970);
}

/// Nodes get a request at random times, also across the end of a period. Some of them get its settlement.
#[test]
fn random_duplicates_of_a_lease_are_billed_once() {
    spillgate_seeds::run(0..200, |seed| {
        let mut state = seed;
        let mut pick = |choices: &[u64]| {
            state = (state + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_right(29);
            choices[(state % choices.len() as u64) as usize]
        };

        let spec =
            RuleSpec { history: Some(36), ..RuleSpec::new(Algorithm::CalendarWindow, "3000/5s".parse().unwrap()) };
        let cluster = &mut Cluster::formed(3, Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap());
        if pick(&[0, 1]) == 1 {
            cluster.isolate(pick(&[0, 1, 2]) as usize);
        }

        let pauses = [0, 0, MS, 5 * MS, 2 * SECOND];
        let ids = [0, 1, 2].map(|i| {
            cluster.run(pick(&pauses));
            lease(cluster, i, "job", 100)
        });

        let cost = pick(&[0, 30, 100, 130]);
        for _ in 0..pick(&[1, 1, 2]) {
            cluster.run(pick(&pauses));
            let i = pick(&[0, 1, 2]) as usize;
            cluster.call(i, |node, now, output| node.change_lease(ids[i], Change::Settle(cost), now, output)).unwrap();
        }

        cluster.heal();
        cluster.run(10 * SECOND);
        for i in 0..3 {
            let rows = cluster.call(i, |node, now, _| node.metering().rows("api", "k", now));
            assert_eq!(rows.iter().map(|row| row.used).sum::<u64>(), cost, "{rows:?}");
        }
    });
}

#[test]
fn a_refund_whose_grant_is_at_a_silent_peer_counts_when_it_is_sent_again() {
    let cluster = &mut Cluster::formed(3, limits(limit(Algorithm::CalendarWindow, "1000/365d", Accuracy::Strict)));
    cluster.isolate(2);
    assert_eq!(send(cluster, 2, charge("job", 100)), Ok(None));
    cluster.run(SECOND);
    assert_eq!(send(cluster, 0, refund("back", 100)), Ok(None));
    cluster.heal();
    cluster.settle();
    assert_eq!([(); 2].map(|()| send(cluster, 0, refund("back", 100))), [Ok(None), Ok(Some(100))]);
}

#[test]
fn a_joining_node_is_unavailable_for_idempotent_requests() {
    let cluster = &mut Cluster::new(2, limits(monthly(10)));
    cluster.boot(0, &Default::default());
    assert_eq!(send(cluster, 0, charge("job", 100)), Err(IdempotencyError::Unavailable));
}

#[test]
fn a_request_that_both_sides_of_a_partition_have_counted_is_taken_back_once_under_every_algorithm() {
    for algorithm in Algorithm::ALL {
        let cluster = &mut Cluster::formed(3, limits(limit(algorithm, "1000/100d", Accuracy::Strict)));
        assert_eq!(send(cluster, 0, charge("first", 300)), Ok(None));
        cluster.run(100 * MS);
        cluster.isolate(2);
        for i in [0, 2] {
            assert_eq!([charge("job", 100), refund("back", 30)].map(|one| send(cluster, i, one)), [Ok(None); 2]);
        }
        cluster.heal();
        cluster.run(5 * SECOND);
        assert_eq!(cluster.exhaust(&[0, 1, 2], "k"), 630, "{algorithm:?}");
    }
}

/// The period ends 20 seconds into a run. The rows of all periods must add up to what the distinct requests cost.
#[test]
fn random_repetitions_in_faults_count_once() {
    spillgate_seeds::run(0..40, |seed| {
        let cluster = &mut Cluster::formed(3, limits(monthly(40)));
        (cluster.random.0, cluster.delay) = (seed, [(MS / 10, 0), (4 * MS, 8 * MS)][seed as usize % 2]);
        let mut expected = 0;

        for round in 0..8 {
            // a refund finds its tokens in whichever period it arrives
            let (cost, id) = (1 + cluster.random.below(50), round.to_string());
            let request = if cluster.random.below(3) == 0 { refund(&id, cost) } else { charge(&id, cost) };
            let (fault, victim) = (cluster.random.below(5), cluster.random.below(3) as usize);
            if (1..=2).contains(&fault) {
                cluster.isolate(victim);
            }

            for _ in 0..=cluster.random.below(4) {
                let i = cluster.random.below(3) as usize;
                cluster.call(i, |node, now, _| node.charge(request.limit, "k", 50, now)).unwrap();
                expected += 50;
                send(cluster, i, request).unwrap();
                let pause = [0, MS, 600 * MS][cluster.random.below(3) as usize];
                cluster.run(pause);
            }
            expected = if request.is_refund { expected - cost } else { expected + cost };

            match fault {
                2 => cluster.run(FORGET + SECOND),
                3 => cluster.restart(victim),
                _ => {}
            }
            cluster.heal();
            cluster.run(2 * SECOND);
            assert_eq!(billed(cluster, "k"), expected, "in round {round}");
        }
    });
}
