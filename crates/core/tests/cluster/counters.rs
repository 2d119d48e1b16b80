//! Tests that grants, refunds and resets count in the whole cluster, whichever node receives them.

use proptest::prelude::*;
use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Accuracy, Algorithm};

use crate::draw_and_test;
use crate::network::{Cluster, MS, SECOND, limit, limits};

const KEY: &str = "k";

fn refund(cluster: &mut Cluster, i: usize, tokens: u64) -> u64 {
    let refunded = cluster.call(i, |node, now, _| node.refund(LimitRef::Named("api"), KEY, tokens, now));
    cluster.call(i, |node, now, output| node.flush(now, output));
    refunded.expect("a limit").refunded
}

fn reset(cluster: &mut Cluster, i: usize) {
    cluster.call(i, |node, now, _| node.reset(LimitRef::Named("api"), KEY, now)).expect("a limit");
    cluster.call(i, |node, now, output| node.flush(now, output));
}

/// The grants and refunds of node `of`, as far as node `i` knows them.
fn counted(cluster: &Cluster, i: usize, of: usize) -> Option<(u64, u64)> {
    let replicas = cluster.explain(i, KEY)?.replicas;
    let count = replicas.iter().find(|count| count.replica == *cluster.node(of).replica())?;
    Some((count.granted, count.refunded))
}

/// Takes all tokens that are left, one by one at a single node. Returns how many there were.
fn drain(cluster: &mut Cluster, i: usize) -> u64 {
    (0..1000).take_while(|_| cluster.request(i, KEY, 1, 100 * MS).allowed).count() as u64
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Ask(usize, u64),
    /// Refunds this part of the granted tokens.
    Refund(usize, f64),
    Pass(u64),
    Lose(usize, usize),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        4 => (0..3usize, 1..20u64).prop_map(|(i, cost)| Event::Ask(i, cost)),
        2 => (0..3usize, 0.0..=1.0f64).prop_map(|(i, part)| Event::Refund(i, part)),
        3 => prop_oneof![0..3u64, 0..700u64].prop_map(Event::Pass),
        1 => (0..3usize, 0..2usize).prop_map(|(i, step)| Event::Lose(i, (i + 1 + step) % 3)),
    ];
    prop::collection::vec(event, 1..40)
}

/// Plays the events on a limit of `quota` tokens. Returns the tokens that were granted and not refunded.
fn play(cluster: &mut Cluster, quota: u64, events: &[Event]) -> Result<u64, TestCaseError> {
    let mut net = 0;
    for event in events {
        match *event {
            Event::Ask(i, cost) => net += if cluster.request(i, KEY, cost, 0).allowed { cost } else { 0 },
            Event::Refund(i, part) => {
                let tokens = (net as f64 * part) as u64;
                refund(cluster, i, tokens);
                net -= tokens;
            }
            Event::Pass(ms) => cluster.run(ms * MS),
            Event::Lose(a, b) => cluster.lose(a, b),
        }
        prop_assert!(net <= quota, "{net} of {quota} tokens granted");
    }
    Ok(net)
}

#[test]
fn random_events_leave_all_nodes_with_the_same_counts() {
    spillgate_seeds::run(0..60, |seed| {
        draw_and_test(seed, &(0..4usize, any::<bool>(), events()), |(which, gossip, events)| {
            let accuracy = if gossip { Accuracy::Gossip } else { Accuracy::default() };
            let mut cluster = Cluster::formed(3, limits(limit(Algorithm::ALL[which], "1000/d", accuracy)));
            let net = play(&mut cluster, 1000, &events)?;
            cluster.run(4 * SECOND);
            let refunds = events.iter().any(|event| matches!(event, Event::Refund(..)));
            for event in events.iter().filter(|_| net > 0) {
                let Event::Ask(of, _) = *event else { continue };
                let mut all: Vec<_> = (0..3).map(|i| counted(&cluster, i, of)).collect();
                // if all tokens were refunded, a node that had no entry for the key has no counters
                all.retain(|count| count.is_some_and(|count| count != (0, 0)) || !refunds);
                prop_assert!(all.windows(2).all(|pair| pair[0] == pair[1]), "of node {of}: {all:?}");
            }
            if !refunds {
                let left = [0, 1, 2].map(|i| cluster.remaining(i, KEY));
                prop_assert_eq!(left, [1000 - net; 3]);
            }
            Ok(())
        });
    });
}

