//! What the random test in `mixed` can't show: results that depend on time, and changes at the edge of an outage.

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, until};
use spillgate_harness::definitions::assert_larger_definition_holds;
use spillgate_harness::redis_node::{ALWAYS, all_decide, check, start, start_with};
use spillgate_harness::redis_server::Redis;

async fn post(daemon: &Daemon, route: &str, limit: &str, cost: u64) -> Value {
    let mut body = json!({"limit": limit, "key": "k", "cost": cost});
    body.as_object_mut().unwrap().retain(|name, _| name != "cost" || route != "reset");
    daemon.post(&format!("/v1/{route}"), body).await.unwrap()
}

#[tokio::test]
async fn the_larger_of_two_definitions_holds() {
    let redis = Redis::start().await;
    let section = redis.section(ALWAYS);
    let daemons = [start("a", &section).await, start("b", &section).await, start("c", &section).await];
    all_decide(&daemons, "redis").await;

    assert_larger_definition_holds(&daemons).await;
}

#[tokio::test]
async fn a_reset_holds_after_redis_has_dropped_its_count() {
    let redis = Redis::start().await;
    let [a, b] = [start("a", &redis.section(ALWAYS)).await, start("b", &redis.section(ALWAYS)).await];
    check(&a, "api", "k", 60).await;
    assert_eq!(post(&b, "reset", "api", 0).await["refunded"], 60);
    redis.ask::<()>(&["DEL", "spillgate:spillgate:{k}:api"]).await;
    assert_eq!(check(&a, "api", "k", 0).await["remaining"], 100, "a remembers 60 used tokens");
    assert!(redis.ask::<i64>(&["TTL", "spillgate:spillgate:notes{k}:api"]).await > 0);
}

#[tokio::test]
async fn a_reset_without_redis_reaches_it_from_a_node_that_never_had_the_key() {
    let redis = Redis::start().await;
    let daemons = [start("a", &redis.section(ALWAYS)).await, start("b", &redis.section(ALWAYS)).await];
    check(&daemons[0], "expiring-counter", "k", 60).await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "-eval", "-evalsha"]).await;
    all_decide(&daemons, "degraded").await;
    post(&daemons[1], "reset", "expiring-counter", 0).await;
    post(&daemons[1], "charge", "expiring-counter", 7).await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "+eval", "+evalsha"]).await;
    all_decide(&daemons, "redis").await;
    assert_eq!(check(&daemons[0], "expiring-counter", "k", 0).await["remaining"], 53);
}

#[tokio::test]
async fn an_emptied_redis_is_restored_to_the_newest_total_plus_later_grants() {
    let mut redis = Redis::start().await;
    let daemons = [start("a", &redis.section(ALWAYS)).await, start("b", &redis.section(ALWAYS)).await];
    check(&daemons[0], "fixed-window", "k", 50).await;
    post(&daemons[1], "charge", "fixed-window", 1).await;
    assert_eq!(post(&daemons[1], "refund", "fixed-window", 41).await["remaining"], 50);
    redis.kill().await;
    all_decide(&daemons, "degraded").await;
    check(&daemons[0], "fixed-window", "k", 3).await;
    check(&daemons[1], "fixed-window", "k", 4).await;
    redis.start_again().await;
    all_decide(&daemons, "redis").await;
    assert_eq!(check(&daemons[0], "fixed-window", "k", 0).await["remaining"], 43);
}

#[tokio::test]
async fn a_change_whose_reply_comes_late_counts_once() {
    let redis = Redis::start().await;
    let daemons = [start("a", &redis.section("mode = \"always\"\ntimeout = \"300ms\"")).await];
    check(&daemons[0], "api", "k", 50).await;
    redis.signal("STOP");
    assert_eq!(post(&daemons[0], "refund", "api", 20).await["remaining"], 70);
    assert_eq!(post(&daemons[0], "charge", "api", 5).await["remaining"], 65);
    all_decide(&daemons, "degraded").await;
    redis.signal("CONT");
    all_decide(&daemons, "redis").await;
    assert_eq!(redis.used("k", "api").await.round(), 35.0);
}

#[tokio::test]
async fn a_sliding_window_in_redis_frees_each_token_when_its_own_time_is_over() {
    let redis = Redis::start().await;
    let limit = "[[limit]]\nname = \"api\"\nalgorithm = \"sliding-window\"\nrate = \"10/10s\"\n";
    let daemon = start_with("a", &format!("{limit}{}", redis.section(ALWAYS))).await;
    check(&daemon, "api", "k", 10).await;
    let retry_after = async || check(&daemon, "api", "k", 1).await["retry_after_ms"].as_u64().unwrap();
    until("the wait has shrunk by more than a tenth of the window", async || (1..9500).contains(&retry_after().await))
        .await;
}

