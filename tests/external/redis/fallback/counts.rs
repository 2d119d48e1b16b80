//! What Redis has granted counts once, and only until it is refilled.

use std::time::Duration;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, meet, until};
use spillgate_harness::nodes::{exhaust, meet_behind, spend};
use spillgate_harness::redis_node::{LIMITS, check, mode};
use spillgate_harness::redis_server::Redis;
use spillgate_harness::relay::{Path, Relay};
use tokio::time::Instant;

use super::{FALLBACK, all_ask, all_decide, limits};
use crate::redis::agreement::SLOW_LIMITS;

/// c stays cut off. So the other nodes can't agree on what all have counted between the two times when they use Redis.
#[tokio::test]
async fn a_second_partition_reports_no_grant_to_redis_twice() {
    let redis = Redis::start().await;
    let mut relay = Relay::new(10);
    let daemons = meet_behind(&mut relay, &["a", "b", "c"], &limits(&redis)).await;
    relay.split(&["a", "b"], &["c"]);
    relay.split(&["a"], &["b"]);
    all_ask(&daemons).await;
    assert_eq!(check(&daemons[0], "api", "k", 30).await["remaining"], 70);
    assert_eq!(check(&daemons[1], "api", "k", 10).await["remaining"], 60);
    for (from, to) in [("a", "b"), ("b", "a")] {
        relay.set(from, to, Path::default());
    }
    all_decide(&daemons[..2], "local").await;
    relay.split(&["a"], &["b"]);
    all_ask(&daemons).await;
    for daemon in &daemons {
        assert_eq!(check(daemon, "api", "k", 0).await["remaining"], 60, "{}", daemon.name);
    }
    assert_eq!(exhaust(&daemons, "k").await, 60);
}

#[tokio::test]
async fn a_lease_that_two_cut_off_nodes_settle_counts_once() {
    let (redis, mut relay) = (Redis::start().await, Relay::new(3));
    let daemons = meet_behind(&mut relay, &["a", "b", "c"], &format!("{LIMITS}{}", redis.section(FALLBACK))).await;
    let has_used = async |node: usize, limit: &str, key: &str, used: u64| {
        let route = format!("/v1/keys/{limit}/{key}");
        until(&format!("{route} has used {used}"), async || daemons[node].get(&route).await["used"] == used).await;
    };

    let mut cases = SLOW_LIMITS.map(|limit| [(limit, "ab", [0, 1]), (limit, "ba", [1, 0])]).concat();
    cases.extend([("calendar-window", "bc", [1, 2]), ("calendar-window", "cb", [2, 1])]);
    let mut routes = Vec::new();
    for (limit, key, _) in &cases {
        let leased = daemons[0].post("/v1/leases", json!({"limit": limit, "key": key, "cost": 15})).await.unwrap();
        let route = format!("/v1/leases/{}", leased["lease"].as_str().unwrap());
        for (node, daemon) in daemons.iter().enumerate() {
            has_used(node, limit, key, 15).await;
            until("the lease is known", async || daemon.post(&format!("{route}/renew"), json!({})).await.is_ok()).await;
        }
        routes.push(route);
    }

    relay.split(&["a"], &["b", "c"]);
    relay.split(&["b"], &["c"]);
    all_ask(&daemons).await;
    let settled = cases.iter().zip(&routes).map(async |((limit, key, nodes), route)| {
        for (node, left) in nodes.iter().zip([3, 0]) {
            daemons[*node].post(&format!("{route}/settle"), json!({"cost": 3})).await.unwrap();
            has_used(*node, limit, key, left).await;
        }
    });
    futures_util::future::join_all(settled).await;

    relay.heal();
    meet(&daemons).await;
    all_decide(&daemons, "local").await;
    for (limit, key, _) in cases {
        for node in 0..daemons.len() {
            has_used(node, limit, key, 3).await;
        }
    }
}

#[tokio::test]
async fn grants_during_a_fallback_do_not_carry_into_the_next_window() {
    let redis = Redis::start().await;
    let mut relay = Relay::new(6);
    let window = "[[limit]]\nname = \"api\"\nalgorithm = \"fixed-window\"\nrate = \"100/8s\"\n[[limit]]\nname = \"long\"\nalgorithm = \"sliding-window\"\nrate = \"100/300d\"\n";
    let daemons = meet_behind(&mut relay, &["a", "b"], &format!("{window}{}", redis.section(FALLBACK))).await;
    relay.split(&["a"], &["b"]);
    all_ask(&daemons).await;
    assert_eq!(check(&daemons[0], "api", "k", 60).await["allowed"], true);
    assert_eq!(check(&daemons[0], "long", "k", 30).await["remaining"], 70);
    assert_eq!(check(&daemons[1], "long", "k", 20).await["remaining"], 50);
    let number = async |daemon: &Daemon| daemon.get("/v1/keys/api/k").await["window"].as_u64();
    let then = number(&daemons[0]).await.unwrap();
    until("the window is over", async || number(&daemons[0]).await.is_none_or(|n| n > then)).await;
    let spent = check(&daemons[1], "api", "k", 40).await;
    assert_eq!((&spent["allowed"], &spent["remaining"]), (&json!(true), &json!(60)), "a new window: {spent}");
    relay.heal();
    meet(&daemons).await;
    for daemon in &daemons {
        until("they have counted the long one", async || daemon.get("/v1/keys/long/k").await["level"] == 50.0).await;
        let (level, now) = (daemon.level("k").await, number(daemon).await);
        // no grant of the past window is left: the level is 60 while the second window lasts, and 100 after it
        assert!(level == 60.0 || level == 100.0, "{level} in {now:?} after {then}");
    }
}

/// While Redis decides, one node uses the full rate for some time. The other, idle node must not have to pay for that
/// afterwards.
#[tokio::test]
async fn tokens_refilled_during_a_fallback_leave_no_debt_after_the_partition() {
    let redis = Redis::start().await;
    let mut relay = Relay::new(7);
    let quick = "[[limit]]\nname = \"api\"\nrate = \"500/s\"\nburst = 500\n";
    let daemons = meet_behind(&mut relay, &["a", "b"], &format!("{quick}{}", redis.section(FALLBACK))).await;
    // b is the only node with demand, so b assumes that a uses almost nothing
    spend(&daemons[1], "k", 5).await;
    relay.split(&["a"], &["b"]);
    all_ask(&daemons).await;
    let (begun, mut granted) = (Instant::now(), 0);
    while granted < 3000 && begun.elapsed() < Duration::from_secs(20) {
        granted += 100 * u64::from(check(&daemons[0], "api", "k", 100).await["allowed"] == true);
    }
    assert_eq!(granted, 3000);
    relay.heal();
    let mut lowest = f64::INFINITY;
    until("they have met", async || {
        for daemon in &daemons {
            lowest = lowest.min(daemon.level("k").await);
        }
        mode(&daemons[0]).await == "local" && mode(&daemons[1]).await == "local"
    })
    .await;
    // allows a tenth of the bucket for requests in transit
    assert!(lowest > -50.0, "a debt of {lowest} tokens");
}
