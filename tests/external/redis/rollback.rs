//! Redis returns with older data, as after a restart from its file or a failover. No change is undone, and none counts twice.

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, meet, start_cluster, until};
use spillgate_harness::redis_node::{ALWAYS, LIMITS, all_decide, check, start};
use spillgate_harness::redis_server::Redis;

/// A key for each kind of change, and what the change leaves of 60 tokens of which 40 were used.
pub const CHANGES: [(&str, u64); 5] = [("reset", 55), ("refund", 45), ("charge", 10), ("import", 2), ("all", 14)];
pub const QUOTA: &str = "calendar-window";

async fn post(daemon: &Daemon, route: &str, body: Value) {
    daemon.post(&format!("/v1/{route}"), body).await.unwrap();
}

/// Makes each change at the second node, which has never checked these keys.
pub async fn make_changes(daemons: &[Daemon]) {
    let [a, b] = [&daemons[0], &daemons[1]];
    post(b, "reset", json!({"limit": QUOTA, "key": "reset"})).await;
    check(a, QUOTA, "reset", 5).await;
    post(b, "refund", json!({"limit": QUOTA, "key": "refund", "cost": 25})).await;
    post(b, "charge", json!({"limit": QUOTA, "key": "charge", "cost": 10})).await;
    check(a, QUOTA, "all", 15).await;
    post(b, "refund", json!({"limit": QUOTA, "key": "all", "cost": 10})).await;
    check(a, QUOTA, "all", 1).await;
    b.client().put(&format!("/v1/usage/{QUOTA}/import"), &json!({"used": 58})).await.unwrap();
}

/// Waits until all nodes respond with that many tokens for each key.
pub async fn all_have(daemons: &[Daemon], expected: &[(&str, u64)]) {
    for (daemon, (key, left)) in daemons.iter().flat_map(|daemon| expected.iter().map(move |one| (daemon, one))) {
        let has = async || check(daemon, QUOTA, key, 0).await["remaining"] == *left;
        until(&format!("{} has {left} left of the key {key}", daemon.name), has).await;
    }
}

/// Like [`all_have`], but the first response must be right. A node reports to Redis before it lets Redis decide again.
async fn all_have_at_once(daemons: &[Daemon], expected: &[(&str, u64)]) {
    for (daemon, (key, left)) in daemons.iter().flat_map(|daemon| expected.iter().map(move |one| (daemon, one))) {
        assert_eq!(check(daemon, QUOTA, key, 0).await["remaining"], *left, "the key {key} at {}", daemon.name);
    }
}

async fn restart_from_file(is_cluster: bool) {
    let mut redis = Redis::start().await;
    let daemons = match is_cluster {
        true => start_cluster(2, &format!("{LIMITS}{}", redis.section(ALWAYS))).await,
        false => vec![start("a", &redis.section(ALWAYS)).await, start("b", &redis.section(ALWAYS)).await],
    };
    all_decide(&daemons, "redis").await;
    for (key, _) in CHANGES {
        check(&daemons[0], QUOTA, key, 40).await;
    }
    redis.ask::<()>(&["SAVE"]).await;
    make_changes(&daemons).await;
    daemons[1].client().put(&format!("/v1/usage/{QUOTA}/new"), &json!({"used": 30})).await.unwrap();
    // the nodes repeat their last second in any case, so the changes must be older
    let seconds = async || redis.ask::<(u64, u64)>(&["TIME"]).await.0;
    let changed = seconds().await;
    until("two seconds have passed", async || seconds().await > changed + 2).await;
    // the second restart finds the first one's repairs in the file
    for _ in 0..2 {
        redis.kill().await;
        all_decide(&daemons, "degraded").await;
        redis.start_again().await;
        all_decide(&daemons, "redis").await;
        all_have_at_once(&daemons, &CHANGES).await;
        all_have_at_once(&daemons, &[("new", 30)]).await;
        redis.ask::<()>(&["SAVE"]).await;
    }
}

#[tokio::test]
async fn a_cluster_repeats_the_changes_that_the_file_of_redis_lacks() {
    restart_from_file(true).await;
}

#[tokio::test]
async fn nodes_that_share_only_redis_repeat_the_changes_that_its_file_lacks() {
    restart_from_file(false).await;
}

/// The second node has the newer total, and reports it after the first node has reported its import.
#[tokio::test]
async fn an_import_without_redis_is_not_replaced_by_the_total_of_another_node() {
    let mut redis = Redis::start().await;
    let daemons = [start("a", &redis.section(ALWAYS)).await, start("b", &redis.section(ALWAYS)).await];
    check(&daemons[0], QUOTA, "k", 40).await;
    post(&daemons[1], "charge", json!({"limit": QUOTA, "key": "k", "cost": 0})).await;
    redis.kill().await;
    all_decide(&daemons, "degraded").await;
    daemons[0].client().put(&format!("/v1/usage/{QUOTA}/k"), &json!({"used": 58})).await.unwrap();
    daemons[1].signal("STOP");
    redis.start_again().await;
    all_decide(&daemons[..1], "redis").await;
    daemons[1].signal("CONT");
    all_decide(&daemons, "redis").await;
    all_have_at_once(&daemons, &[("k", 2)]).await;
}

#[tokio::test]
async fn a_reset_without_redis_outlives_the_node_that_made_it() {
    let redis = Redis::start().await;
    let mut daemons = start_cluster(3, &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    all_decide(&daemons, "redis").await;
    check(&daemons[0], QUOTA, "k", 40).await;
    all_have(&daemons, &[("k", 20)]).await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "-eval", "-evalsha"]).await;
    all_decide(&daemons, "degraded").await;
    post(&daemons[2], "reset", json!({"limit": QUOTA, "key": "k"})).await;
    post(&daemons[2], "charge", json!({"limit": QUOTA, "key": "k", "cost": 5})).await;
    daemons.remove(2).stop().await;
    meet(&daemons).await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "+eval", "+evalsha"]).await;
    all_decide(&daemons, "redis").await;
    all_have(&daemons, &[("k", 55)]).await;
}
