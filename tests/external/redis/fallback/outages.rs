//! Redis stops or pauses while it decides for the nodes of a cluster.

use std::time::Duration;

use spillgate_harness::daemon::{meet, until};
use spillgate_harness::nodes::{all_see, exhaust, meet_behind, spend};
use spillgate_harness::redis_node::check;
use spillgate_harness::redis_server::Redis;
use spillgate_harness::relay::Relay;
use tokio::time::sleep;

use super::{HUNDRED, SLACK, all_ask, all_decide, asks_beside_others, limits, redis_of};

/// While Redis is paused, no node can report there that it still runs. The nodes go on all the same.
#[tokio::test]
async fn an_isolated_node_keeps_to_its_share_while_redis_is_paused() {
    let redis = Redis::start().await;
    let mut relay = Relay::new(11);
    let daemons = meet_behind(&mut relay, &["a", "b", "c"], &limits(&redis)).await;
    relay.split(&["a", "b"], &["c"]);
    asks_beside_others(&daemons[2]).await;
    redis.signal("STOP");
    let goes_on = async {
        // longer than an entry of a node in Redis is valid
        sleep(Duration::from_millis(1500)).await;
        redis.signal("CONT");
    };
    let spends = async {
        for _ in 0..50 {
            let response = check(&daemons[2], "api", "k", 60).await;
            assert_eq!(response["allowed"], false, "a third of 100 is c's: {response}");
        }
    };
    tokio::join!(goes_on, spends);
}

#[tokio::test]
async fn a_peer_that_returns_to_an_empty_redis_a_little_later_is_not_taken_for_crashed() {
    let (mut redis, mut relay) = (Redis::start().await, Relay::new(4));
    let daemons = meet_behind(&mut relay, &["a", "b"], &limits(&redis)).await;
    relay.split(&["a"], &["b"]);
    all_ask(&daemons).await;
    redis.kill().await;
    all_decide(&daemons, "degraded").await;
    daemons[1].signal("STOP");
    redis.start_again().await;
    all_decide(&daemons[..1], "redis").await;
    assert_eq!(redis_of(&daemons[0]).await["shares"], true);
    until("b counts as gone", async || redis_of(&daemons[0]).await["shares"] == false).await;
}

#[tokio::test]
async fn partitioned_nodes_that_lose_redis_share_its_last_remaining_tokens() {
    let mut redis = Redis::start().await;
    let mut relay = Relay::new(5);
    let short = redis.section("timeout = \"200ms\"");
    let daemons = meet_behind(&mut relay, &["a", "b"], &format!("{HUNDRED}{short}")).await;
    relay.split(&["a"], &["b"]);
    all_ask(&daemons).await;
    let mut granted = 0;
    for daemon in daemons.iter().chain(&daemons) {
        granted += u64::from(check(daemon, "api", "k", 30).await["allowed"] == true) * 30;
    }
    assert_eq!(granted, 90);
    // the last state that each node has heard
    for daemon in &daemons {
        assert_eq!(check(daemon, "api", "k", 0).await["remaining"], 10);
        assert_eq!(daemon.level("k").await.round(), 10.0, "Redis' word is taken for what the others have spent");
    }
    redis.kill().await;
    granted += exhaust(&daemons, "k").await;
    assert!(granted <= 100 + SLACK, "{granted}");
    relay.heal();
    meet(&daemons).await;
    all_decide(&daemons, "local").await;
    all_see(&daemons, "k", 100.0 - granted as f64).await;
}

/// The mode `always` in a cluster: Redis decides, but the nodes still exchange their counts. If Redis fails, they
/// continue with what they know.
#[tokio::test]
async fn a_cluster_in_mode_always_keeps_its_counts_by_gossip_when_redis_fails() {
    let mut redis = Redis::start().await;
    let mut relay = Relay::new(8);
    let always = redis.section("mode = \"always\"\ntimeout = \"200ms\"");
    let daemons = meet_behind(&mut relay, &["a", "b"], &format!("{HUNDRED}{always}")).await;
    all_decide(&daemons, "redis").await;
    assert_eq!(check(&daemons[0], "api", "k", 30).await["remaining"], 70);
    assert_eq!(check(&daemons[1], "api", "k", 20).await["remaining"], 50);
    all_see(&daemons, "k", 50.0).await;
    assert!((redis.used("k", "api").await - 50.0).abs() < 0.05);
    redis.kill().await;
    spend(&daemons[0], "k", 10).await;
    spend(&daemons[1], "k", 10).await;
    all_see(&daemons, "k", 30.0).await;
    redis.start_again().await;
    all_decide(&daemons, "redis").await;
    // the first request tells Redis what it has lost and what was granted without it
    for daemon in &daemons {
        assert_eq!(check(daemon, "api", "k", 0).await["remaining"], 30);
    }
    assert_eq!(exhaust(&daemons, "k").await, 30);
    all_see(&daemons, "k", 0.0).await;
}

/// A paused Redis does not know what a node grants meanwhile. That must count even if the next request goes to another
/// node. A bug granted 140 tokens of 100.
#[tokio::test]
async fn grants_made_while_redis_was_paused_count_at_other_nodes() {
    let redis = Redis::start().await;
    let mut relay = Relay::new(9);
    let always = redis.section("mode = \"always\"\ntimeout = \"200ms\"");
    let daemons = meet_behind(&mut relay, &["a", "b"], &format!("{HUNDRED}{always}")).await;
    all_decide(&daemons, "redis").await;
    spend(&daemons[0], "k", 10).await;
    spend(&daemons[1], "k", 10).await;
    redis.signal("STOP");
    all_decide(&daemons, "degraded").await;
    spend(&daemons[1], "k", 40).await;
    all_see(&daemons, "k", 40.0).await;
    redis.signal("CONT");
    all_decide(&daemons, "redis").await;
    assert_eq!(check(&daemons[0], "api", "k", 0).await["remaining"], 40);
    assert_eq!(exhaust(&daemons[..1], "k").await, 40);
}
