//! Tests the queues of a node without peers.

use super::*;
use crate::crdt::lease_state::{Acquired, Change};
use crate::gossip::peers::tests::at;
use crate::requests::Attempt;
use crate::requests::leases::tests::{request, with_limit};
use crate::requests::tests::check;

/// The tickets of the waiting requests that are granted at that millisecond.
fn granted(queues: &mut Queues, leases: &mut Leases, cx: &mut Context<'_>, ms: u64) -> Vec<u64> {
    leases.tick(cx, at(ms));
    queues.wake_due(at(ms).at);
    queues.serve(leases, cx, at(ms));
    queues.take_answers().into_iter().filter(|(_, decisions)| decisions[0].allowed).map(|(id, _)| id).collect()
}

/// Empties the bucket, and lets that many requests wait.
fn crowd(queues: &mut Queues, cx: &Context<'_>, burst: u64, requests: u64) {
    assert!(cx.limiter.check(&check(burst), at(0), Attempt::First).unwrap().allowed);
    for ticket in 1..=requests {
        let denied = cx.limiter.check(&check(1), at(0), Attempt::First).unwrap();
        assert!(queues.add(cx, ticket, &[check(1)], &[denied], Nanos::from_secs(60), at(0)));
    }
}

#[test]
fn a_lock_passes_to_the_oldest_request_when_it_is_released_or_expires() {
    with_limit("1 at once", |leases, cx| {
        let mut queues = Queues::default();
        let waits = (1..=4).map(|id| queues.acquire(leases, cx, &request(id, 1), Some(id), at(id)));
        assert_eq!(waits.map(|w| matches!(w, Ok(Acquired::Waiting(_)))).collect::<Vec<_>>(), [false, true, true, true]);
        queues.cancel_lease(cx.table(), cx.table().key_id(check(1).limit, "k").of_slots(), LeaseId(2));
        leases.change(cx, LeaseId(1), Change::Release, at(5)).unwrap();
        assert_eq!([5, 10_004, 10_005].map(|ms| granted(&mut queues, leases, cx, ms)), [vec![3], vec![], vec![4]]);
    });
}

#[test]
fn a_waiting_request_is_granted_when_its_token_is_due_unless_it_was_cancelled() {
    with_limit("10/s", |leases, cx| {
        let mut queues = Queues::default();
        crowd(&mut queues, cx, 10, 2);
        queues.cancel(cx.table(), 1);
        assert_eq!([0, 99, 100].map(|ms| granted(&mut queues, leases, cx, ms)), [vec![], vec![], vec![2]]);
        assert_eq!(queues.next_due(), None);
    });
}

#[test]
fn a_late_timer_wastes_no_refill_up_to_the_slack() {
    // the bucket holds one token, and each timer is 2 ms late
    for (slack, expected) in [(0, 83), (1, 91), (10, 100)] {
        with_limit("1/10ms", |leases, cx| {
            let (mut queues, mut ms, mut sum) = (Queues::default(), 0, 0);
            queues.set_timer_slack(Nanos::from_millis(slack));
            crowd(&mut queues, cx, 1, 200);
            while ms <= 1002 {
                sum += granted(&mut queues, leases, cx, ms).len();
                ms = queues.next_due().unwrap().since_start().as_millis_ceil() + 2;
            }
            assert_eq!(sum, expected, "{slack} ms");
        });
    }
}
