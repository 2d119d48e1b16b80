//! A central store gives back fewer tokens than a node of a cluster knows to be used.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::internals::store::{REPORTED_WITHIN, StoreOp, StoreReply, StoreUsage, When};
use spillgate_core::time::Nanos;

use crate::metering::monthly;
use crate::network::{Cluster, SECOND, limits};

const API: LimitRef<'static> = LimitRef::Named("api");

/// The tokens that node 0 refunds of 500 although the store has none. `meanwhile` happens before it hears from its peers.
fn refunded(meanwhile: impl FnOnce(&mut Cluster)) -> u64 {
    let cluster = &mut Cluster::formed(3, limits(monthly(10)));
    cluster.call(1, |node, now, _| node.charge(API, "k", 500, now)).unwrap();
    cluster.run(SECOND);
    let result = cluster.call(0, |node, now, _| {
        node.attach_store(When::Always { join_timeout: Nanos::ZERO }, now);
        let (store, check) = (node.store().unwrap(), Check { limit: API, key: "k", cost: 500, priority: "normal" });
        let query = store.query(&check, StoreOp::Refund, now).unwrap().unwrap();
        let used = StoreUsage::Window { number: 0, current: 0 };
        let reply = StoreReply {
            is_predicted: false,
            lapse: None,
            granted: true,
            taken: 0,
            used,
            mark: 0,
            receipt: 0,
            receipt_life: Nanos::ZERO,
            wall: now.wall,
        };
        store.apply_change("k", &query, &reply, now).unwrap()
    });
    meanwhile(cluster);
    cluster.call(2, |node, now, _| node.charge(API, "k", 300, now)).unwrap();
    cluster.run(REPORTED_WITHIN.0);
    cluster.call(0, |node, now, _| node.store().unwrap().resolve_doubt(result, now).refunded)
}

#[test]
fn a_refund_covers_tokens_that_the_store_lost_unless_a_peer_has_refunded_or_reset_them() {
    assert_eq!(refunded(|_| {}), 500);
    for (cost, left) in [(500, 0), (200, 300)] {
        assert_eq!(refunded(|cluster| _ = cluster.call(1, |node, now, _| node.refund(API, "k", cost, now))), left);
    }
    let reset = |cluster: &mut Cluster| {
        cluster.call(2, |node, now, _| node.reset(API, "k", now)).unwrap();
    };
    assert_eq!(refunded(reset), 0);
}
