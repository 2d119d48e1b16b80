//! When a node switches to Redis and back, and that the nodes keep one limit meanwhile.

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, meet, until};
use spillgate_harness::nodes::{all_see, exhaust, meet_behind, member, spend};
use spillgate_harness::redis_node::{check, metric, mode, outcome};
use spillgate_harness::redis_server::Redis;
use spillgate_harness::relay::Relay;
use tempfile::TempDir;

use super::{SLACK, all_ask, all_decide, limits, redis_of};

/// The tokens of `key` that each node has granted according to `daemon`, by node name.
async fn counted(daemon: &Daemon, key: &str) -> Vec<(String, u64)> {
    let replicas = daemon.get(&format!("/v1/keys/api/{key}")).await["replicas"].clone();
    let count = |r: &Value| (r["node"].as_str().unwrap().to_owned(), r["granted"].as_u64().unwrap());
    let mut counts: Vec<_> = replicas.as_array().unwrap().iter().map(count).collect();
    counts.sort();
    counts
}

#[tokio::test]
async fn both_sides_of_a_partition_share_one_limit_in_redis_and_count_it_once_after_healing() {
    let redis = Redis::start().await;
    let mut relay = Relay::new(1);
    let daemons = meet_behind(&mut relay, &["a", "b"], &limits(&redis)).await;
    all_decide(&daemons, "local").await;
    spend(&daemons[0], "k", 20).await;
    all_see(&daemons, "k", 80.0).await;
    assert_eq!(redis.used("k", "api").await, 0.0, "nobody asks Redis while they hear of each other");

    relay.split(&["a"], &["b"]);
    all_ask(&daemons).await;
    for daemon in &daemons {
        assert_eq!(metric(daemon, "spillgate_mode{mode=\"redis\"}").await, 1);
        assert_eq!(metric(daemon, "spillgate_mode{mode=\"local\"}").await, 0);
    }
    // the first request tells Redis what was granted before; then each node uses what the other leaves
    assert_eq!(check(&daemons[0], "api", "k", 30).await["remaining"], 50);
    assert_eq!(check(&daemons[1], "api", "k", 10).await["remaining"], 40);
    assert_eq!(check(&daemons[0], "api", "k", 5).await["remaining"], 35);
    assert_eq!(check(&daemons[0], "api", "other", 60).await["remaining"], 40);

    relay.heal();
    meet(&daemons).await;
    all_decide(&daemons, "local").await;
    all_see(&daemons, "k", 35.0).await;
    all_see(&daemons, "other", 40.0).await;

    // the second time, Redis hears only of the grants that it did not make itself
    spend(&daemons[1], "other", 10).await;
    all_see(&daemons, "other", 30.0).await;
    relay.split(&["a"], &["b"]);
    all_ask(&daemons).await;
    assert_eq!(check(&daemons[0], "api", "other", 5).await["remaining"], 25);

    relay.heal();
    meet(&daemons).await;
    all_decide(&daemons, "local").await;
    all_see(&daemons, "other", 25.0).await;
    let counts = counted(&daemons[0], "k").await;
    assert_eq!(counts, counted(&daemons[1], "k").await);

    // the nodes grant no more than is left
    let rest = exhaust(&daemons, "k").await;
    assert!((30..=35 + SLACK).contains(&rest), "{rest}");

    for daemon in &daemons {
        let redis = redis_of(daemon).await;
        assert_eq!((&redis["switched_over"], &redis["switched_back"]), (&json!(2), &json!(2)));
        assert_eq!(metric(daemon, "spillgate_redis_switches_total{to=\"redis\"}").await, 2);
        assert_eq!(metric(daemon, "spillgate_redis_switches_total{to=\"local\"}").await, 2);
        until("it is logged", async || daemon.logged("Redis decides from now on") >= 2).await;
        assert_eq!(daemon.logged("Redis decides from now on"), 2, "{}", daemon.log());
        until("it is logged", async || daemon.logged("the nodes decide by themselves again") >= 2).await;
        assert_eq!(daemon.logged("the nodes decide by themselves again"), 2);
    }
}

#[tokio::test]
async fn cut_off_nodes_that_spend_at_once_never_spend_more_than_the_limit() {
    let redis = Redis::start().await;
    let mut relay = Relay::new(2);
    let daemons = meet_behind(&mut relay, &["a", "b", "c"], &limits(&redis)).await;
    // a node that connected late may have used Redis meanwhile
    all_decide(&daemons, "local").await;
    // until they notice the partition, they decide by themselves
    relay.split(&["a"], &["b"]);
    relay.split(&["a", "b"], &["c"]);
    let before = exhaust(&daemons[..1], "early").await;
    all_ask(&daemons).await;
    assert_eq!(exhaust(&daemons, "k").await, 100);
    let after = exhaust(&daemons, "early").await;
    assert_eq!(before + after, 100, "{before} before, {after} after");
    relay.heal();
    meet(&daemons).await;
    all_decide(&daemons, "local").await;
    for key in ["k", "early"] {
        for daemon in &daemons {
            // it never counts fewer grants than there were; it may count a few more, because the tokens of two silent
            // peers are divided and rounded
            until(&format!("{} has counted all of {key}", daemon.name), async || {
                (-4.5..0.5).contains(&daemon.level(key).await)
            })
            .await;
        }
        // if a peer responds late, a node may use its part of the allowed overshoot
        assert!(exhaust(&daemons, key).await <= SLACK);
    }
}

#[tokio::test]
async fn the_last_surviving_node_gets_the_whole_limit_through_redis() {
    let redis = Redis::start().await;
    let mut relay = Relay::new(4);
    let mut daemons = meet_behind(&mut relay, &["a", "b", "c"], &limits(&redis)).await;
    daemons[2].kill().await;
    daemons[1].kill().await;
    daemons.truncate(1);
    all_ask(&daemons).await;
    assert_eq!(exhaust(&daemons, "k").await, 100);
    assert!(outcome(&daemons[0], "allowed").await >= 100);
}

#[tokio::test]
async fn a_node_with_unreachable_seeds_falls_back_to_redis_and_one_without_seeds_does_not() {
    let redis = Redis::start().await;
    let directory = Arc::new(TempDir::new().unwrap());
    let nowhere = Setup {
        seeds: vec!["127.0.0.1:1".to_owned()],
        cluster: "join_timeout = '2s'".to_owned(),
        ..member(&directory, "a", &limits(&redis))
    };
    let lost = Daemon::start(&directory, nowhere).await;
    let first = Daemon::start(&directory, member(&directory, "b", &limits(&redis))).await;
    until("it asks Redis", async || lost.ready().await && mode(&lost).await == "redis").await;
    assert_eq!(check(&lost, "api", "k", 30).await["remaining"], 70);
    assert!((redis.used("k", "api").await - 30.0).abs() < 0.01);
    assert_eq!(mode(&first).await, "local");
}
