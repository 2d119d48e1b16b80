//! The expiring counter: nodes agree on when a key's window ends.

use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Accuracy, Algorithm};

use crate::central::Grants;
use crate::network::{Cluster, MS, SECOND, limit, limits};

fn three_nodes(rate: &str) -> Cluster {
    Cluster::formed(3, limits(limit(Algorithm::ExpiringCounter, rate, Accuracy::Strict)))
}

/// Each node must have this count, and a window that ends at that time. `None` means that none is running.
#[track_caller]
fn assert_all(cluster: &mut Cluster, used: u64, ends: Option<u64>) {
    for i in cluster.up() {
        let decision = cluster.check(i, "k", 0);
        let left = decision.reset_after.0;
        assert_eq!((decision.used, (left > 0).then_some(cluster.now + left)), (used, ends), "node {i}");
    }
}

fn run_to(cluster: &mut Cluster, at: u64) {
    cluster.run(at - cluster.now);
}

/// Holds back all messages to and from a node.
fn isolate(cluster: &mut Cluster, i: usize) {
    for other in (0..3).filter(|other| *other != i) {
        cluster.hold(i, other);
        cluster.hold(other, i);
    }
}

#[test]
fn a_window_begins_with_the_first_request_and_ends_one_period_later_at_all_nodes() {
    let mut cluster = three_nodes("30/2s");
    for (first, second) in [(0, 1), (2, 0), (1, 1)] {
        // lent shares are back by then
        cluster.run(1637 * MS);
        assert_all(&mut cluster, 0, None);
        let ends = cluster.now + 2 * SECOND;
        assert!(cluster.check(first, "k", 1).allowed);
        cluster.run(20 * MS);
        assert_all(&mut cluster, 1, Some(ends));
        assert!(cluster.request(second, "k", 29, 0).allowed);
        run_to(&mut cluster, ends - 1);
        assert_all(&mut cluster, 30, Some(ends));
        assert_eq!(cluster.check(first, "k", 1).retry_after.0 / MS, 0);
        cluster.run(1);
        assert_all(&mut cluster, 0, None);
    }
    cluster.run(4 * SECOND);
    assert!(cluster.up().into_iter().all(|i| cluster.node(i).table().is_empty()));
}

#[test]
fn overlapping_windows_of_two_nodes_merge_into_the_earlier_one() {
    let mut cluster = three_nodes("30/2s");
    isolate(&mut cluster, 0);
    let ends = cluster.now + 2 * SECOND;
    for (i, cost) in [(0, 3), (1, 4), (2, 5)] {
        assert!(cluster.check(i, "k", cost).allowed);
        cluster.run(300 * MS);
    }
    cluster.heal();
    cluster.run(600 * MS);
    assert_all(&mut cluster, 12, Some(ends));
    run_to(&mut cluster, ends);
    assert!(cluster.request(1, "k", 30, 0).allowed);
}

#[test]
fn late_counts_of_an_ended_window_take_nothing_from_the_next() {
    let mut cluster = three_nodes("30/s");
    cluster.check(0, "k", 1);
    cluster.run(100 * MS);
    isolate(&mut cluster, 0);
    assert!(cluster.check(0, "k", 9).allowed);
    cluster.run(SECOND);
    let ends = cluster.now + SECOND;
    cluster.check(1, "k", 2);
    cluster.heal();
    cluster.run(600 * MS);
    assert_all(&mut cluster, 2, Some(ends));
    assert!(cluster.request(2, "k", 28, 0).allowed);
}

/// Node 1 begins a window just before node 0 ends one of which it has not heard. If its end counted, node 0 would have
/// its tokens twice in a short time.
#[test]
fn a_merged_window_does_not_overlap_one_that_has_ended() {
    for has_begun_the_next in [false, true] {
        let mut cluster = three_nodes("30/2s");
        isolate(&mut cluster, 0);
        let began = cluster.now;
        assert!(cluster.check(0, "k", 10).allowed);
        cluster.run(1500 * MS);
        assert!(cluster.check(1, "k", 4).allowed);
        cluster.run(600 * MS);
        let cost = if has_begun_the_next { 10 } else { 0 };
        assert!(cluster.check(0, "k", cost).allowed);
        cluster.heal();
        cluster.run(700 * MS);
        assert_all(&mut cluster, 4 + cost, Some(began + 4 * SECOND));
    }
}

