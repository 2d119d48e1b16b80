//! Nodes without peers refund and reset while Redis is down. Redis gets each change once.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, until};
use spillgate_harness::nodes::member;
use spillgate_harness::redis_node::{ALWAYS, LIMITS, all_decide, check, start};
use spillgate_harness::redis_server::Redis;
use tempfile::TempDir;

use super::rollback::{QUOTA, all_have};

const LIMITS_USED: [&str; 3] = [QUOTA, "token-bucket", "sliding-window"];

/// A node with a disk. It is the only member of its cluster, or has none.
async fn with_disk(redis: &Redis, is_cluster: bool) -> Daemon {
    let (directory, limits) = (Arc::new(TempDir::new().unwrap()), format!("{LIMITS}{}", redis.section(ALWAYS)));
    let mut setup = if is_cluster { member(&directory, "a", &limits) } else { Setup::single(&limits) };
    setup.node = format!("data_dir = {:?}", directory.path().join("data"));
    let daemon = Daemon::start(&directory, setup).await;
    until("the node is ready", async || daemon.ready().await).await;
    all_decide(std::slice::from_ref(&daemon), "redis").await;
    daemon
}

async fn stop_with_data(redis: &mut Redis, daemons: &[Daemon]) {
    redis.ask::<()>(&["SAVE"]).await;
    redis.kill().await;
    all_decide(daemons, "degraded").await;
}

async fn restart(daemons: &mut Vec<Daemon>) {
    let mut daemon = daemons.remove(0);
    daemon.stop().await;
    daemons.insert(0, daemon.restart().await);
    until("the node is ready", async || daemons[0].ready().await).await;
}

async fn assert_left(daemon: &Daemon, expected: [(&str, u64); 2]) {
    for (limit, (key, left)) in LIMITS_USED.into_iter().flat_map(|limit| expected.map(|one| (limit, one))) {
        assert_eq!(check(daemon, limit, key, 0).await["remaining"], left, "{key} under {limit}");
    }
}

async fn change_and_restart(is_cluster: bool) {
    let mut redis = Redis::start().await;
    let mut daemons = vec![with_disk(&redis, is_cluster).await];
    for limit in LIMITS_USED {
        check(&daemons[0], limit, "refund", 50).await;
        check(&daemons[0], limit, "reset", 50).await;
    }

    stop_with_data(&mut redis, &daemons).await;
    for cost in [30, 10] {
        for limit in LIMITS_USED {
            daemons[0].post("/v1/refund", json!({"limit": limit, "key": "refund", "cost": cost})).await.unwrap();
            daemons[0].post("/v1/reset", json!({"limit": limit, "key": "reset"})).await.unwrap();
            daemons[0].post("/v1/charge", json!({"limit": limit, "key": "reset", "cost": 7})).await.unwrap();
        }
        restart(&mut daemons).await;
    }

    let snapshot = daemons[0].directory.path().join("data/spillgate.snapshot");
    let with_handovers = std::fs::read(&snapshot).unwrap();
    redis.start_again().await;
    all_decide(&daemons, "redis").await;
    assert_left(&daemons[0], [("refund", 50), ("reset", 53)]).await;

    // the node crashes before its next snapshot, and so reports the same changes again
    for limit in LIMITS_USED {
        check(&daemons[0], limit, "refund", 20).await;
        check(&daemons[0], limit, "reset", 20).await;
    }
    daemons[0].kill().await;
    std::fs::write(&snapshot, with_handovers).unwrap();
    let daemons = [daemons.remove(0).restart().await];
    until("the node is ready", async || daemons[0].ready().await).await;
    all_decide(&daemons, "redis").await;
    assert_left(&daemons[0], [("refund", 30), ("reset", 33)]).await;
}

#[tokio::test]
async fn refunds_and_resets_of_a_single_node_survive_its_restarts() {
    change_and_restart(false).await;
}

#[tokio::test]
async fn refunds_and_resets_of_a_cluster_of_one_node_survive_its_restarts() {
    change_and_restart(true).await;
}

async fn post(daemon: &Daemon, route: &str, key: &str, cost: u64) {
    let mut body = json!({"limit": QUOTA, "key": key});
    if cost > 0 {
        body["cost"] = json!(cost);
    }
    daemon.post(&format!("/v1/{route}"), body).await.unwrap();
}

#[tokio::test]
async fn refunds_and_resets_that_reach_redis_late_keep_the_newer_changes_of_another_node() {
    for is_other_new in [false, true] {
        let mut redis = Redis::start().await;
        let mut daemons = vec![with_disk(&redis, false).await, start("b", &redis.section(ALWAYS)).await];
        check(&daemons[1], QUOTA, "reset", 50).await;
        check(&daemons[0], QUOTA, "refund", 50).await;

        stop_with_data(&mut redis, &daemons).await;
        post(&daemons[0], "reset", "reset", 0).await;
        post(&daemons[0], "charge", "reset", 2).await;
        post(&daemons[0], "refund", "refund", 40).await;

        let mut late = daemons.remove(0);
        late.stop().await;
        if is_other_new {
            daemons[0].stop().await;
            // Redis itself notices an outage of a second
            let failed = Instant::now();
            until("the outage has lasted", async || failed.elapsed() > Duration::from_millis(1100)).await;
        }

        redis.start_again().await;
        if is_other_new {
            daemons[0] = start("c", &redis.section(ALWAYS)).await;
        }
        all_decide(&daemons, "redis").await;
        post(&daemons[0], "reset", "refund", 0).await;
        for key in ["reset", "refund"] {
            check(&daemons[0], QUOTA, key, 5).await;
        }

        daemons.insert(0, late.restart().await);
        all_decide(&daemons, "redis").await;
        all_have(&daemons, &[("reset", 53), ("refund", 55)]).await;
    }
}

#[tokio::test]
async fn a_refund_during_an_unnoticed_outage_reaches_the_emptied_redis_once_after_a_restart() {
    let mut redis = Redis::start().await;
    let (mut refunding, other) = (with_disk(&redis, false).await, start("b", &redis.section(ALWAYS)).await);
    check(&refunding, QUOTA, "k", 30).await;
    check(&other, QUOTA, "k", 10).await;
    redis.kill().await;
    post(&refunding, "refund", "k", 5).await;
    refunding.stop().await;
    redis.start_again().await;
    until("Redis has the total again", async || !redis.ask::<Vec<String>>(&["KEYS", "*:{k}:*"]).await.is_empty()).await;
    let daemons = [refunding.restart().await, other];
    all_decide(&daemons, "redis").await;
    all_have(&daemons, &[("k", 25)]).await;
}
