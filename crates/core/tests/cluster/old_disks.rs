//! Disks that are older than the cluster's memory of resets.

use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Accuracy, Algorithm, RuleSpec};

use crate::network::{Cluster, Random, SECOND, Snapshot, limit, limits};

const DAY: u64 = 86_400 * SECOND;
const TOKENS: u64 = 1000;

/// No token of these limits comes back during a test.
fn some_limit(random: &mut Random) -> RuleSpec {
    let of = |algorithm, rate| limit(algorithm, rate, Accuracy::Strict);
    match random.below(4) {
        0 => RuleSpec { burst: Some(TOKENS), ..of(Algorithm::TokenBucket, "1/3650d") },
        1 => of(Algorithm::ExpiringCounter, "1000/3650d"),
        2 => of(Algorithm::FixedWindow, "1000/3650d"),
        _ => RuleSpec { history: Some(1), ..of(Algorithm::FixedWindow, "1000/3650d") },
    }
}

fn charge(cluster: &mut Cluster, i: usize, cost: u64) {
    cluster.call(i, |node, now, _| node.charge(LimitRef::Named("api"), "k", cost, now)).unwrap();
    cluster.run(SECOND);
}

fn stop(cluster: &mut Cluster, i: usize) -> Snapshot {
    let disk = cluster.saved(i);
    cluster.leave(i);
    disk
}

/// Stops the first three nodes, and starts them again after `pause`.
fn restart_three(cluster: &mut Cluster, pause: u64) {
    let disks = [0, 1, 2].map(|i| stop(cluster, i));
    cluster.run(pause);
    cluster.start_all(&disks);
    cluster.run(SECOND);
}

#[test]
fn random_old_disks_that_return_leave_the_tokens_of_one_central_limiter() {
    spillgate_seeds::run(0..40, |seed| {
        let mut random = Random(seed);
        let cluster = &mut Cluster::formed(4, limits(some_limit(&mut random)));
        let mut used = 0;
        for i in 0..4 {
            let cost = 1 + random.below(200);
            charge(cluster, i, cost);
            used += cost;
        }
        let old = stop(cluster, 3);

        cluster.run((1 + random.below(3)) * SECOND);
        if random.below(4) > 0 {
            cluster.call(0, |node, now, _| node.reset(LimitRef::Named("api"), "k", now)).unwrap();
            cluster.run(SECOND);
            used = 0;
        }
        if random.below(2) > 0 {
            charge(cluster, 1, 7);
            used += 7;
        }

        restart_three(cluster, (2 + random.below(40)) * DAY);
        // more restarts than a lineage has ancestors
        for _ in 0..[0, 0, 1, 17][random.below(4) as usize] {
            restart_three(cluster, SECOND);
        }

        cluster.start_from(3, &old);
        cluster.settle();
        assert_eq!(cluster.agreed(), TOKENS - used);
    });
}

#[test]
fn a_cluster_that_starts_from_old_disks_takes_the_highest_usage() {
    let cluster = &mut Cluster::formed(3, limits(limit(Algorithm::FixedWindow, "1000/3650d", Accuracy::Strict)));
    charge(cluster, 0, 100);
    cluster.isolate(2);
    charge(cluster, 2, 200);
    let highest = stop(cluster, 2);
    cluster.run(5 * SECOND);
    let disks = [stop(cluster, 0), stop(cluster, 1), highest];

    cluster.heal();
    cluster.run(365 * DAY);
    cluster.start_all(&disks);

    assert_eq!(cluster.agreed(), 700);
}
