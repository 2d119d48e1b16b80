//! Metered usage after all nodes have stopped, if the node that starts first has an old disk or none.

use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Limits, RuleSpec};
use spillgate_core::metering::{Age, Import};

use crate::metering::{billed, monthly, rows};
use crate::network::{Cluster, FORGET, MS, SECOND, Snapshot, limits};

/// Three nodes, and a fourth machine that has never run.
fn three_of_four(limits: Limits) -> Cluster {
    let mut cluster = Cluster::new(4, limits);
    cluster.start_all(&vec![Snapshot::default(); 3]);
    cluster
}

fn charge(cluster: &mut Cluster, i: usize, cost: u64) {
    cluster.call(i, |node, now, _| node.charge(LimitRef::Named("api"), "k", cost, now)).unwrap();
}

fn refund(cluster: &mut Cluster, i: usize, tokens: u64) -> u64 {
    cluster.call(i, |node, now, _| node.refund(LimitRef::Named("api"), "k", tokens, now)).unwrap().refunded
}

/// Stops a node, and gives the others time to drop its cells.
fn stop(cluster: &mut Cluster, i: usize) -> Snapshot {
    cluster.run(100 * MS);
    let saved = cluster.saved(i);
    cluster.leave(i);
    cluster.run(3 * SECOND);
    saved
}

/// Starts a node that is cut off, and begins a cluster although its seeds don't respond.
fn begin_alone(cluster: &mut Cluster, i: usize, saved: &Snapshot) {
    cluster.isolate(i);
    cluster.boot(i, saved);
    cluster.call(i, |node, now, output| {
        node.metering().await_members();
        node.set_discovering(false, now, output);
    });
    cluster.run(SECOND);
}

#[test]
fn a_node_that_may_only_join_begins_no_cluster_and_its_peers_begin_without_it() {
    for (peer, has_disks) in [(1, true), (1, false), (3, false)] {
        let cluster = &mut three_of_four(limits(monthly(10)));
        charge(cluster, 1, 500);
        let mut saved = vec![Snapshot::default(); 4];
        for i in [2, 1, 0] {
            let disk = stop(cluster, i);
            saved[i] = if has_disks { disk } else { Snapshot::default() };
        }

        // this node has the newest disk, and the name that wins a tie
        cluster.boot(0, &saved[0]);
        cluster.node(0).set_only_joining(Some(spillgate_core::node::Lack::UsableFiles));
        cluster.run(FORGET);
        assert!(cluster.node(0).origin().is_none());

        cluster.start_from(peer, &saved[peer]);
        cluster.settle();
        assert!(!cluster.node(0).only_joins());
        assert_eq!(billed(cluster, "k"), if has_disks { 500 } else { 0 });
    }
}

#[test]
fn a_cold_start_from_an_empty_disk_undoes_no_refund() {
    for (order, pause) in [[0, 1, 2], [2, 1, 0], [1, 0, 2]].into_iter().flat_map(|order| [(order, 0), (order, SECOND)])
    {
        let cluster = &mut three_of_four(limits(monthly(10)));
        charge(cluster, 0, 500);
        let first = stop(cluster, 0);
        assert_eq!(refund(cluster, 1, 300), 300);
        charge(cluster, 2, 40);
        let saved = [first, stop(cluster, 1), stop(cluster, 2)];
        cluster.start(3);
        cluster.run(SECOND);
        charge(cluster, 3, 7);
        for i in order {
            cluster.start_from(i, &saved[i]);
            cluster.run(pause);
        }
        cluster.run(2 * SECOND);
        assert_eq!(billed(cluster, "k"), 247, "in the order {order:?}, {pause} ns apart");
    }
}

#[test]
fn a_cold_start_from_an_old_disk_recovers_the_usage_on_newer_disks() {
    let cluster = &mut three_of_four(limits(monthly(33)));
    charge(cluster, 0, 1);
    let first = stop(cluster, 0);
    charge(cluster, 1, 20);
    let second = stop(cluster, 1);
    cluster.start_from(1, &second);
    cluster.run(10 * SECOND);
    charge(cluster, 1, 300);
    let saved = [stop(cluster, 1), stop(cluster, 2)];
    cluster.start_from(0, &first);
    cluster.run(SECOND);
    charge(cluster, 0, 4);
    cluster.start_from(1, &saved[0]);
    cluster.start_from(2, &saved[1]);
    cluster.run(3 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Current, 304, false), (Age::Previous, 21, true)]);
}

