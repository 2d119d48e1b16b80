//! A member of a cluster stops while Redis decides one of its checks.

use serde_json::json;
use spillgate_harness::daemon::{Daemon, start_cluster, until};
use spillgate_harness::http1::{Http1, request};
use spillgate_harness::redis_node::{ALWAYS, all_decide};
use spillgate_harness::redis_server::Redis;
use tokio::net::TcpStream;

const LIMITS: &str = "
[[limit]]
name = 'quota'
rate = '100/50 years'
accuracy = 'strict'
[[limit]]
name = 'closed'
rate = '0/s'
";

async fn start(redis: &Redis) -> Vec<Daemon> {
    let daemons = start_cluster(2, &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    all_decide(&daemons, "redis").await;
    daemons
}

/// Pauses Redis. Then stops the `daemon` while its request for `cost` tokens is at Redis.
async fn stop_during_request(redis: &Redis, daemon: &Daemon, path: &str, cost: u64) -> Http1<TcpStream> {
    redis.signal("STOP");

    // the first request needs no Redis, and its response shows that the node has read both
    let pipeline = [("/v1/check", "closed"), (path, "quota")].map(|(path, limit)| {
        let body = json!({"limit": limit, "key": "k", "cost": cost}).to_string();
        request("POST", path, &[("content-type", "application/json")], body.as_bytes())
    });
    let mut connection = daemon.connect().await;
    connection.send(pipeline.concat()).await;
    connection.response().await;

    daemon.signal("TERM");
    connection
}

/// Stops a node while Redis has its request, and checks that the peer bills `cost` once. If Redis `replies`, it does so
/// while the node stops. Otherwise the node decides by itself.
async fn assert_billed_after_stop(path: &str, cost: u64, replies: bool) {
    let redis = Redis::start().await;
    let mut daemons = start(&redis).await;
    let mut connection = stop_during_request(&redis, &daemons[0], path, cost).await;
    if replies {
        until("the node's port is closed", async || TcpStream::connect(daemons[0].http).await.is_err()).await;
        redis.signal("CONT");
    }

    let response = connection.response().await;
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    assert!(path == "/v1/charge" || response.json()["allowed"] == (cost <= 100), "{path}: {}", response.text());
    assert_eq!(daemons[0].ended().await, Some(0));
    redis.signal("CONT");
    assert_eq!(daemons[1].get("/v1/usage/quota/k").await["usage"][0]["used"], cost, "{path}");
}

#[tokio::test]
async fn a_stopping_node_reports_the_grant_that_redis_is_deciding() {
    assert_billed_after_stop("/v1/check", 100, true).await;
}

#[tokio::test]
async fn a_stopping_node_reports_the_denied_count_that_redis_is_deciding() {
    assert_billed_after_stop("/v1/count", 101, true).await;
}

#[tokio::test]
async fn a_stopping_node_decides_and_reports_what_redis_leaves_open() {
    for (path, cost) in [("/v1/check", 10), ("/v1/count", 101), ("/v1/charge", 101)] {
        assert_billed_after_stop(path, cost, false).await;
    }
}

#[tokio::test]
async fn a_stopping_node_makes_and_reports_the_refund_that_redis_leaves_open() {
    let redis = Redis::start().await;
    let mut daemons = start(&redis).await;
    daemons[0].post("/v1/charge", json!({"limit": "quota", "key": "k", "cost": 30})).await.unwrap();

    let response = stop_during_request(&redis, &daemons[0], "/v1/refund", 10).await.response().await;
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(daemons[0].ended().await, Some(0));

    redis.signal("CONT");
    assert_eq!(daemons[1].get("/v1/usage/quota/k").await["usage"][0]["used"], 20);
}

#[tokio::test]
async fn a_check_that_waits_for_tokens_in_redis_is_denied_with_the_mark() {
    let redis = Redis::start().await;
    let mut daemons = start_cluster(2, &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    all_decide(&daemons, "redis").await;
    daemons[0].post("/v1/check", json!({"limit": "quota", "key": "k", "cost": 100})).await.unwrap();

    let mut connection = daemons[0].connect().await;
    let body = json!({"limit": "quota", "key": "k", "wait_ms": 60_000}).to_string();
    let (response, ()) = tokio::join!(connection.post("/v1/check", body), async {
        until("it waits", async || daemons[0].get("/v1/keys/quota/k").await["waiting"] == 1).await;
        daemons[0].stop().await;
    });

    let denial = response.json();
    assert_eq!((response.status, &denial["reason"], &denial["taken"]), (200, &json!("unavailable"), &json!(false)));
}
