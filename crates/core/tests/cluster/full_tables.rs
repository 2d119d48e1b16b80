//! Clusters whose tables have no room for all keys.

use spillgate_core::limit::{Accuracy, Algorithm};

use crate::network::{Cluster, Snapshot, limit, limits};

#[test]
fn a_full_table_denies_no_first_request() {
    let mut cluster = Cluster::new(3, limits(limit(Algorithm::TokenBucket, "5/h", Accuracy::Strict)));
    cluster.max_keys = 1000;
    cluster.start_all(&vec![Snapshot::default(); 3]);

    // each request needs more than a node's share
    let decisions = (0..6000).map(|n| cluster.request(n % 3, &format!("user{n}"), 2, 0));
    let reasons: Vec<_> = decisions.filter_map(|decision| decision.reason).collect();
    assert_eq!(reasons, []);
    assert!(cluster.node(0).table().evictions() > 4000);
}
