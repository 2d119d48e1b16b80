//! Tests the reports and the join of a node that has no peers.

use std::sync::Arc;

use super::*;
use crate::cluster::stored::Numbers;
use crate::cluster::summary::ClusterSummary;
use crate::cluster::view::ReplicaId;
use crate::gossip::peers::tests::{PACE, alone, at};
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::{Algorithm, Limits, Origin, Rule, RuleSpec};
use crate::table::Table;

fn table() -> Table {
    Table::new(Limits::default(), [1; 16], 100, 1, true)
}

/// Counts a grant of one token under a key of a limit with that rate.
fn grant(table: &Table, key: KeyId, rate: &str) {
    let spec = RuleSpec::new(Algorithm::FixedWindow, rate.parse().expect("a rate"));
    let rule = Arc::new(Rule::new("api", Origin::Inline, spec).expect("a rule"));
    let mut shard = table.lock(key);
    let levels = shard.entry_for(key, &rule, at(0)).levels(at(0));
    let index = shard.index_of(key).expect("an entry");
    shard.grant(index, 1, Amount::TOKEN, levels, ClusterSummary::default(), at(0));
}

#[test]
fn grants_under_a_slow_limit_are_reported_sooner_than_those_under_a_fast_one() {
    let (mut peers, table) = (alone(), table());
    let mut replication = Replication::new(&peers.membership().run_id(), false);
    grant(&table, KeyId(1), "100/d");
    grant(&table, KeyId(2), "100/10s");
    let mut reported_at = |ms| {
        replication.report_due(&mut peers, &table, false, at(ms));
        [1, 2].map(|key| table.lock(KeyId(key)).entry(KeyId(key)).expect("an entry").counter().cells().count())
    };
    assert_eq!([10, 50, 490, 500].map(&mut reported_at), [[0, 0], [1, 0], [1, 0], [1, 1]]);
    for key in [KeyId(1), KeyId(2)] {
        let shard = table.lock(key);
        let (entry, doubt) = (shard.entry(key).expect("an entry"), Doubt::of(&peers, at(500)));
        let unsent = replication.unsent_counts(&peers, entry, doubt, &mut Numbers::default(), at(500));
        assert_eq!(unsent.len(), 1, "no other node has the counts");
    }
}

#[test]
fn a_node_begins_a_cluster_once_it_expects_no_peer_and_has_the_time() {
    let (mut peers, table) = (Peers::new(&ReplicaId { node: "a".into(), incarnation: 1 }, PACE), table());
    let mut replication = Replication::new(&peers.membership().run_id(), true);
    replication.restore_lineage(Lineage { cluster: 7, ancestors: Vec::new() });
    replication.note_saved(&mut peers, 99);
    assert!(replication.join(&mut peers, &table, true, at(1)).is_none());
    peers.membership_mut().set_discovering(false);
    assert!(replication.join(&mut peers, &table, false, at(1)).is_none() && !replication.has_table());
    let id = replication.join(&mut peers, &table, true, at(1)).expect("a table");
    assert_eq!(*replication.lineage(), Lineage { cluster: id.cluster, ancestors: vec![(7, 99).into()] });
}
