//! Tests the leases of a node without peers.

use super::*;
use crate::peers::tests::{alone, at};
use crate::replication::Replication;
use crate::requests::tests::{check, limiter};
use crate::requests::{Attempt, Refunds, SmallLimits};

/// Runs a test with the limit `api` at that rate.
fn with_limit(rate: &str, test: impl FnOnce(&mut Leases, &mut Context<'_>)) {
    let (limiter, peers) = (&limiter(rate, false), &mut alone());
    let replication = &mut Replication::new(&peers.membership().run_id(), false);
    let (refunds, small_limits) = (&mut Refunds::default(), &mut SmallLimits::default());
    test(&mut Leases::default(), &mut Context { limiter, peers, replication, refunds, small_limits });
}

fn request(id: u64, cost: u64) -> LeaseRequest<'static> {
    let terms = Terms { id: LeaseId(id.into()), ttl: Some(Nanos::from_secs(10)), ..Terms::default() };
    LeaseRequest { check: check(cost), wait: Nanos::from_secs(60), terms }
}

/// The tickets of the waiting requests that are granted at that millisecond.
fn granted(leases: &mut Leases, cx: &mut Context<'_>, ms: u64) -> Vec<u64> {
    leases.tick(cx, at(ms));
    leases.serve_and_send(cx, at(ms));
    leases.take_outcomes().answers.into_iter().filter(|(_, decision)| decision.allowed).map(|(id, _)| id).collect()
}

#[test]
fn a_lock_passes_to_the_oldest_request_when_it_is_released_or_expires() {
    with_limit("1 at once", |leases, cx| {
        let waits =
            (1..=4).map(|id| matches!(leases.acquire(cx, &request(id, 1), Some(id), at(id)), Ok(Acquired::Waiting(_))));
        assert_eq!(waits.collect::<Vec<_>>(), [false, true, true, true]);
        leases.abandon(cx, &request(2, 1), at(5));
        leases.change(cx, LeaseId(1), Change::Release, at(5)).unwrap();
        assert_eq!([5, 10_004, 10_005].map(|ms| granted(leases, cx, ms)), [vec![3], vec![], vec![4]]);
    });
}

#[test]
fn only_the_first_settlement_is_booked() {
    with_limit("100/d", |leases, cx| {
        let decision = cx.limiter.check(&check(40), at(0), Attempt::First).unwrap();
        leases.reserve(cx, &request(1, 40), &decision, at(0)).unwrap();
        for cost in [15, 70] {
            assert_eq!(leases.change(cx, LeaseId(1), Change::Settle(cost), at(1)).unwrap().cost, 15);
        }
        assert_eq!(cx.limiter.check(&check(0), at(1), Attempt::First).unwrap().remaining, 85);
        assert_eq!(leases.take_outcomes().booked.len(), 1);
    });
}
