//! A node of a cluster grants by itself while its central store is down, and owes the store those tokens.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::internals::store::{StoreOp, When};
use spillgate_core::limit::{Accuracy, Algorithm};
use spillgate_core::node::{Attempt, Node};
use spillgate_core::time::{Nanos, Now};

use crate::network::{Cluster, MS, SECOND, limit, limits};

const CHECK: Check<'static> = Check { limit: LimitRef::Named("api"), key: "k", cost: 40, priority: "normal" };

/// Makes a query that gets no response. Returns the tokens that it has reported as owed.
fn query_in_vain(node: &Node, now: Now) -> i64 {
    let store = node.store().unwrap();
    let query = store.query(&CHECK, StoreOp::Check, now).unwrap().unwrap();
    store.note_unanswered(&query);
    query.owed
}

fn without_store() -> Cluster {
    let mut cluster = Cluster::formed(3, limits(limit(Algorithm::SlidingWindow, "1000/365d", Accuracy::Strict)));
    cluster.call(0, |node, now, _| node.attach_store(When::Always { join_timeout: Nanos::ZERO }, now));
    cluster
}

/// A sweep comes once a second, so one of the runs has a sweep between the failed query and the grant.
#[test]
fn a_grant_during_a_store_outage_is_reported_later_even_if_a_sweep_precedes_it() {
    for tenths in 0..12 {
        let cluster = &mut without_store();
        cluster.run(tenths * 100 * MS);
        cluster.call(0, |node, now, _| query_in_vain(node, now));
        cluster.run(100 * MS);
        assert!(cluster.call(0, |node, now, _| node.check(&CHECK, now, Attempt::First)).unwrap().allowed);
        cluster.run(SECOND);
        assert_eq!(cluster.call(0, |node, now, _| query_in_vain(node, now)), 40, "after {tenths} tenths");
    }
}

#[test]
fn a_key_that_gets_no_grant_after_a_failed_query_is_dropped() {
    let cluster = &mut without_store();
    cluster.call(0, |node, now, _| query_in_vain(node, now));
    let has_entry = |cluster: &mut Cluster| {
        cluster.call(0, |node, now, _| node.explain(CHECK.limit, CHECK.key, now)).unwrap().is_some()
    };
    assert!(has_entry(cluster));
    cluster.run(3 * SECOND);
    assert!(!has_entry(cluster));
}