/// Refunds are for a part of the tokens or all of them, at the node that granted them or at another.
#[test]
fn random_refunds_can_be_granted_again() {
    spillgate_seeds::run(0..60, |seed| {
        draw_and_test(seed, &(0..4usize, events()), |(which, events)| {
            let mut cluster = Cluster::formed(3, limits(limit(Algorithm::ALL[which], "100/d", Accuracy::Strict)));
            let net = play(&mut cluster, 100, &events)?;
            cluster.run(2 * SECOND);
            prop_assert_eq!(drain(&mut cluster, 1), 100 - net);
            Ok(())
        });
    });
}

#[test]
fn a_refund_returns_no_more_than_was_used() {
    for algorithm in Algorithm::ALL {
        let mut cluster = Cluster::formed(3, limits(limit(algorithm, "100/d", Accuracy::Strict)));
        assert_eq!(refund(&mut cluster, 0, 50), 0, "{algorithm:?}: nothing was used");
        // wait until the refund has passed all nodes, any of which may lack tokens
        cluster.run(100 * MS);
        assert!(cluster.request(0, KEY, 10, 0).allowed);
        cluster.run(SECOND);
        assert_eq!(refund(&mut cluster, 1, 1000), 10, "{algorithm:?}");
        cluster.run(SECOND);
        assert_eq!(drain(&mut cluster, 2), 100, "{algorithm:?}");
    }
}

#[test]
fn after_a_reset_the_nodes_share_exactly_the_whole_limit_again() {
    for algorithm in Algorithm::ALL {
        for accuracy in [Accuracy::Strict, Accuracy::Gossip] {
            let mut cluster = Cluster::formed(3, limits(limit(algorithm, "100/d", accuracy)));
            for round in 0..3 {
                assert_eq!(drain(&mut cluster, round), 100, "{algorithm:?}, {accuracy:?}, round {round}");
                cluster.run(SECOND);
                reset(&mut cluster, (round + 1) % 3);
                cluster.run(SECOND);
                assert_eq!([0, 1, 2].map(|i| cluster.remaining(i, KEY)), [100; 3], "{algorithm:?}, {accuracy:?}");
            }
        }
    }
}

/// At first, the others don't receive the messages of the node that resets the key.
#[test]
fn a_reset_reaches_nodes_that_were_cut_off() {
    let mut cluster = Cluster::formed(3, limits(limit(Algorithm::TokenBucket, "100/d", Accuracy::Strict)));
    assert_eq!(drain(&mut cluster, 0), 100);
    cluster.run(SECOND);
    (1..3).for_each(|i| cluster.cut(0, i));
    reset(&mut cluster, 0);
    cluster.run(SECOND);
    cluster.heal();
    cluster.run(SECOND);
    assert_eq!(drain(&mut cluster, 1), 100);
}

/// Nodes drop a key that is full again at different times, and then forget its resets.
#[test]
fn a_reset_counts_once_even_if_a_node_has_dropped_the_key() {
    for seed in 0..6 {
        let mut cluster = Cluster::new(2, limits(limit(Algorithm::FixedWindow, "100/m", Accuracy::Strict)));
        cluster.random.0 = seed;
        cluster.start_all(&[Default::default(), Default::default()]);
        assert_eq!(drain(&mut cluster, 0), 100);
        reset(&mut cluster, 0);
        let dropped = loop {
            cluster.run(MS);
            if let Some(i) = (0..2).find(|i| cluster.node(*i).table().is_empty()) {
                break i;
            }
        };
        assert_eq!(drain(&mut cluster, dropped), 100, "seed {seed}");
        reset(&mut cluster, dropped);
        cluster.run(SECOND / 10);
        assert_eq!(drain(&mut cluster, 1 - dropped), 100, "seed {seed}, after another reset");
    }
}

