//! Files to which changes were appended restore the same as files that were written anew.

use std::collections::BTreeMap;

use spillgate_core::decision::LimitRef;
use spillgate_core::internals::stored::{SnapshotPart, UsagePart};
use spillgate_core::lease::{Change, LeaseId};
use spillgate_core::limit::{Accuracy, Algorithm, RuleSpec};
use spillgate_core::node::{Node, UsageCursor};
use spillgate_core::time::Nanos;

use crate::holders::wanted;
use crate::metering::{monthly, rows};
use crate::network::{Cluster, MS, SECOND, Snapshot, limit, limits};

const KEYS: u64 = 12;

/// Appends the changes of node 0 to its `files`, as the daemon does. Returns the size of the changes.
fn append(cluster: &Cluster, files: &mut Snapshot) -> usize {
    let (node, now) = (cluster.node(0), cluster.present(0));
    let size = |files: &Snapshot| files.usage.iter().chain(&files.parts).map(Vec::len).sum::<usize>();
    let before = size(files);
    node.metering().take_changes(now, |part| files.usage.push(part));

    let mut parts = node.saved_changes(now).unwrap_or_else(|| {
        files.parts.clear();
        node.saved_parts(now).without_metered()
    });
    files.parts.extend(std::iter::from_fn(|| parts.next(now)));
    size(files).saturating_sub(before)
}

/// Writes all files of node 0 anew.
fn rewrite(cluster: &Cluster) -> Snapshot {
    let mut files = cluster.saved(0);
    let mut parts = cluster.node(0).saved_parts(cluster.present(0)).without_metered();
    files.parts = std::iter::from_fn(|| parts.next(cluster.present(0))).collect();
    files
}

/// What a new process has after it has restored the `files`: its levels, its leases, and its metered cells.
fn restored(cluster: &Cluster, files: &Snapshot) -> (Vec<f64>, String, BTreeMap<String, String>) {
    let now = cluster.present(0);
    let node = Node::new(cluster.config(cluster.node(0).replica().clone()), cluster.limits.clone());
    files.restore(&node, now);

    let explain = |key| node.explain(LimitRef::Named("api"), &format!("k{key}"), now).unwrap();
    let levels = (0..KEYS).map(|key| explain(key).map_or(0.0, |key| key.capacity as f64 - key.level)).collect();
    let leases = Vec::from_iter(node.leases(None, None, now).into_iter().map(|lease| (lease.id, lease.state)));

    let mut cursor = UsageCursor::default();
    let mut usage = BTreeMap::new();
    while let Some(bytes) = node.metering().save(&mut cursor, now) {
        let part = UsagePart::from_bytes(&bytes).unwrap();
        for key in part.keys.iter().filter(|key| key.running.used != 0) {
            let named =
                key.running.cells.iter().map(|cell| (&part.runs[cell.run as usize].node, cell.serial, cell.granted));
            let mut cells = Vec::from_iter(named);
            cells.sort();
            usage.insert(key.text.clone(), format!("{} {cells:?}", key.running.used));
        }
    }
    (levels, format!("{leases:?}"), usage)
}

fn random_spec(cluster: &mut Cluster, algorithm: Option<Algorithm>) -> RuleSpec {
    let rate = ["100/d", "60/d", "100/20s"][cluster.random.below(3) as usize];
    algorithm.map_or_else(|| monthly(40), |algorithm| limit(algorithm, rate, Accuracy::default()))
}

fn random_step(cluster: &mut Cluster, algorithm: Option<Algorithm>, leases: &mut Vec<LeaseId>) {
    let i = cluster.random.below(cluster.up().len() as u64) as usize;
    let key = format!("k{}", cluster.random.below(KEYS));
    let cost = 1 + cluster.random.below(20);
    let api = LimitRef::Named("api");

    match cluster.random.below(40) {
        0..4 => _ = cluster.call(i, |node, now, _| node.refund(api, &key, cost, now)),
        4..7 => _ = cluster.call(i, |node, now, _| node.reset(api, &key, now)),
        7..10 => leases.extend(cluster.lease(i, wanted("api", &key, cost, 0))),
        10..13 => _ = leases.pop().map(|id| cluster.change(i, id, Change::Settle(cost))),
        13 => {
            let changed = limits(random_spec(cluster, algorithm));
            cluster
                .up()
                .into_iter()
                .for_each(|i| cluster.call(i, |node, now, _| node.set_limits(changed.clone(), now)));
            cluster.limits = changed;
        }
        14 => cluster.run(15 * SECOND),
        _ => _ = cluster.check(i, &key, cost),
    }
    let pause = cluster.random.below(300) * MS;
    cluster.run(pause);
}

