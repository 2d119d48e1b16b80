//! Tests of limits with only a few tokens, under default settings.

use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, OverrideSpec};

use crate::network::{Cluster, MS, SECOND, limit, limits};

fn bucket(nodes: usize, rate: &str) -> Cluster {
    Cluster::formed(nodes, limits(limit(Algorithm::TokenBucket, rate, Accuracy::default())))
}

#[test]
fn a_slow_limit_grants_no_extra_token_beside_a_paused_node() {
    for (rate, tokens) in [("1/d", 1), ("2/90d", 2), ("5/m", 5), ("19/h", 19)] {
        for paused in 0..4 {
            let mut cluster = bucket(4, rate);
            assert!(cluster.request(paused, "k", tokens, 0).allowed);
            cluster.pause(paused, 2 * SECOND);

            let others = Vec::from_iter((0..4).filter(|i| *i != paused));
            assert_eq!(cluster.exhaust(&others, "k"), 0, "{rate}, beside node {paused}");
        }
    }
}

#[test]
fn a_user_who_has_rested_gets_all_tokens_that_remain() {
    for (nodes, tokens) in [(2, 5), (3, 5), (5, 5), (9, 5), (3, 3), (4, 2), (3, 10), (12, 10)] {
        for node in 0..nodes {
            let mut cluster = bucket(nodes, &format!("{tokens}/m"));
            assert!(cluster.request(node, "k", 1, 0).allowed);
            cluster.run(60 * SECOND / tokens + SECOND);

            assert_eq!(cluster.remaining(node, "k"), tokens);
            let granted = (0..tokens).filter(|_| cluster.request(node, "k", 1, 0).allowed).count();
            assert_eq!(granted as u64, tokens, "{tokens}/m at node {node} of {nodes}");
        }
    }
}

#[test]
fn a_dead_node_costs_a_third_of_the_idle_keys_beside_a_large_override() {
    let large = OverrideSpec { key: "acme".to_owned(), rate: Some("100/d".parse().unwrap()), burst: None };
    let small = Limit::new("api", limit(Algorithm::TokenBucket, "1/d", Accuracy::default()), &[large]).unwrap();
    let mut cluster = Cluster::formed(3, Limits::new([small]).unwrap());
    assert_eq!(cluster.exhaust(&[0, 1, 2], "acme"), 100);
    cluster.run(6 * SECOND);

    cluster.crash(2);
    cluster.run(500 * MS);
    let served = (0..300).filter(|user| cluster.request(0, &format!("user:{user}"), 1, 0).allowed).count();
    assert!((170..=230).contains(&served), "{served} of 300");
}