/// A node drops an idle key, so the count that it reports to others starts at zero again.
#[test]
fn recent_grants_are_counted_since_the_key_was_last_idle() {
    let mut cluster = Cluster::formed(2, limits(limit(Algorithm::TokenBucket, "60/m", Accuracy::Strict)));
    for tokens in [4, 5] {
        assert!(cluster.request(0, KEY, tokens, SECOND).allowed);
        cluster.run(550 * MS);
        for i in 0..2 {
            let replicas = cluster.explain(i, KEY).expect("the key is not full").replicas;
            let of = |node: usize| replicas.iter().find(|count| count.replica == *cluster.node(node).replica());
            assert_eq!(of(0).map(|count| u64::from(count.recent)), Some(tokens), "{replicas:?}");
            assert_eq!(of(1).map_or(0, |count| count.recent), 0);
        }
        cluster.run(30 * SECOND);
        assert!(cluster.explain(0, KEY).is_none());
    }
}

/// During a partition, one node grants tokens of a window that has ended when the nodes meet again.
#[test]
fn a_late_report_of_an_earlier_window_takes_nothing_from_the_current_one() {
    for (seed, algorithm) in (0..20).flat_map(|seed| [(seed, Algorithm::FixedWindow), (seed, Algorithm::SlidingWindow)])
    {
        let mut cluster = Cluster::formed(2, limits(limit(algorithm, "100/2s", Accuracy::Strict)));
        cluster.random.0 = seed;
        cluster.cut(0, 1);
        cluster.cut(1, 0);
        let (first, second) = if seed % 4 < 2 { (0, 1) } else { (1, 0) };
        // in every second run, the nodes already count each other as silent
        cluster.run(seed % 2 * SECOND);
        assert!(cluster.request(first, KEY, 40, 0).allowed);
        while cluster.remaining(first, KEY) < 100 {
            cluster.run(10 * MS);
        }
        assert!(cluster.request(second, KEY, 30, 0).allowed);
        cluster.heal();
        cluster.run(SECOND);
        assert_eq!([0, 1].map(|i| cluster.remaining(i, KEY)), [70; 2], "{algorithm:?}, seed {seed}");
    }
}

#[test]
fn a_single_node_drops_full_keys_and_counts_no_loss() {
    let mut cluster = Cluster::new(1, limits(limit(Algorithm::TokenBucket, "100/s", Accuracy::Strict)));
    cluster.max_keys = 10;
    cluster.start(0);
    for key in 0..20 {
        assert!(cluster.check(0, &key.to_string(), 1).allowed);
        cluster.run(SECOND);
    }
    assert_eq!((cluster.node(0).table().len(), cluster.node(0).table().evictions()), (10, 0));
    cluster.run(61 * SECOND);
    assert_eq!(cluster.node(0).table().len(), 0);
}

#[test]
fn a_refund_of_all_tokens_during_a_partition_also_returns_the_part_of_a_token_that_a_peer_lacks() {
    // a share that is lent or returned takes a part of the used tokens along
    for (borrowed, used) in [0, 57, 99].into_iter().flat_map(|borrowed| (1..=3).map(move |used| (borrowed, used))) {
        let mut cluster = Cluster::formed(2, limits(limit(Algorithm::TokenBucket, "100/365d", Accuracy::Strict)));
        assert!(cluster.request(0, KEY, borrowed, SECOND).allowed);
        assert_eq!(refund(&mut cluster, 0, borrowed), borrowed);
        for _ in 0..used {
            cluster.run(100 * MS);
            assert!(cluster.request(0, KEY, 1, 0).allowed);
        }
        cluster.run(10 * SECOND);
        cluster.isolate(0);
        cluster.run(SECOND);
        assert_eq!(refund(&mut cluster, 0, used), used);
        assert!(cluster.request(0, KEY, 30, 0).allowed);
        cluster.heal();
        cluster.run(5 * SECOND);
        assert_eq!(drain(&mut cluster, 0), 70, "{borrowed} borrowed, {used} used");
    }
}
