//! A charge or a refund with an idempotency key counts once, at whichever nodes and however often it arrives.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::lease::{
    Acquired, Change, IDEMPOTENCY_KEYS_DEFAULT, IdempotencyError, IdempotentRequest, LeaseId, LeaseRequest, REMEMBERED,
    Terms,
};
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::Attempt;
use spillgate_core::time::Nanos;

use crate::metering::{billed, monthly, rows};
use crate::network::{Cluster, FORGET, MS, SECOND, limit, limits};

const fn charge(idempotency_key: &str, cost: u64) -> IdempotentRequest<'_> {
    IdempotentRequest { idempotency_key, limit: LimitRef::Named("api"), key: "k", cost, is_refund: false }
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

#[test]
fn the_oldest_idempotency_keys_are_evicted_when_their_table_is_full() {
    let cluster = &mut Cluster::formed(1, limits(monthly(10)));
    let settled = lease(cluster, 0, "job", 5);
    change(cluster, 0, settled, Change::Settle(1));
    for oldest in ["0", "1"] {
        assert_eq!(send(cluster, 0, charge(oldest, 1)), Ok(None));
        cluster.run(SECOND);
    }
    (2..=IDEMPOTENCY_KEYS_DEFAULT).for_each(|n| assert_eq!(send(cluster, 0, charge(&n.to_string(), 1)), Ok(None)));
    assert_eq!(["1", "0"].map(|id| send(cluster, 0, charge(id, 1))), [Ok(Some(1)), Ok(None)]);
    assert_eq!(cluster.node(0).forgotten_idempotency_keys(), 2);
    // they don't push out leases
    change(cluster, 0, settled, Change::Settle(1));
}

/// Takes a lease with an idempotency key as the daemon does.
fn lease(cluster: &mut Cluster, i: usize, idempotency_key: &str, cost: u64) -> LeaseId {
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost, priority: "normal" };
    let mut request =
        LeaseRequest { check, wait: Nanos::ZERO, terms: Terms { id: LeaseId(i as u128), ..Terms::default() } };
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
