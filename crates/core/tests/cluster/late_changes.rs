//! The plan and the rate of an ended row, when changes reach a node late.

use spillgate_core::internals::records::{Kind, Record, Subject};
use spillgate_core::limit::{KeySettings, Limit, Limits};

use crate::metering::monthly;
use crate::network::{Cluster, EPOCH, SECOND, Snapshot, limits};

fn settings_with(cluster: &Cluster, rate: Option<&str>) -> Record {
    let settings = KeySettings { rate: rate.map(str::to_owned), ..KeySettings::default() };
    let subject = Subject { kind: Kind::Settings, limit: "api", key: "k" };
    let ends = rate.is_none().then_some(0);
    cluster.node(0).records().make(subject, settings.encode(), ends, cluster.present(0))
}

fn set_rate(cluster: &mut Cluster, rate: Option<&str>) {
    cluster.publish(vec![settings_with(cluster, rate)]);
}

/// Two of three nodes run. A period has ended in which the key had a capacity of 5000.
fn with_ended_row() -> Cluster {
    let mut cluster = Cluster::new(3, limits(monthly(23)));
    cluster.start_all(&vec![Snapshot::default(); 2]);
    set_rate(&mut cluster, Some("5000/month"));
    assert!(cluster.check(0, "k", 100).allowed);
    cluster.run(4 * SECOND);
    cluster
}

/// Tells a node of a change of the limit from the ended period. Returns the row's capacity at each node.
fn capacities_after_old_change(cluster: &mut Cluster, node: usize) -> Vec<Option<u64>> {
    let limit = Limit::new("api", monthly(23), &[]).unwrap().with_changed_at(EPOCH);
    cluster.call(node, |node, now, _| node.set_limits(Limits::new([limit]).unwrap(), now));
    cluster.run(2 * SECOND);

    let capacity = |i| cluster.node(i).metering().rows("api", "k", cluster.present(i))[0].capacity;
    cluster.up().into_iter().map(capacity).collect()
}

#[test]
fn a_late_change_of_the_limit_does_not_backdate_newer_settings() {
    for rate in [None, Some("7/month")] {
        let cluster = &mut with_ended_row();
        set_rate(cluster, rate);
        assert_eq!(capacities_after_old_change(cluster, 1), [Some(5000); 2]);
    }
}

#[test]
fn old_records_change_no_row_that_a_new_node_has_copied() {
    let mut larger = monthly(23);
    larger.rate = "5000/month".parse().unwrap();
    let cluster = &mut Cluster::new(3, limits(larger));
    cluster.start_all(&vec![Snapshot::default(); 2]);
    assert!(cluster.check(0, "k", 100).allowed);
    cluster.run(4 * SECOND);

    cluster.start(2);
    cluster.settle();
    assert_eq!(capacities_after_old_change(cluster, 2), [Some(5000); 3]);
}

#[test]
fn late_settings_correct_a_row_although_the_limit_has_changed_since() {
    let cluster = &mut Cluster::formed(2, limits(monthly(23)));
    assert!(cluster.check(0, "k", 100).allowed);
    let late = settings_with(cluster, Some("5000/month"));
    cluster.run(4 * SECOND);

    let limit = Limit::new("api", monthly(23), &[]).unwrap().with_changed_at(EPOCH + cluster.now);
    let changed = Limits::new([limit]).unwrap();
    (0..2).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(changed.clone(), now)));
    cluster.publish(vec![late]);
    assert_eq!(cluster.node(0).metering().rows("api", "k", cluster.present(0))[0].capacity, Some(5000));
}
