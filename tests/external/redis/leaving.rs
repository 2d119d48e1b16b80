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

/// Starts two nodes, and pauses Redis. Then stops the first node while its request for `cost` tokens is at Redis.
async fn stop_during_request(redis: &Redis, path: &str, cost: u64) -> (Vec<Daemon>, Http1<TcpStream>) {
    let daemons = start_cluster(2, &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    all_decide(&daemons, "redis").await;
    redis.signal("STOP");

    // the first request needs no Redis, and its response shows that the node has read both
    let pipeline = [("/v1/check", "closed"), (path, "quota")].map(|(path, limit)| {
        let body = json!({"limit": limit, "key": "k", "cost": cost}).to_string();
        request("POST", path, &[("content-type", "application/json")], body.as_bytes())
    });
    let mut connection = daemons[0].connect().await;
    connection.send(pipeline.concat()).await;
    connection.response().await;

    daemons[0].signal("TERM");
    (daemons, connection)
}

/// Lets Redis reply while the node stops, and waits until the peer bills `cost`. Returns false if the node has
/// responded with 503. It waits for only a second, which a busy machine can miss.
async fn is_billed_after_stop(path: &str, cost: u64) -> bool {
    let redis = Redis::start().await;
    let (daemons, mut connection) = stop_during_request(&redis, path, cost).await;
    until("the node drains", async || !daemons[0].ready().await).await;
    redis.signal("CONT");

    let response = connection.response().await;
    if response.status == 503 {
        return false;
    }

    assert_eq!(response.json()["allowed"], cost <= 100);
    let is_billed = async || daemons[1].get("/v1/usage/quota/k").await["usage"][0]["used"] == cost;
    until("the peer has the tokens", is_billed).await;
    true
}

#[tokio::test]
async fn a_stopping_node_reports_the_grant_that_redis_is_deciding() {
    until("Redis replies in time", async || is_billed_after_stop("/v1/check", 100).await).await;
}

#[tokio::test]
async fn a_stopping_node_reports_the_denied_count_that_redis_is_deciding() {
    until("Redis replies in time", async || is_billed_after_stop("/v1/count", 101).await).await;
}

#[tokio::test]
async fn a_grant_that_redis_sends_after_the_node_has_left_gets_status_503() {
    assert_unconfirmed_after_leaving("/v1/check", 100).await;
}

#[tokio::test]
async fn a_change_that_redis_makes_after_the_node_has_left_gets_status_503() {
    for path in ["/v1/charge", "/v1/count", "/v1/refund"] {
        assert_unconfirmed_after_leaving(path, 101).await;
    }
}

async fn assert_unconfirmed_after_leaving(path: &str, cost: u64) {
    let redis = Redis::start().await;
    let (daemons, mut connection) = stop_during_request(&redis, path, cost).await;
    until("the node has left", async || daemons[1].peers("alive").await.is_empty()).await;
    redis.signal("CONT");

    let response = connection.response().await;
    response.assert_problem(503, "unavailable", &[]);
    assert!(response.json()["taken"].is_null(), "{path}: Redis has it, so no client may send it again");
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
