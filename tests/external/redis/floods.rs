//! A flood of a used-up key stays away from Redis, and its denials count all the same.

use futures_util::future::join_all;
use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, until};
use spillgate_harness::redis_node::{ALWAYS, check, metric, outcome, start, start_with};
use spillgate_harness::redis_server::Redis;

const BATCH: u64 = 100;

/// Sends each of the requests on many connections until the node has spared Redis 1000 of them. Returns how often each was
/// sent. All must be denied.
async fn flood(daemon: &Daemon, requests: &[(&str, Value)]) -> u64 {
    let mut sent = 0;
    until("Redis is spared", async || {
        let all = (0..10).flat_map(|_| requests).map(|(path, body)| daemon.post(path, body.clone()));
        for response in join_all(all).await {
            assert_eq!(response.unwrap()["allowed"], false);
        }
        sent += 10;
        outcome(daemon, "spared").await > 1000
    })
    .await;
    sent
}

/// Checks in a batch come quickly enough for a flood on a slow machine too.
fn batch(limit: &str) -> (&'static str, Value) {
    ("/v1/checks", json!({"checks": vec![json!({"limit": limit, "key": "k"}); BATCH as usize]}))
}

#[tokio::test]
async fn the_denials_of_a_flood_count_for_metrics_and_the_journal() {
    let redis = Redis::start().await;
    let daemons = [start("a", &redis.section(ALWAYS)).await, start("b", &redis.section(ALWAYS)).await];
    let limit = "fixed-window";
    check(&daemons[1], limit, "k", 60).await;

    let one = json!({"limit": limit, "key": "k", "cost": 1});
    let both = json!({"mode": "all", "checks": [{"limit": "api", "key": "tenant"}, one]});
    let sent = flood(&daemons[0], &[batch(limit), ("/v1/count", one), ("/v1/checks", both)]).await;

    let denied = sent * (BATCH + 2);
    assert_eq!(daemons[0].get("/v1/denials").await["denials"][0]["count"], denied);
    assert_eq!(
        metric(&daemons[0], r#"spillgate_checks_total{limit="fixed-window",outcome="over_limit"}"#).await,
        denied
    );
    until("Redis has the counts", async || daemons[1].get("/v1/keys/fixed-window/k").await["used"] == 60 + sent).await;
    assert_eq!(check(&daemons[0], "api", "tenant", 0).await["remaining"], 100);

    daemons[1].post("/v1/reset", json!({"limit": limit, "key": "k"})).await.unwrap();
    assert_eq!(check(&daemons[0], limit, "k", 1).await["remaining"], 59);
}

#[tokio::test]
async fn the_denials_of_a_flood_lead_to_a_ban() {
    let redis = Redis::start().await;
    let limit = "[[limit]]\nname = 'api'\nrate = '1/d'\nban = { after = 1000, for = '1h' }\n";
    let daemon = start_with("a", &format!("{limit}{}", redis.section(ALWAYS))).await;
    for _ in 0..2 {
        check(&daemon, "api", "k", 1).await;
    }

    let checks = vec![json!({"limit": "api", "key": "k"}); 1000];
    daemon.post("/v1/checks", json!({"checks": checks})).await.unwrap();
    assert_eq!(check(&daemon, "api", "k", 1).await["reason"], "banned");
}
