//! Tests the leases of a node without peers.

use super::*;
use crate::gossip::peers::tests::{alone, at};
use crate::gossip::replication::Replication;
use crate::requests::tests::{check, limiter};
use crate::requests::{Attempt, Refunds, SmallLimits};

/// Runs a test with the limit `api` at that rate.
pub fn with_limit(rate: &str, test: impl FnOnce(&mut Leases, &mut Context<'_>)) {
    let (limiter, peers) = (&limiter(rate, false), &mut alone());
    let replication = &mut Replication::new(&peers.membership().run_id(), false);
    let (refunds, small_limits) = (&mut Refunds::default(), &mut SmallLimits::default());
    test(&mut Leases::default(), &mut Context { limiter, peers, replication, refunds, small_limits });
}

pub fn request(id: u64, cost: u64) -> LeaseRequest<'static> {
    let terms = Terms { id: LeaseId(id.into()), ttl: Some(Nanos::from_secs(10)), ..Terms::default() };
    LeaseRequest { check: check(cost), wait: Nanos::from_secs(60), terms }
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
