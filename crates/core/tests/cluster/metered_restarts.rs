//! Metered usage after all nodes have stopped.

use spillgate_core::decision::LimitRef;
use spillgate_core::lease::Change;
use spillgate_core::limit::{CAPACITY_MAX, Limit, Limits, RuleSpec};
use spillgate_core::metering::{Age, Import, USAGE_MAX};

use crate::holders::wanted;
use crate::metering::{billed, monthly, rows};
use crate::network::{Cluster, EPOCH, MS, SECOND, Snapshot, limits};

fn stop(cluster: &mut Cluster, i: usize) -> Snapshot {
    cluster.run(500 * MS);
    let saved = cluster.saved(i);
    cluster.leave(i);
    saved
}

/// Gives the limit a month that begins at that second.
fn change_billing_day(cluster: &mut Cluster, second: u64) {
    change_limit(cluster, monthly(second));
}

fn change_limit(cluster: &mut Cluster, spec: RuleSpec) {
    let limit = Limit::new("api", spec, &[]).unwrap().with_changed_at(EPOCH + cluster.now);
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
fn a_node_that_missed_a_new_billing_day_adds_no_duplicate_period() {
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
fn a_lease_is_billed_to_the_current_period_after_the_billing_day_is_changed_back() {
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
        node.metering().await_members();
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

#[test]
fn a_node_that_brings_the_estimate_of_a_lease_from_its_disk_also_brings_the_lease() {
    let cluster = &mut Cluster::formed(3, limits(monthly(10)));
    cluster.isolate(0);
    let lease = cluster.lease(0, wanted("api", "k", 100, 0)).unwrap();
    let saved = Snapshot { parts: Vec::new(), ..cluster.saved(0) };
    cluster.crash(0);
    cluster.run(cluster.forget_after + SECOND);
    cluster.heal();
    cluster.start_from(0, &saved);
    cluster.run(SECOND);
    assert_eq!(billed(cluster, "k"), 100);
    cluster.change(1, lease, Change::Settle(30)).unwrap();
    cluster.run(SECOND);
    assert_eq!(billed(cluster, "k"), 30);
}

/// Stops all nodes, and starts them with clocks that are that many `days` ahead. As in the daemon, each node writes its
/// snapshot a moment after its log of usage.
fn restart_all(cluster: &mut Cluster, days: i64) {
    cluster.run(500 * MS);
    let logs: Vec<_> = cluster.up().into_iter().map(|i| cluster.saved(i).usage).collect();
    cluster.run(MS);
    let saved: Vec<_> = logs.into_iter().enumerate().map(|(i, usage)| Snapshot { usage, ..cluster.saved(i) }).collect();
    cluster.up().into_iter().for_each(|i| cluster.crash(i));
    cluster.machines.iter_mut().for_each(|machine| machine.ahead = days * 86_400 * SECOND.cast_signed());
    cluster.start_all(&saved);
    cluster.run(2 * SECOND);
}

#[test]
fn restoring_both_snapshot_and_log_under_a_wrong_clock_keeps_the_usage() {
    for (days, nodes) in [-70, -10, 35, 70].into_iter().flat_map(|days| [(days, 1), (days, 3)]) {
        let cluster = &mut Cluster::formed(nodes, limits(monthly(10)));
        assert!(cluster.check(0, "k", 100).allowed);
        change_limit(cluster, RuleSpec { history: Some(12), ..monthly(11) });
        assert!(cluster.check(0, "k", 20).allowed);
        restart_all(cluster, days);
        cluster.call(0, |node, now, _| node.charge(LimitRef::Named("api"), "k", 7, now)).unwrap();
        restart_all(cluster, 0);
        let mut used = Vec::from_iter(rows(cluster, "k").into_iter().map(|(_, used, _)| used));
        used.sort_unstable();
        // a clock that is only a little behind is waited for
        assert_eq!(used, if days == -10 { vec![127] } else { vec![7, 120] }, "{days} days, {nodes} nodes");
    }
}

/// Each node charges and refunds up to its crash. Some are cut off before that, and some start long after the others.
#[test]
fn random_stops_and_starts_of_all_nodes_neither_lose_a_charge_nor_undo_a_refund() {
    spillgate_seeds::run(0..60, |seed| {
        let cluster = &mut Cluster::formed(3, limits(monthly(40)));
        (cluster.random.0, cluster.delay) = (seed, [(MS / 10, 0), (4 * MS, 8 * MS)][seed as usize % 2]);
        let mut expected = 0;

        for round in 0..3 {
            let mut saved = vec![Snapshot::default(); 3];
            if cluster.random.below(3) == 0 {
                let i = cluster.random.below(3) as usize;
                cluster.isolate(i);
            }

            while let up @ [_, ..] = &cluster.up()[..] {
                let (i, cost) = (up[cluster.random.below(up.len() as u64) as usize], cluster.random.below(50));
                cluster.call(i, |node, now, _| node.charge(LimitRef::Named("api"), "k", cost, now)).unwrap();
                let pause = [0, 5 * MS, 700 * MS, 6 * SECOND][cluster.random.below(4) as usize];
                cluster.run(pause);
                let back = cluster.random.below(100);
                let refunded = cluster.call(i, |node, now, _| {
                    let most = node.metering().running("api", "k", None, now).unwrap().used.min(cost);
                    node.refund(LimitRef::Named("api"), "k", back.min(most), now).unwrap().refunded
                });
                expected += cost - refunded;
                if cluster.random.below(2) == 0 && cluster.node(i).origin().is_some() {
                    saved[i] = cluster.saved(i);
                    cluster.crash(i);
                }
            }

            cluster.heal();
            let first = cluster.random.below(3) as usize;
            for i in (first..first + 3).map(|i| i % 3) {
                cluster.start_from(i, &saved[i]);
                let pause = [0, 3 * SECOND][cluster.random.below(2) as usize];
                cluster.run(pause);
            }

            cluster.run(3 * SECOND);
            assert_eq!(billed(cluster, "k"), expected, "in round {round}");
        }
    });
}

#[test]
fn usage_up_to_the_maximum_is_exact_in_copies_on_disks_and_in_ended_periods() {
    let cluster = &mut Cluster::formed(2, limits(monthly(30)));
    let import = [Import { key: "k", plan: None, used: USAGE_MAX - CAPACITY_MAX }];
    cluster.call(0, |node, now, _| node.metering().import("api", &import, now, &mut 0)).unwrap();
    cluster.call(1, |node, now, _| node.charge(LimitRef::Named("api"), "k", CAPACITY_MAX, now)).unwrap();
    cluster.call(1, |node, now, _| node.refund(LimitRef::Named("api"), "k", 3, now)).unwrap();
    for (age, is_final) in [(Age::Current, false), (Age::Previous, true)] {
        cluster.leave(0);
        cluster.start(0);
        let saved = [stop(cluster, 0), stop(cluster, 1)];
        cluster.start_all(&saved);
        cluster.run(2 * SECOND);
        assert_eq!(rows(cluster, "k"), [(age, USAGE_MAX - 3, is_final)]);
        assert_eq!(cluster.check(0, "k", 1).allowed, is_final);
        cluster.run(10 * SECOND);
    }
}