#[test]
fn two_nodes_that_restart_apart_count_their_common_usage_once_when_they_merge() {
    for order in [[0, 1], [1, 0]] {
        let cluster = &mut Cluster::formed(2, limits(monthly(10)));
        charge(cluster, 0, 100);
        let saved = [stop(cluster, 0), stop(cluster, 1)];
        for i in order {
            begin_alone(cluster, i, &saved[i]);
            charge(cluster, i, 3);
        }
        cluster.heal();
        cluster.run(2 * SECOND);
        assert_eq!(billed(cluster, "k"), 106, "in the order {order:?}");
    }
}

#[test]
fn a_node_that_starts_isolated_marks_no_usage_final_and_merges_it_later() {
    let cluster = &mut Cluster::formed(3, limits(monthly(30)));
    let saved = stop(cluster, 0);
    begin_alone(cluster, 0, &saved);
    charge(cluster, 0, 5);
    charge(cluster, 1, 60);
    cluster.run(10 * SECOND);
    let alone = cluster.node(0).metering().rows("api", "k", cluster.present(0));
    assert_eq!((alone[0].age, alone[0].used, alone[0].is_final), (Age::Previous, 5, false));
    cluster.heal();
    cluster.run(3 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 65, true)]);
}

#[test]
fn a_node_that_starts_beside_a_new_one_marks_no_usage_final_without_its_former_peer() {
    let cluster = &mut Cluster::new(3, limits(monthly(23)));
    cluster.start_all(&vec![Snapshot::default(); 2]);
    charge(cluster, 0, 5);
    let first = cluster.saved(0);
    cluster.crash(0);
    charge(cluster, 1, 60);
    cluster.run(100 * MS);
    let second = cluster.saved(1);
    cluster.crash(1);

    cluster.run(3 * SECOND);
    cluster.boot(0, &first);
    cluster.start(2);
    cluster.call(0, |node, now, output| node.set_discovering(false, now, output));
    cluster.run(2 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 5, false)]);

    cluster.start_from(1, &second);
    cluster.run(3 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 65, true)]);
}

#[test]
fn the_wait_for_a_former_member_outlasts_the_node_that_has_begun_the_cluster() {
    let cluster = &mut Cluster::formed(3, limits(monthly(23)));
    charge(cluster, 0, 5);
    cluster.run(100 * MS);
    let saved = [0, 1].map(|i| cluster.saved(i));
    (0..3).for_each(|i| cluster.crash(i));
    cluster.run(3 * SECOND);

    for stopping in [0, 1] {
        cluster.start_all(&saved);
        cluster.leave(stopping);
        cluster.start(stopping);
        cluster.run(2 * SECOND);
        assert_eq!(rows(cluster, "k"), [(Age::Previous, 5, false)]);

        cluster.run(FORGET);
        assert_eq!(rows(cluster, "k"), [(Age::Previous, 5, true)]);
        (0..2).for_each(|i| cluster.crash(i));
    }
}

#[test]
fn a_node_that_leaves_behind_a_broken_link_brings_its_usage_back() {
    let cluster = &mut Cluster::formed(3, limits(monthly(59)));
    charge(cluster, 2, 5);
    cluster.run(100 * MS);
    cluster.cut(0, 2);
    cluster.cut(2, 0);
    charge(cluster, 2, 60);
    cluster.run(500 * MS);

    // the only peer that has these tokens leaves before it can pass them on
    let saved = cluster.saved(2);
    cluster.begin_leaving(2);
    cluster.leave(1);
    cluster.run(3 * SECOND);

    cluster.heal();
    cluster.start_from(2, &saved);
    cluster.run(3 * SECOND);
    assert_eq!(billed(cluster, "k"), 65);
}

/// Three nodes that have stopped one after another, and their disks. The last two have 4000 tokens in no cell. With the
/// refund, 3740 are used.
fn stopped_in_turn() -> (Cluster, Vec<Snapshot>) {
    let mut cluster = three_of_four(limits(monthly(10)));
    charge(&mut cluster, 0, 4000);
    let first = stop(&mut cluster, 0);
    assert_eq!(refund(&mut cluster, 1, 300), 300);
    let second = stop(&mut cluster, 1);
    charge(&mut cluster, 2, 40);
    let saved = vec![first, second, stop(&mut cluster, 2), Snapshot::default()];
    (cluster, saved)
}

#[test]
fn a_node_that_starts_alone_twice_keeps_its_usage_and_merges_the_newest_disk() {
    for first in [0, 3] {
        let (mut cluster, saved) = stopped_in_turn();
        let cluster = &mut cluster;
        begin_alone(cluster, first, &saved[first]);
        charge(cluster, first, 7);
        let again = stop(cluster, first);
        begin_alone(cluster, first, &again);
        cluster.run(3 * SECOND);
        cluster.heal();
        cluster.start_from(2, &saved[2]);
        cluster.run(2 * SECOND);
        assert_eq!(billed(cluster, "k"), 3747, "node {first} has begun");
    }
}

