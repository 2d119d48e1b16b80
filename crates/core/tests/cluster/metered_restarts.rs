//! Metered usage after all nodes have stopped.

use spillgate_core::decision::LimitRef;
use spillgate_core::lease::Change;
use spillgate_core::limit::{Limit, Limits};
use spillgate_core::metering::Age;

use crate::holders::wanted;
use crate::metering::{monthly, rows};
use crate::network::{Cluster, EPOCH, MS, SECOND, Snapshot, limits};

fn stop(cluster: &mut Cluster, i: usize) -> Snapshot {
    cluster.run(500 * MS);
    let saved = cluster.saved(i);
    cluster.leave(i);
    saved
}

/// Gives the limit a month that begins at that second.
fn change_billing_day(cluster: &mut Cluster, second: u64) {
    let limit = Limit::new("api", monthly(second), &[]).unwrap().with_changed_at(EPOCH + cluster.now);
    let changed = Limits::new([limit]).unwrap();
    cluster.up().into_iter().for_each(|i| cluster.call(i, |node, now, _| node.set_limits(changed.clone(), now)));
    cluster.limits = changed;
}

#[test]
fn a_node_that_stopped_before_a_settlement_does_not_undo_it() {
    let cluster = &mut Cluster::formed(3, limits(monthly(23)));
    let lease = cluster.lease(1, wanted("api", "k", 300, SECOND)).unwrap();
    let first = stop(cluster, 0);
    cluster.run(3 * SECOND);
    cluster.change(1, lease, Change::Settle(120)).unwrap();
    let saved = [first, stop(cluster, 1), stop(cluster, 2)];
    cluster.start_all(&saved);
    cluster.run(2 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 120, true)]);
}

#[test]
fn a_node_that_has_missed_a_new_billing_day_brings_no_second_period() {
    let cluster = &mut Cluster::formed(2, limits(monthly(23)));
    assert!(cluster.check(0, "k", 300).allowed);
    cluster.run(100 * MS);
    let first = cluster.saved(0);
    cluster.leave(0);
    change_billing_day(cluster, 10);
    let saved = [first, stop(cluster, 1)];
    cluster.run(3 * SECOND);
    cluster.start_all(&saved);
    cluster.run(2 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Current, 300, false)]);
}

#[test]
fn a_period_to_which_a_key_returns_counts_its_own_leases_and_resets() {
    let cluster = &mut Cluster::formed(1, limits(monthly(10)));
    assert!(cluster.check(0, "k", 100).allowed);
    change_billing_day(cluster, 23);
    cluster.run(3 * SECOND);
    change_billing_day(cluster, 10);
    let lease = cluster.lease(0, wanted("api", "k", 400, 0)).unwrap();
    cluster.change(0, lease, Change::Settle(350)).unwrap();
    assert_eq!(rows(cluster, "k")[0], (Age::Current, 350, false));
    assert_eq!(rows(cluster, "k")[1].1, 100);
}

#[test]
fn a_node_whose_seeds_do_not_respond_waits_before_a_period_is_final() {
    let cluster = &mut Cluster::formed(2, limits(monthly(23)));
    assert!(cluster.check(0, "k", 90).allowed);
    let first = stop(cluster, 0);
    assert!(cluster.check(1, "k", 300).allowed);
    let second = stop(cluster, 1);
    cluster.run(3 * SECOND);
    cluster.boot(0, &first);
    cluster.call(0, |node, now, output| {
        node.metering().await_members(now);
        node.set_discovering(false, now, output);
    });
    cluster.run(SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 90, false)]);
    cluster.start_from(1, &second);
    cluster.run(cluster.forget_after);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 390, true)]);
}

#[test]
fn usage_that_was_refunded_stays_refunded_although_an_older_snapshot_has_it() {
    let cluster = &mut Cluster::formed(1, limits(monthly(10)));
    assert!(cluster.check(0, "k", 500).allowed);
    let mut saved = cluster.saved(0);
    cluster.call(0, |node, now, _| node.refund(LimitRef::Named("api"), "k", 500, now)).unwrap();
    cluster.run(70 * SECOND);
    assert!(cluster.node(0).table().is_empty());
    cluster.node(0).metering().take_changes(cluster.present(0), |part| saved.usage.push(part));
    cluster.crash(0);
    cluster.start_from(0, &saved);
    cluster.run(SECOND);
    assert_eq!(rows(cluster, "k"), []);
}
