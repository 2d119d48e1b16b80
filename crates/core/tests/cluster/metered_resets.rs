//! Resets of metered keys while the nodes disagree on the running period, and across restarts.

use spillgate_core::decision::LimitRef;
use spillgate_core::metering::Age;

use crate::metering::{billed, monthly, rows};
use crate::network::{Cluster, MS, SECOND, limits};

fn reset(cluster: &mut Cluster, i: usize) {
    cluster.call(i, |node, now, _| node.reset(LimitRef::Named("api"), "k", now)).unwrap();
}

/// Three nodes have each granted 100 tokens. The month ends at that second.
fn used(second: u64) -> Cluster {
    let mut cluster = Cluster::formed(3, limits(monthly(second)));
    for i in 0..3 {
        assert!(cluster.check(i, "k", 100).allowed);
    }
    cluster.run(100 * MS);
    cluster
}

#[test]
fn a_reset_during_a_change_of_the_billing_day_clears_the_same_usage_at_all_nodes() {
    for resetting in 0..2 {
        let cluster = &mut used(10);
        cluster.call(0, |node, now, _| node.set_limits(limits(monthly(15)), now));
        reset(cluster, resetting);
        assert!(cluster.check(resetting, "k", 7).allowed);
        cluster.run(100 * MS);
        for i in 1..3 {
            cluster.call(i, |node, now, _| node.set_limits(limits(monthly(15)), now));
        }
        cluster.run(SECOND);
        assert_eq!(rows(cluster, "k"), [(Age::Current, 7, false)]);
        assert_eq!(cluster.exhaust(&[0, 1, 2], "k"), 993);
    }
}

#[test]
fn a_node_that_was_cut_off_follows_the_resets_of_two_periods() {
    let cluster = &mut used(23);
    cluster.isolate(2);
    for tokens in [3, 4] {
        reset(cluster, 0);
        assert!(cluster.check(0, "k", tokens).allowed);
        cluster.run(1800 * MS);
    }
    cluster.heal();
    cluster.run(3 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Current, 4, false), (Age::Previous, 3, true)]);
}

#[test]
fn a_disk_from_before_many_resets_brings_no_usage_back() {
    let cluster = &mut used(10);
    let outdated = cluster.stop(2);
    for round in 0..200 {
        reset(cluster, round % 2);
        cluster.run(50 * MS);
        assert!(cluster.check(0, "k", 9).allowed);
    }
    let disks = [cluster.stop(0), cluster.stop(1), outdated];
    for (i, disk) in disks.iter().enumerate().rev() {
        cluster.start_from(i, disk);
        cluster.run(3 * SECOND);
    }
    assert_eq!(billed(cluster, "k"), 9);
    assert_eq!(cluster.exhaust(&[0, 1, 2], "k"), 991);
}

/// Gives the month another end at all nodes, and then the old one again.
fn leave_and_return(cluster: &mut Cluster) {
    for second in [15, 10] {
        for i in 0..3 {
            cluster.call(i, |node, now, _| node.set_limits(limits(monthly(second)), now));
        }
        cluster.run(100 * MS);
    }
}

#[test]
fn the_last_reset_wins_over_those_that_its_node_has_missed() {
    for missed in 1..4 {
        for has_returned in [false, true] {
            let cluster = &mut used(10);
            if has_returned {
                leave_and_return(cluster);
            }
            cluster.isolate(2);
            for _ in 0..missed {
                reset(cluster, 0);
                assert!(cluster.check(0, "k", 50).allowed);
                cluster.run(50 * MS);
            }
            reset(cluster, 2);
            assert!(cluster.check(2, "k", 7).allowed);
            cluster.heal();
            cluster.run(3 * SECOND);
            assert_eq!(billed(cluster, "k"), 7, "missed {missed}, returned {has_returned}");
            assert_eq!(cluster.exhaust(&[0, 1, 2], "k"), 993);
        }
    }
}
