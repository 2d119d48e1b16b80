//! Tests of the rules of the recount: nodes grant all they can while the members change over links of uneven speed.

use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Accuracy, Algorithm};

use crate::central::Grants;
use crate::network::{Cluster, FORGET, MS, SECOND, limit, limits};

const API: LimitRef<'_> = LimitRef::Named("api");

/// Three nodes on four machines.
fn three_nodes(algorithm: Algorithm, rate: &str) -> Cluster {
    let mut cluster = Cluster::new(4, limits(limit(algorithm, rate, Accuracy::Strict)));
    cluster.start_all(&vec![Default::default(); 3]);
    cluster
}

/// The whole tokens in a node's slice.
fn held(cluster: &Cluster, i: usize) -> u64 {
    cluster.node(i).audit().slice(API, "k", cluster.present(i)).unwrap().level.floor().max(0).unsigned_abs()
}

/// Lets a node join, and calls `each` every millisecond of the recount and for some time after it.
fn join(cluster: &mut Cluster, seed: u64, mut each: impl FnMut(&mut Cluster)) {
    (cluster.random.0, cluster.delay) = (seed, (MS, 40 * MS));
    cluster.start(3);
    for _ in 0..500 {
        each(cluster);
        cluster.run(MS);
    }
}

#[test]
fn random_grants_during_a_recount_leave_exactly_the_rest_in_the_slices() {
    spillgate_seeds::run(0..100, |seed| {
        let (mut cluster, mut left) = (three_nodes(Algorithm::FixedWindow, "9000/365d"), 9000);
        join(&mut cluster, seed, |cluster| {
            let i = cluster.random.below(4) as usize;
            // a large request sets pieces in motion
            let cost = if cluster.random.below(40) == 0 { 3500 } else { 1 };
            left -= if cluster.check(i, "k", cost).allowed { cost.cast_signed() } else { 0 };
        });
        cluster.run(2 * SECOND);
        let slices =
            (0..4).map(|i| cluster.node(i).audit().slice(API, "k", cluster.present(i)).unwrap().level.as_f64());
        assert_eq!(slices.sum::<f64>().round() as i64, left, "seed {seed}");
    });
}

/// Each node takes all that its slice holds at some moments, so that a token that exists twice is granted twice.
#[test]
fn random_recounts_never_put_the_same_tokens_into_closed_and_new_slices() {
    spillgate_seeds::run(0..300, |seed| {
        let rate = ["1200/365d", "1200/200ms"][seed as usize / 4 % 2];
        let mut cluster = three_nodes(Algorithm::ALL[seed as usize % 4], rate);
        let (mut grants, rule) = (Grants::default(), cluster.limits.find("api").unwrap().rule().clone());
        join(&mut cluster, seed, |cluster| {
            let i = cluster.random.below(4) as usize;
            let is_due = cluster.node(i).summary().is_closed || cluster.random.below(30) == 0;
            let (cost, has_begun) = (held(cluster, i), (0..4).any(|i| cluster.node(i).summary().is_closed));
            if is_due && (has_begun || !grants.0.is_empty()) && cost > 0 && cluster.check(i, "k", cost).allowed {
                grants.0.push((cluster.present(i).wall, cost));
            }
        });
        assert_eq!(grants.over(&rule), 0.0, "seed {seed}");
    });
}

/// A piece is in transit while its receiver closes.
#[test]
fn random_pieces_never_enter_a_closed_slice() {
    spillgate_seeds::run(0..100, |seed| {
        let (mut cluster, mut least) = (three_nodes(Algorithm::FixedWindow, "1200/365d"), [u32::MAX; 4]);
        join(&mut cluster, seed, |cluster| {
            for (i, least) in least.iter_mut().enumerate() {
                let is_closed = cluster.node(i).summary().is_closed;
                if !is_closed && cluster.random.below(40) == 0 && held(cluster, i) < 1200 {
                    cluster.check(i, "k", 1200);
                }
                let share = cluster.node(i).audit().slice(API, "k", cluster.present(i)).unwrap().share;
                assert!(!is_closed || share <= *least, "seed {seed}");
                *least = if is_closed { share } else { u32::MAX };
            }
        });
    });
}

/// Node 1 divides, and does not hear that node 0 has.
#[test]
fn the_counters_of_a_departed_node_stay_until_all_members_finish_the_recount() {
    let mut cluster = three_nodes(Algorithm::FixedWindow, "900/365d");
    assert!(cluster.check(2, "k", 100).allowed);
    cluster.run(100 * MS);
    cluster.begin_leaving(2);
    cluster.run_until(|cluster| cluster.node(1).summary().members == 2);
    let counts = |cluster: &Cluster| cluster.explain(1, "k").unwrap().replicas.len();
    cluster.hold(0, 1);
    cluster.run(2 * SECOND);
    assert_eq!(counts(&cluster), 2);
    cluster.heal();
    cluster.run(2 * SECOND);
    assert_eq!((counts(&cluster), cluster.remaining(1, "k")), (1, 800));
}

/// Node 2 does not hear node 3, so it can't tell which counts that node lacks.
#[test]
fn a_recount_closes_no_slice_before_all_members_have_sent_the_missing_counts() {
    let mut cluster = three_nodes(Algorithm::FixedWindow, "900/365d");
    cluster.hold(3, 2);
    cluster.start(3);
    cluster.run(500 * MS);
    assert!((0..4).all(|i| !cluster.node(i).summary().is_closed));
    assert_eq!(held(&cluster, 0), 300);
}

/// Node 0 has closed and widened its slices by the time that node 1 could close.
#[test]
fn a_node_that_closes_its_slices_late_starts_another_recount_round() {
    let mut rounds = Vec::new();
    for moment in 0..20 {
        let mut cluster = three_nodes(Algorithm::TokenBucket, "900/s");
        cluster.start(3);
        cluster.run(moment * MS / 2);
        cluster.hold(2, 1);
        cluster.run(FORGET / 2);
        let is_late = cluster.node(0).summary().is_closed && !cluster.node(1).summary().is_closed;
        cluster.heal();
        cluster.settle();
        let round = cluster.node(1).audit().members().0.listing(cluster.present(1).at).round;
        rounds.extend(is_late.then_some(round));
    }
    assert!(!rounds.is_empty() && rounds.iter().all(|round| *round > 0), "{rounds:?}");
}
