//! A limit begins to be enforced from slices while grants are on their way to the peers.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::limit::{Accuracy, Algorithm, Limits, RuleSpec};

use crate::network::{Cluster, MS, SECOND, limit, limits};

const CAPACITY: u64 = 300;

fn strict(algorithm: Algorithm, period: &str) -> RuleSpec {
    limit(algorithm, &format!("{CAPACITY}/{period}"), Accuracy::Strict)
}

fn dry_run(period: &str) -> RuleSpec {
    RuleSpec { enforce: false, ..strict(Algorithm::CalendarWindow, period) }
}

fn far_nodes(nodes: usize, limits: Limits) -> Cluster {
    let mut cluster = Cluster::formed(nodes, limits);
    cluster.delay = (20 * MS, 0);
    cluster
}

fn switch(cluster: &mut Cluster, i: usize, spec: &RuleSpec) {
    cluster.call(i, |node, now, _| node.set_limits(limits(spec.clone()), now));
}

/// The tokens that all nodes grant at one instant, before they hear of each other.
fn rush(cluster: &mut Cluster) -> u64 {
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 1, priority: "normal" };
    let nodes = cluster.up().into_iter();
    nodes.map(|i| (0..CAPACITY).take_while(|_| cluster.ask(i, &check).allowed).count() as u64).sum()
}

#[test]
fn a_grant_that_is_under_way_at_the_switch_is_not_granted_again() {
    // the grant is unreported, on the wire, or known to all
    for age in [0, 15 * MS, 100 * MS] {
        for period in ["month", "d"] {
            let cluster = &mut far_nodes(3, limits(dry_run(period)));
            assert!(cluster.check(0, "k", 120).allowed);
            cluster.run(age);

            (0..3).for_each(|i| switch(cluster, i, &strict(Algorithm::CalendarWindow, "month")));
            cluster.run(45 * MS);
            let granted = rush(cluster);
            assert!((177..=180).contains(&granted), "{granted} after {age} ns under a {period}");
        }
    }
}

#[test]
fn random_switches_beside_grants_leave_the_tokens_of_one_central_limiter() {
    spillgate_seeds::run(0..160, |seed| {
        let algorithm = Algorithm::ALL[seed as usize / 4 % Algorithm::ALL.len()];
        let month = strict(Algorithm::CalendarWindow, "month");
        let (before, after) = match seed % 4 {
            0 => (dry_run("month"), month),
            1 => (dry_run("d"), month),
            2 => (RuleSpec { rate: "unlimited".parse().unwrap(), ..month.clone() }, month),
            _ => (RuleSpec { accuracy: Accuracy::Gossip, ..strict(algorithm, "365d") }, strict(algorithm, "365d")),
        };
        let nodes = 2 + seed as usize % 3;
        let cluster = &mut far_nodes(nodes, limits(before.clone()));
        cluster.random.0 = seed;

        let mut left = CAPACITY;
        if seed % 5 == 0 {
            // the shares are uneven from an earlier time with slices
            cluster.up().into_iter().for_each(|i| switch(cluster, i, &after));
            assert!(cluster.request(0, "k", 170, SECOND).allowed);
            left -= 170;
            cluster.run(100 * MS);
            cluster.up().into_iter().for_each(|i| switch(cluster, i, &before));
        }

        // the nodes switch one after another
        for switched in 0..nodes {
            for _ in 0..cluster.random.below(4) {
                let i = cluster.random.below(nodes as u64) as usize;
                let cost = 1 + cluster.random.below(left / 3);
                left -= cost * u64::from(cluster.check(i, "k", cost).allowed);

                let pause = cluster.random.below(3) * 8 * MS;
                cluster.run(pause);
            }
            switch(cluster, switched, &after);
        }

        if cluster.random.below(2) == 0 {
            cluster.run(150 * MS);
            let granted = rush(cluster);
            assert!(granted <= left, "{granted} are granted of {left}");
            left -= granted;
        }

        cluster.run(3 * SECOND);
        assert!(cluster.request(0, "k", left, SECOND).allowed, "some of {left} tokens are lost");
        assert_eq!(rush(cluster), 0);
    });
}