#[tokio::test]
async fn usage_stays_when_a_window_in_redis_gets_another_period() {
    let redis = Redis::start().await;
    let [a, b] = [start("a", &redis.section(ALWAYS)).await, start("b", &redis.section(ALWAYS)).await];
    for algorithm in ["fixed-window", "sliding-window"] {
        let body =
            |rate| json!({"limit": {"name": algorithm, "algorithm": algorithm, "rate": rate}, "key": "k", "cost": 10});
        assert_eq!(a.post("/v1/check", body("60/300d")).await.unwrap()["remaining"], 50);
        assert_eq!(b.post("/v1/check", body("90/200d")).await.unwrap()["remaining"], 70, "{algorithm}");
    }
}

#[tokio::test]
async fn grants_during_a_redis_outage_do_not_count_in_a_later_window() {
    let redis = Redis::start().await;
    let limit = "[[limit]]\nname = \"api\"\nalgorithm = \"fixed-window\"\nrate = \"100/2s\"\n";
    let daemons = [start_with("a", &format!("{limit}{}", redis.section(ALWAYS))).await];
    redis.ask::<()>(&["ACL", "SETUSER", "default", "-eval", "-evalsha"]).await;
    all_decide(&daemons, "degraded").await;
    check(&daemons[0], "api", "k", 60).await;
    until("the window ends", async || check(&daemons[0], "api", "k", 0).await["remaining"] == 100).await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "+eval", "+evalsha"]).await;
    all_decide(&daemons, "redis").await;
    assert_eq!(check(&daemons[0], "api", "k", 1).await["remaining"], 99);
}

#[tokio::test]
async fn a_settlement_without_redis_gives_back_no_more_than_the_key_had_used() {
    for (crashes, later) in [(false, 50), (false, 5), (true, 50), (true, 5)] {
        let mut redis = Redis::start().await;
        let daemons = [start("a", &redis.section(ALWAYS)).await, start("b", &redis.section(ALWAYS)).await];
        let lease = post(&daemons[0], "leases", "api", 40).await["lease"].take();
        post(&daemons[0], "refund", "api", 30).await;
        post(&daemons[1], "charge", "api", 0).await;
        if crashes {
            redis.kill().await;
        } else {
            redis.ask::<()>(&["ACL", "SETUSER", "default", "-eval", "-evalsha"]).await;
        }
        all_decide(&daemons, "degraded").await;
        daemons[0].post(&format!("/v1/leases/{}/settle", lease.as_str().unwrap()), json!({"cost": 1})).await.unwrap();
        check(&daemons[0], "api", "k", later).await;
        if crashes {
            redis.start_again().await;
        } else {
            redis.ask::<()>(&["ACL", "SETUSER", "default", "+eval", "+evalsha"]).await;
        }
        all_decide(&daemons, "redis").await;
        for daemon in &daemons {
            assert_eq!(check(daemon, "api", "k", 0).await["remaining"], 100 - later, "crashes: {crashes}");
        }
    }
}

#[tokio::test]
async fn a_settlement_without_redis_gives_back_tokens_that_only_redis_knew_to_be_used() {
    let redis = Redis::start().await;
    let daemons = [start("a", &redis.section(ALWAYS)).await, start("b", &redis.section(ALWAYS)).await];
    let lease = post(&daemons[0], "leases", "api", 40).await["lease"].take();
    post(&daemons[0], "refund", "api", 30).await;
    post(&daemons[1], "charge", "api", 50).await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "-eval", "-evalsha"]).await;
    all_decide(&daemons, "degraded").await;
    daemons[0].post(&format!("/v1/leases/{}/settle", lease.as_str().unwrap()), json!({"cost": 1})).await.unwrap();
    redis.ask::<()>(&["ACL", "SETUSER", "default", "+eval", "+evalsha"]).await;
    all_decide(&daemons, "redis").await;
    assert_eq!(check(&daemons[1], "api", "k", 0).await["remaining"], 79);
}

#[tokio::test]
async fn an_expired_lease_is_refunded_in_redis() {
    let redis = Redis::start().await;
    let [a, b] = [start("a", &redis.section(ALWAYS)).await, start("b", &redis.section(ALWAYS)).await];
    check(&b, "api", "k", 10).await;
    let lease = json!({"limit": "api", "key": "k", "cost": 40, "ttl_ms": 200, "on_expiry": "refund"});
    assert_eq!(a.post("/v1/leases", lease).await.unwrap()["remaining"], 50);
    until("the tokens are back", async || check(&b, "api", "k", 0).await["remaining"] == 90).await;
}
