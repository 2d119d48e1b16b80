//! Tests that a wrong wall clock costs no count.

use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Accuracy, Algorithm};

use crate::network::{Cluster, MS, SECOND, limit, limits};

const DAY: i64 = 86_400_000_000_000;
/// Jumps out of a day, which a test begins at 22:13.
const JUMPS: [i64; 4] = [DAY / 12, 40 * DAY, -DAY, -40 * DAY];
const WINDOWS: [Algorithm; 4] =
    [Algorithm::FixedWindow, Algorithm::CalendarWindow, Algorithm::SlidingWindow, Algorithm::ExpiringCounter];

/// A cluster in which the key `k` has used 900 of its 1000 tokens a day.
fn used(algorithm: Algorithm, nodes: usize) -> Cluster {
    let mut cluster = Cluster::formed(nodes, limits(limit(algorithm, "1000/d", Accuracy::Strict)));
    assert!(cluster.request(0, "k", 900, SECOND).allowed);
    cluster.run(SECOND);
    cluster
}

fn set_clocks(cluster: &mut Cluster, ahead: i64) {
    cluster.machines.iter_mut().for_each(|machine| machine.ahead = ahead);
    cluster.run(3 * SECOND);
}

fn each_case(test: impl Fn(Algorithm, i64)) {
    WINDOWS.into_iter().for_each(|algorithm| JUMPS.into_iter().for_each(|jump| test(algorithm, jump)));
}

#[test]
fn a_clock_jump_at_one_node_changes_no_count_even_in_a_rolling_restart() {
    each_case(|algorithm, jump| {
        for nodes in [2, 3, 4] {
            let mut cluster = used(algorithm, nodes);
            cluster.machines[1].ahead = jump;
            cluster.run(SECOND);
            assert_eq!(cluster.agreed(), 100, "{algorithm:?}, {jump}, {nodes} nodes");
            let offset = cluster.node(0).peers(cluster.present(0).at)[0].clock_offset.unwrap();
            assert!((offset - jump as f64 / 1e9).abs() < 0.01, "the wrong clock still shows: {offset}");
            for i in 0..nodes {
                cluster.restart(i);
                cluster.settle();
            }
            assert_eq!(cluster.exhaust(&[1, 0], "k"), 100, "{algorithm:?}, {jump}, {nodes} nodes");
        }
    });
}

#[test]
fn a_node_that_is_cut_off_keeps_the_time_when_its_clock_jumps() {
    let mut cluster = used(Algorithm::FixedWindow, 3);
    cluster.isolate(2);
    cluster.machines[2].ahead = DAY;
    cluster.run(20 * SECOND);
    assert_eq!(cluster.remaining(2, "k"), 100);
}

#[test]
fn a_wrong_clock_costs_nothing_when_all_nodes_restart() {
    each_case(|algorithm, jump| {
        for wrong in 0..3 {
            let mut cluster = used(algorithm, 3);
            let saved: Vec<_> = (0..3).map(|i| cluster.saved(i)).collect();
            (0..3).for_each(|i| cluster.crash(i));
            cluster.machines[wrong].ahead = jump;
            cluster.start_all(&saved);
            assert_eq!(cluster.exhaust(&[wrong], "k"), 100, "{algorithm:?}, {jump}, node {wrong}");
        }
    });
}

#[test]
fn corrected_clocks_restore_the_count_of_the_period_and_add_the_usage_since_the_jump() {
    each_case(|algorithm, jump| {
        for nodes in [1, 3] {
            let mut cluster = used(algorithm, nodes);
            set_clocks(&mut cluster, jump);
            assert!(cluster.request(0, "k", 30, SECOND).allowed, "{algorithm:?}, {jump}, {nodes} nodes");
            cluster.run(100 * SECOND);
            set_clocks(&mut cluster, 0);
            assert_eq!((cluster.agreed(), cluster.exhaust(&[0], "k")), (70, 70), "{algorithm:?}, {jump}, {nodes}");
            set_clocks(&mut cluster, 2 * DAY);
            assert_eq!(cluster.exhaust(&[0], "k"), 1000, "{algorithm:?}, {jump}, {nodes} nodes");
        }
    });
}

#[test]
fn a_key_that_was_only_used_under_the_wrong_time_begins_its_next_period_on_time() {
    let mut cluster = used(Algorithm::CalendarWindow, 1);
    set_clocks(&mut cluster, DAY / 12);
    assert!(cluster.check(0, "new", 400).allowed);
    set_clocks(&mut cluster, 0);
    assert_eq!(cluster.remaining(0, "new"), 600);
    set_clocks(&mut cluster, DAY / 12);
    assert_eq!([cluster.remaining(0, "new"), cluster.remaining(0, "k")], [1000, 1000]);
}

#[test]
fn a_reset_under_a_wrong_clock_survives_the_correction_of_the_clock() {
    let mut cluster = used(Algorithm::CalendarWindow, 1);
    set_clocks(&mut cluster, DAY);
    cluster.call(0, |node, now, _| node.reset(LimitRef::Named("api"), "k", now)).unwrap();
    set_clocks(&mut cluster, 0);
    assert_eq!(cluster.remaining(0, "k"), 1000);
}

#[test]
fn a_single_node_that_starts_with_a_wrong_clock_has_its_counts_when_the_clock_is_set() {
    each_case(|algorithm, jump| {
        let mut cluster = used(algorithm, 1);
        let saved = cluster.saved(0);
        cluster.crash(0);
        cluster.machines[0].ahead = jump;
        cluster.start_from(0, &saved);
        cluster.run(500 * MS);
        set_clocks(&mut cluster, 0);
        assert_eq!(cluster.remaining(0, "k"), 100, "{algorithm:?}, {jump}");
    });
}
