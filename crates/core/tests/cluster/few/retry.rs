//! Tests of clients that retry after `retry_after`.

use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::time::Nanos;

use super::limits;
use crate::network::Stepwise;

/// There is only one client. It sends each request to the same node, or each to the next one.
#[test]
fn a_retry_after_the_returned_time_is_granted() {
    let spec = RuleSpec { burst: Some(200), ..RuleSpec::new(Algorithm::TokenBucket, "100/s".parse().unwrap()) };
    let limits = Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap();
    for nodes in [3, 7] {
        for (step, cost) in [(0, 1), (1, 1), (0, 60), (1, 60), (0, 7), (1, 7)] {
            let mut cluster = Stepwise::formed(nodes, &limits);
            cluster.timeout = Nanos::ZERO;
            let (mut node, mut denied, mut waits, mut again, mut granted) = (0, false, 0, 0, 0);
            let (begin, end) = (cluster.now(), cluster.now().plus(Nanos::from_secs(10)));
            while cluster.now() < end {
                // the client's own processing time
                cluster.pass(Nanos(300_000));
                let decision = cluster.take(node % nodes, cost);
                waits += u32::from(denied);
                again += u32::from(denied && !decision.allowed);
                denied = !decision.allowed;
                granted += if denied { 0 } else { cost };
                node += step;
                cluster.pass(decision.retry_after);
            }
            let case = format!("{nodes} nodes, cost {cost}, next node + {step}");
            assert!(again * 50 <= waits, "{case}: refused again after {again} of {waits} waits");
            let most = 200 + cluster.now().since(begin).0 / 10_000_000;
            assert!(granted + cost + 10 >= most, "{case}: {granted} of {most} tokens granted");
        }
    }
}

/// The peer has crashed, and the node does not know yet.
#[test]
fn retries_are_rare_while_a_peer_is_silent() {
    let mut cluster = Stepwise::formed(2, &limits(Algorithm::FixedWindow, 1000));
    cluster.timeout = Nanos::ZERO;
    cluster.kill(1);
    let (mut waited, mut retries) = (Nanos::ZERO, 0);
    while waited < Nanos::from_millis(500) {
        let decision = cluster.take(0, 900);
        assert!(!decision.allowed);
        cluster.pass(decision.retry_after.min(Nanos::SECOND));
        (waited, retries) = (waited.plus(decision.retry_after), retries + 1);
    }
    assert!(retries < 30, "{retries} retries within {waited}");
}

#[test]
fn a_request_that_is_granted_after_a_wait_does_not_count_as_denied() {
    let mut cluster = Stepwise::formed(3, &limits(Algorithm::TokenBucket, 30));
    assert!(cluster.take(0, 20).allowed);
    let key = (LimitRef::Named("api"), "k");
    let explained = cluster.call(0, |node, now, _| node.explain(key.0, key.1, now)).unwrap().unwrap();
    assert_eq!(explained.denied, None);
}