#[test]
fn an_import_during_a_cold_start_merges_with_the_newest_disk_by_maximum() {
    for (first, used, expected) in [(0, 5000, 5000), (3, 5000, 5000), (3, 100, 3740)] {
        let (mut cluster, saved) = stopped_in_turn();
        let cluster = &mut cluster;
        begin_alone(cluster, first, &saved[first]);
        let import = [Import { key: "k", plan: None, used }];
        cluster.call(first, |node, now, _| node.metering().import("api", &import, now, &mut 0)).unwrap();
        cluster.heal();
        cluster.start_from(2, &saved[2]);
        cluster.run(2 * SECOND);
        assert_eq!(billed(cluster, "k"), expected, "node {first} has imported {used}");
    }
}

#[test]
fn an_import_under_another_calendar_than_that_of_the_last_disk_is_kept() {
    let daily = RuleSpec { rate: "1000/d".parse().unwrap(), ..monthly(10) };
    // the import for a month includes the month on the disk, and that for a day does not
    for (spec, expected) in [(monthly(12), 5000), (daily, 5000 + 3740)] {
        let (mut cluster, saved) = stopped_in_turn();
        let cluster = &mut cluster;
        let usual = std::mem::replace(&mut cluster.limits, limits(spec));
        begin_alone(cluster, 3, &saved[3]);
        let import = [Import { key: "k", plan: None, used: 5000 }];
        cluster.call(3, |node, now, _| node.metering().import("api", &import, now, &mut 0)).unwrap();
        cluster.limits = usual.clone();
        cluster.heal();
        cluster.start_from(2, &saved[2]);
        cluster.run(2 * SECOND);
        cluster.call(3, |node, now, _| node.set_limits(usual, now));
        cluster.run(2 * SECOND);
        assert_eq!(billed(cluster, "k"), expected);
    }
}

/// The nodes restart while they charge and refund, and then leave or crash one after another. They start in any order, and
/// so does a node without a disk. A period may end at any of these times.
#[test]
fn random_cold_starts_neither_lose_a_charge_nor_undo_a_refund() {
    spillgate_seeds::run(0..60, |seed| {
        let cluster = &mut three_of_four(limits(RuleSpec { history: Some(2), ..monthly(22 + seed % 38) }));
        (cluster.random.0, cluster.delay) = (seed, [(MS / 10, 0), (4 * MS, 8 * MS)][seed as usize % 2]);
        let (mut expected, mut saved) = (0, vec![Snapshot::default(); 4]);

        while let up @ [_, ..] = &cluster.up()[..] {
            let i = up[cluster.random.below(up.len() as u64) as usize];
            expected += use_tokens(cluster, i);
            if cluster.node(i).origin().is_none() || cluster.random.below(3) == 0 {
                continue;
            }
            saved[i] = cluster.saved(i);
            if cluster.random.below(3) == 0 {
                cluster.crash(i);
            } else {
                cluster.leave(i);
            }
            if up.len() > 1 && cluster.random.below(3) == 0 {
                cluster.start_from(i, &saved[i]);
                cluster.run(SECOND);
            }
        }

        cluster.run(SECOND);
        while let down @ [_, ..] = &Vec::from_iter((0..4).filter(|i| !cluster.up().contains(i)))[..] {
            let i = down[cluster.random.below(down.len() as u64) as usize];
            cluster.start_from(i, &saved[i]);
            let pause = [0, 10 * MS, 3 * SECOND][cluster.random.below(3) as usize];
            cluster.run(pause);
            if pause >= SECOND {
                expected += use_tokens(cluster, i);
            }
        }

        cluster.run(3 * SECOND);
        assert_eq!(billed(cluster, "k"), expected);
    });
}

/// Charges some tokens at a node, refunds some of them, and lets some time pass. Returns the tokens that remain used.
fn use_tokens(cluster: &mut Cluster, i: usize) -> u64 {
    let (cost, back) = (1 + cluster.random.below(50), cluster.random.below(60));
    charge(cluster, i, cost);
    let pause = [0, 5 * MS, 700 * MS, 4 * SECOND][cluster.random.below(4) as usize];
    cluster.run(pause);
    let used = cluster.call(i, |node, now, _| node.metering().running("api", "k", None, now).unwrap().used);
    cost - refund(cluster, i, back.min(cost).min(used))
}
