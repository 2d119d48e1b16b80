//! Redis replies to heartbeats, but rejects some checks.

use serde_json::json;
use spillgate_harness::daemon::until;
use spillgate_harness::ports::free_port;
use spillgate_harness::redis_node::{ALWAYS, check, mode, outcome, start};
use spillgate_harness::redis_server::Redis;

/// A server that rejects keys of different slots. Without `INFO`, a node takes it for a single one.
async fn with_hidden_slots() -> Redis {
    let bus = free_port().to_string();
    let redis = Redis::start_with(&["--cluster-enabled", "yes", "--cluster-port", &bus], None, None).await;
    redis.ask::<()>(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).await;
    until("it serves", async || redis.ask::<String>(&["CLUSTER", "INFO"]).await.contains("cluster_state:ok")).await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "-info"]).await;
    redis
}

#[tokio::test]
async fn a_batch_of_two_keys_is_shared_from_its_first_request_behind_hidden_shards() {
    let redis = with_hidden_slots().await;
    let daemons = [start("a", &redis.section(ALWAYS)).await, start("b", &redis.section(ALWAYS)).await];
    assert_eq!(daemons[0].get("/v1/cluster").await["redis"]["cluster"], false);

    let checks = json!([{"limit": "api", "key": "tenant"}, {"limit": "fixed-window", "key": "ann", "cost": 40}]);
    for (daemon, allowed) in daemons.iter().zip([true, false]) {
        let response = daemon.post("/v1/checks", json!({"mode": "all", "checks": checks})).await.unwrap();
        assert_eq!(response["allowed"], allowed);
        assert_eq!([outcome(daemon, "split").await, outcome(daemon, "error").await], [1, 0]);
    }
    assert_eq!(check(&daemons[0], "api", "tenant", 0).await["remaining"], 99);
}

#[tokio::test]
async fn an_error_that_only_checks_get_is_a_finding() {
    let redis = Redis::start().await;
    let daemon = start("a", &redis.section(ALWAYS)).await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "-set"]).await;
    for _ in 0..3 {
        check(&daemon, "api", "k", 1).await;
    }

    until("heartbeats succeed", async || mode(&daemon).await == "redis").await;
    let said = daemon.command("doctor").await;
    assert!(said.code == 1 && said.out.contains("rejects requests"), "{said:?}");
}

#[tokio::test]
async fn requests_for_a_key_with_a_foreign_value_leave_the_other_keys_to_redis() {
    let redis = Redis::start().await;
    let daemon = start("a", &redis.section(ALWAYS)).await;
    redis.ask::<()>(&["HSET", "spillgate:spillgate:{k}:api", "a", "b"]).await;
    let checks = ["other", "other", "k", "k", "k", "other"].map(|key| json!({"limit": "api", "key": key}));
    for _ in 0..2 {
        daemon.post("/v1/checks", json!({"checks": checks})).await.unwrap();
    }

    assert_eq!([outcome(&daemon, "error").await, outcome(&daemon, "allowed").await], [6, 6]);
    assert_eq!(check(&daemon, "api", "other", 0).await["remaining"], 94);
    assert!(daemon.command("doctor").await.out.contains("not spillgate's"));
}

#[tokio::test]
async fn a_batch_that_gives_one_key_two_algorithms_is_no_error_of_redis() {
    let redis = Redis::start().await;
    let daemon = start("a", &redis.section(ALWAYS)).await;
    let one = |rate, algorithm| json!({"limit": {"name": "own", "rate": rate, "algorithm": algorithm}, "key": "k"});
    daemon.post("/v1/check", one("20/d", "calendar-window")).await.unwrap();

    for first in [one("20/month", "calendar-window"), one("20/d", "sliding-window")] {
        let batch = json!({"mode": "all", "checks": [first, one("20/d", "token-bucket")]});
        assert_eq!(daemon.post("/v1/checks", batch).await.unwrap()["allowed"], true);
    }
    assert_eq!(outcome(&daemon, "error").await, 0);
}
