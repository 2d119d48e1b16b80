//! Clusters whose tables have no room for all keys.

use std::ops::Range;

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::limit::{Accuracy, Algorithm};

use crate::network::{Cluster, MS, Snapshot, limit, limits};

/// Sends one request for each of these new keys at once, and returns the decisions. Each needs more than a node's share.
fn first_requests(cluster: &mut Cluster, keys: Range<usize>) -> Vec<Decision> {
    let mut decisions = Vec::new();
    let mut tickets = Vec::new();
    for n in keys {
        let check = Check { limit: LimitRef::Named("api"), key: &format!("user{n}"), cost: 2, priority: "normal" };
        let first = cluster.ask(n % 3, &check);
        match cluster.wait(n % 3, &[check], &[first], 0) {
            Some(ticket) => tickets.push(ticket),
            None => decisions.push(first),
        }
    }

    decisions.extend(tickets.into_iter().flat_map(|ticket| cluster.answer(ticket)));
    decisions
}

#[test]
fn a_full_table_denies_no_first_request() {
    for callers in [1, 24] {
        let mut cluster = Cluster::new(3, limits(limit(Algorithm::TokenBucket, "5/h", Accuracy::Strict)));
        cluster.max_keys = 1000;
        cluster.start_all(&vec![Snapshot::default(); 3]);

        let decisions = (0..6000).step_by(callers).flat_map(|n| first_requests(&mut cluster, n..n + callers));
        let reasons: Vec<_> = decisions.filter_map(|decision| decision.reason).collect();
        assert_eq!(reasons, [], "{callers} callers");
        assert!(cluster.node(0).table().evictions() > 4000);
    }
}

#[test]
fn a_piece_that_arrives_before_its_request_waits_is_not_evicted() {
    let mut cluster = Cluster::new(3, limits(limit(Algorithm::TokenBucket, "5/h", Accuracy::Strict)));
    cluster.max_keys = 100;
    cluster.start_all(&vec![Snapshot::default(); 3]);
    assert!(!cluster.check(0, "slow", 2).allowed);
    cluster.run(10 * MS);

    for n in (0..240).step_by(24) {
        first_requests(&mut cluster, n..n + 24);
    }
    assert!(cluster.node(0).table().evictions() > 0);
    assert!(cluster.check(0, "slow", 2).allowed);
}
