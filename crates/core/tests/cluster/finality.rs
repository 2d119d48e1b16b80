//! When rows are final after all nodes have stopped, and when a node knows that it has all of them.

use spillgate_core::decision::LimitRef;
use spillgate_core::lease::Change;
use spillgate_core::metering::Age;

use crate::holders::wanted;
use crate::metering::{monthly, rows};
use crate::network::{Cluster, MS, SECOND, Snapshot, limits};

/// Three nodes whose month ends in two seconds, and that wait a minute for each other.
fn with_usage() -> Cluster {
    let mut cluster = Cluster::new(3, limits(monthly(23)));
    cluster.forget_after = 60 * SECOND;
    cluster.start_all(&vec![Snapshot::default(); 3]);
    cluster.call(2, |node, now, _| node.charge(LimitRef::Named("api"), "k", 5, now)).unwrap();
    cluster.run(100 * MS);
    cluster
}

/// Ends all nodes, and starts the first two, although the seed of the third does not respond.
fn start_without_third(cluster: &mut Cluster, saved: &[Snapshot]) {
    cluster.up().into_iter().for_each(|i| cluster.crash(i));
    cluster.run(3 * SECOND);
    for i in [0, 1] {
        cluster.boot(i, &saved[i]);
        cluster.node(i).metering().await_members();
    }
    cluster.introduce(0, 1);
    (0..2).for_each(|i| cluster.call(i, |node, now, output| node.set_discovering(false, now, output)));
    cluster.run(3 * SECOND);
}

#[test]
fn a_final_row_stays_final_although_a_member_is_missing_after_all_have_stopped() {
    let cluster = &mut with_usage();
    let mut logs = [0, 1].map(|i| cluster.saved(i));
    for _ in 0..20 {
        cluster.run(250 * MS);
        for (i, log) in logs.iter_mut().enumerate() {
            cluster.node(i).metering().take_changes(cluster.present(i), |part| log.usage.push(part));
        }
    }
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 5, true)]);

    start_without_third(cluster, &logs);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 5, true)]);
    assert!(!cluster.node(0).metering().awaits_counts("api", u64::MAX, cluster.present(0)));

    start_without_third(cluster, &[0, 1].map(|i| cluster.saved(i)));
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 5, true)]);
}

#[test]
fn a_row_becomes_final_as_soon_as_the_late_seed_is_a_member() {
    let cluster = &mut with_usage();
    let saved = [0, 1, 2].map(|i| cluster.saved(i));
    start_without_third(cluster, &saved);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 5, false)]);

    cluster.start_from(2, &saved[2]);
    cluster.run(3 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 5, false)], "a further seed may be missing");

    (0..2).for_each(|i| cluster.node(i).metering().note_all_seeds(cluster.present(i)));
    cluster.run(2 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 5, true)]);
}

#[test]
fn a_row_with_a_held_lease_is_not_saved_as_final() {
    let cluster = &mut with_usage();
    let lease = cluster.lease(2, wanted("api", "k", 300, SECOND)).unwrap();
    cluster.run(5 * SECOND);
    let saved = [0, 1].map(|i| cluster.saved(i));
    cluster.change(2, lease, Change::Settle(100)).unwrap();

    // by then, the lease on the two disks has expired
    cluster.machines.iter_mut().for_each(|machine| machine.ahead = 86_400 * SECOND.cast_signed());
    start_without_third(cluster, &saved);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 305, false)]);
}

#[test]
fn a_node_without_rows_awaits_those_of_a_silent_member() {
    let cluster = &mut Cluster::formed(3, limits(monthly(23)));
    let awaits = |cluster: &Cluster| cluster.node(0).metering().awaits_counts("api", u64::MAX, cluster.present(0));
    awaits(cluster);
    cluster.run(100 * MS);
    assert!(!awaits(cluster));

    cluster.isolate(2);
    assert!(cluster.check(2, "k", 5).allowed);
    for _ in 0..2 {
        cluster.run(2 * SECOND);
        assert!(awaits(cluster));
    }
    cluster.heal();
    cluster.run(2 * SECOND);
    assert_eq!((awaits(cluster), rows(cluster, "k")), (false, vec![(Age::Previous, 5, true)]));
}
