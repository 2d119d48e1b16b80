//! Tests that nodes that join and leave lose no tokens, even while requests move tokens between them.

use spillgate_core::decision::LimitRef;
use spillgate_core::internals::amount::Amount;
use spillgate_core::limit::{Accuracy, Algorithm};

use crate::network::{Cluster, FORGET, MS, SECOND, limit, limits};

const QUOTA: u64 = 1000;

/// Five nodes on nine machines, with a quota that does not refill during a test.
struct Trial {
    cluster: Cluster,
    granted: u64,
}

impl Trial {
    fn new(seed: u64) -> Self {
        let algorithm = Algorithm::ALL[seed as usize % 4];
        let mut cluster = Cluster::new(9, limits(limit(algorithm, "1000/30d", Accuracy::Strict)));
        cluster.start_all(&vec![Default::default(); 5]);
        cluster.random.0 = seed;
        cluster.delay = [(MS / 10, MS), (MS, 10 * MS), (20 * MS, 20 * MS)][seed as usize % 3];
        Self { cluster, granted: 0 }
    }

    fn any_node(&mut self) -> usize {
        let up = self.cluster.up();
        up[self.cluster.random.below(up.len() as u64) as usize]
    }

    /// Lets up to three message delays pass.
    fn moment(&mut self) {
        let time = self.cluster.random.below(3 * (self.cluster.delay.0 + self.cluster.delay.1));
        self.cluster.run(time);
    }

    /// Makes a node borrow tokens. They may still be in transit afterwards, or on their way back.
    fn borrow(&mut self) {
        let node = self.any_node();
        for cost in [10, 400] {
            self.granted += if self.cluster.check(node, "used", cost).allowed { cost } else { 0 };
        }
        let pause = self.cluster.random.below(2) * self.cluster.random.below(500 * MS);
        self.cluster.run(pause);
        self.moment();
    }

    /// The tokens that are missing of the used key and of an unused one, once the nodes are idle.
    fn lost(mut self) -> [i64; 2] {
        self.cluster.run(4 * SECOND);
        let cluster = &self.cluster;
        [("used", QUOTA - self.granted), ("unused", QUOTA)].map(|(key, left)| {
            let level =
                |i| cluster.node(i).audit().slice(LimitRef::Named("api"), key, cluster.present(i)).unwrap().level;
            let held: Amount = cluster.up().into_iter().map(level).sum();
            (left as f64 - held.as_f64()).round() as i64
        })
    }
}

fn loses_nothing(events: impl Fn(&mut Trial) + Sync) {
    spillgate_seeds::run(0..120, |seed| {
        let mut trial = Trial::new(seed);
        events(&mut trial);
        assert_eq!(trial.lost(), [0, 0]);
    });
}

fn restart_all(trial: &mut Trial, before_each_step: impl Fn(&mut Trial)) {
    for i in 0..5 {
        before_each_step(trial);
        trial.cluster.leave(i);
        before_each_step(trial);
        trial.cluster.start(i);
        while !trial.cluster.node(i).summary().has_share {
            trial.cluster.run(MS);
        }
    }
}

#[test]
fn random_rolling_restarts_lose_no_tokens_in_transit() {
    loses_nothing(|trial| restart_all(trial, Trial::borrow));
}

#[test]
fn random_rolling_restarts_on_overloaded_machines_lose_no_tokens() {
    loses_nothing(|trial| {
        restart_all(trial, |trial| {
            trial.borrow();
            let (node, pause) = (trial.any_node(), trial.cluster.random.below(400 * MS));
            trial.cluster.pause(node, pause);
        });
    });
}

/// Nodes below 5 leave and the others join, each before the change before it is complete.
fn overlap(nodes: &[usize]) {
    loses_nothing(|trial| {
        trial.borrow();
        for &i in nodes {
            if i < 5 {
                trial.cluster.begin_leaving(i)
            } else {
                trial.cluster.start(i)
            }
            trial.moment();
        }
    });
}

#[test]
fn random_leaves_that_overlap_lose_no_tokens() {
    overlap(&[0, 1, 2]);
}

#[test]
fn random_joins_that_overlap_lose_no_tokens() {
    overlap(&[5, 6, 7, 8]);
}

#[test]
fn random_replacements_that_overlap_lose_no_tokens() {
    overlap(&[5, 0, 1, 6]);
}

#[test]
fn random_heals_of_a_long_partition_lose_no_tokens() {
    spillgate_seeds::run(0..60, |seed| {
        let mut cluster = Trial::new(seed).cluster;
        for (minority, majority) in [0, 1].into_iter().flat_map(|a| [2, 3, 4].map(|b| (a, b))) {
            cluster.cut(minority, majority);
            cluster.cut(majority, minority);
        }
        cluster.run(FORGET + SECOND);
        cluster.heal();
        assert_eq!(Trial { cluster, granted: 0 }.lost(), [0, 0], "seed {seed}");
    });
}

#[test]
fn random_changes_of_members_deny_no_request_that_waits_for_peers() {
    spillgate_seeds::run(0..120, |seed| {
        let mut trial = Trial::new(seed);
        if seed % 5 < 2 {
            trial.cluster.start(5);
        } else {
            trial.cluster.begin_leaving(4);
        }
        let cluster = &mut trial.cluster;
        let delay = cluster.delay.0 + cluster.delay.1;
        let (time, node) = (cluster.random.below(2 * delay), cluster.random.below(4) as usize);
        cluster.run(time);
        let decision = cluster.request(node, "k", 400, 20 * MS + 20 * delay);
        assert!(decision.allowed, "seed {seed}: {decision:?}");
    });
}