#[test]
fn a_refund_keeps_the_window_and_a_reset_ends_it() {
    let mut cluster = three_nodes("30/h");
    let ends = cluster.now + 3600 * SECOND;
    cluster.check(0, "k", 2);
    cluster.run(100 * MS);
    cluster.call(1, |node, now, _| node.refund(LimitRef::Named("api"), "k", 2, now)).unwrap();
    cluster.run(3 * SECOND);
    assert_all(&mut cluster, 0, Some(ends));
    cluster.call(2, |node, now, _| node.reset(LimitRef::Named("api"), "k", now)).unwrap();
    cluster.run(100 * MS);
    assert_all(&mut cluster, 0, None);
    let ends = cluster.now + 3600 * SECOND;
    cluster.check(1, "k", 3);
    cluster.run(100 * MS);
    assert_all(&mut cluster, 3, Some(ends));
}

#[test]
fn a_window_keeps_its_end_through_crashes_snapshots_and_a_changed_limit() {
    let mut cluster = three_nodes("30/m");
    let ends = cluster.now + 60 * SECOND;
    cluster.check(0, "k", 7);
    for i in 0..3 {
        cluster.run(100 * MS);
        cluster.crash(i);
        cluster.start(i);
        cluster.settle();
    }
    assert_all(&mut cluster, 7, Some(ends));
    let saved: Vec<_> = (0..3).map(|i| cluster.saved(i)).collect();
    (0..3).for_each(|i| cluster.crash(i));
    cluster.run(10 * SECOND);
    cluster.start_all(&saved);
    assert_all(&mut cluster, 7, Some(ends));
    let mut change = |rate, left: fn(u64) -> u64| {
        let changed = limits(limit(Algorithm::ExpiringCounter, rate, Accuracy::Strict));
        (0..3).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(changed.clone(), now)));
        let ends = left(cluster.now).min(ends);
        assert_all(&mut cluster, 7, Some(ends));
    };
    change("50/h", |_| u64::MAX);
    change("50/2s", |now| now + 2 * SECOND);
}

/// A window ends by the clock that is ahead. A clock that is far ahead tells nothing of when a window ends.
#[test]
fn counts_are_shared_between_wall_clocks_that_differ() {
    for ahead in [300 * MS, 5 * SECOND, 86_400 * SECOND] {
        let mut cluster = three_nodes("30/m");
        cluster.machines[0].ahead = ahead.cast_signed();
        assert!(cluster.request(0, "k", 20, 0).allowed);
        cluster.run(100 * MS);
        assert!(!cluster.request(1, "k", 11, 0).allowed && cluster.request(2, "k", 10, 0).allowed, "{ahead}");
        cluster.run(59 * SECOND);
        assert!((0..3).all(|i| !cluster.request(i, "k", 1, 0).allowed), "{ahead}");
        cluster.run(7 * SECOND);
        assert!(cluster.request(1, "k", 30, 0).allowed, "{ahead}");
    }
}

/// Sends requests for that time, to one node after the other or mostly to one.
fn load(cluster: &mut Cluster, time: u64, grants: &mut Grants) {
    let (end, busy) = (cluster.now + time, cluster.random.below(6) as usize);
    while cluster.now < end {
        let i = if busy < 3 && cluster.random.below(8) > 0 { busy } else { cluster.random.below(3) as usize };
        let cost = 1 + cluster.random.below(4);
        if cluster.check(i, "k", cost).allowed {
            grants.0.push((cluster.now, cost));
        }
        let pause = cluster.random.below(10 * MS);
        cluster.run(pause);
    }
}

/// Nodes that are apart for longer than a period have windows of their own. Whatever these are, `n` periods touch at
/// most `n + 1` windows of each share. Afterwards, there is one window again.
#[test]
fn random_delays_let_no_share_be_granted_more_often_than_once_a_period() {
    const PERIOD: u64 = 300 * MS;
    spillgate_seeds::run(0..40, |seed| {
        let (mut cluster, mut grants) = (three_nodes("30/300ms"), Grants::default());
        cluster.random.0 = seed;
        for _ in 0..12 {
            cluster.delay = (MS, cluster.random.below(2) * 200 * MS);
            let [i, time, pause] = [6, 3 * PERIOD, PERIOD].map(|below| cluster.random.below(below));
            if i < 3 {
                isolate(&mut cluster, i as usize);
            }
            cluster.run(pause);
            load(&mut cluster, time, &mut grants);
            cluster.heal();
            load(&mut cluster, pause, &mut grants);
        }
        for periods in 1..5 {
            let most = grants.most(|first, at| at - first < periods * PERIOD - MS);
            assert!(most <= 30.0 * (periods + 1) as f64, "seed {seed}: {most} in {periods} periods");
        }
        cluster.delay = (MS, 0);
        load(&mut cluster, 4 * PERIOD, &mut grants);
        cluster.run(20 * MS);
        let left = [0, 1, 2].map(|i| cluster.check(i, "k", 0).reset_after);
        assert!(left.iter().all(|other| *other == left[0]), "seed {seed}: {left:?}");
    });
}