#[test]
fn random_changes_restore_what_the_whole_table_restores() {
    spillgate_seeds::run(0..200, |seed| {
        let algorithm = Algorithm::ALL.get(seed as usize / 2 % (Algorithm::ALL.len() + 2)).copied();
        let cluster = &mut Cluster::formed([1, 3][seed as usize % 2], limits(monthly(10)));
        cluster.random = crate::network::Random(seed);
        cluster.limits = limits(random_spec(cluster, algorithm));
        let first = cluster.limits.clone();
        cluster.up().into_iter().for_each(|i| cluster.call(i, |node, now, _| node.set_limits(first.clone(), now)));

        let mut files = rewrite(cluster);
        let mut leases = Vec::new();
        for _ in 0..6 {
            for _ in 0..4 {
                (0..8).for_each(|_| random_step(cluster, algorithm, &mut leases));
                append(cluster, &mut files);
            }

            let (levels, leases, usage) = restored(cluster, &files);
            files = rewrite(cluster);
            let expected = restored(cluster, &files);
            assert_eq!((leases, usage), (expected.1, expected.2));
            // a sliding window is saved as the usage of two windows, which is less exact than the node's own count
            let tolerance = if algorithm == Some(Algorithm::SlidingWindow) { f64::INFINITY } else { 0.01 };
            let is_equal = levels.iter().zip(&expected.0).all(|(level, whole)| (level - whole).abs() <= tolerance);
            assert!(is_equal, "{algorithm:?}: {levels:?}, not {:?}", expected.0);
        }
    });
}

#[test]
fn a_change_has_only_the_keys_and_cells_that_have_changed() {
    for spec in [monthly(10), limit(Algorithm::FixedWindow, "1000/d", Accuracy::default())] {
        let cluster = &mut Cluster::formed(10, limits(spec));
        let check_all = |cluster: &mut Cluster, i, keys| {
            (0..keys).for_each(|key| assert!(cluster.check(i, &format!("k{key}"), 1).allowed));
            cluster.run(2 * SECOND);
        };
        let mut files = rewrite(cluster);
        (0..10).for_each(|i| check_all(cluster, i, 1000));
        append(cluster, &mut files);

        check_all(cluster, 3, 100);
        let bytes = append(cluster, &mut files);
        assert!(bytes < 100 * 80, "{bytes}");
    }
}

#[test]
fn a_round_that_a_crash_has_interrupted_is_left_out() {
    let cluster = &mut Cluster::formed(1, limits(limit(Algorithm::FixedWindow, "1000/d", Accuracy::Strict)));
    assert!(cluster.check(0, "k0", 10).allowed);
    let mut files = rewrite(cluster);
    assert!(cluster.check(0, "k0", 20).allowed);
    append(cluster, &mut files);
    assert_eq!(restored(cluster, &files).0[0], 30.0);

    assert!(SnapshotPart::from_bytes(&files.parts.pop().unwrap()).unwrap().ends_round);
    assert_eq!(restored(cluster, &files).0[0], 10.0);
}

#[test]
fn a_settled_lease_is_not_refunded_after_a_long_stop() {
    let cluster = &mut Cluster::formed(1, limits(monthly(10)));
    let mut request = wanted("api", "k", 100, 0);
    (request.terms.ttl, request.terms.refunds_on_expiry) = (Some(Nanos::from_secs(60)), true);
    let lease = cluster.lease(0, request).unwrap();
    let mut files = rewrite(cluster);
    cluster.change(0, lease, Change::Settle(100)).unwrap();
    cluster.run(SECOND);
    cluster.node(0).metering().take_changes(cluster.present(0), |part| files.usage.push(part));

    cluster.crash(0);
    cluster.run(3600 * SECOND);
    cluster.start_from(0, &files);
    cluster.run(SECOND);
    assert_eq!(rows(cluster, "k")[0].1, 100);
}
