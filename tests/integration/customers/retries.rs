//! A check with an idempotency key counts once.

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::bills::send;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster};
use spillgate_harness::http1::{Response, request};
use tempfile::TempDir;

use super::{CUSTOMER, LIMITS, all_bill, all_have, column, rows, set, with_disk};

fn check(limit: &str, cost: u64) -> Value {
    json!({"limit": limit, "key": "acme", "cost": cost})
}

async fn with_id(daemon: &Daemon, path: &str, mut body: Value, id: &str) -> Response {
    body["idempotency_key"] = id.into();
    daemon.send("POST", path, body).await
}

async fn used(daemon: &Daemon) -> Value {
    column(&daemon.get(CUSTOMER).await["limits"], "used")
}

#[tokio::test]
async fn a_retry_is_allowed_again_and_counts_nothing() {
    let daemon = with_disk(LIMITS).await;

    // a query takes a request off the fast path
    for (attempt, path) in ["/v1/check", "/v1/check", "/v1/check?gateway"].into_iter().enumerate() {
        let response = with_id(&daemon, path, check("quota", 100), "a").await;
        assert_eq!((&response.json()["allowed"], &response.json()["cost"]), (&json!(true), &json!(100)));
        assert_eq!(response.header("idempotent-replayed").is_some(), attempt > 0);
    }
    assert_eq!(used(&daemon).await, json!([100, 0]));

    with_id(&daemon, "/v1/check", check("quota", 1), "a").await.assert_problem(422, "key-reused", &[]);
    with_id(&daemon, "/v1/check", check("quota", 1), "").await.assert_problem(422, "invalid-value", &["1 to 255"]);
}

#[tokio::test]
async fn another_batch_with_the_same_id_gets_no_free_tokens() {
    let daemon = with_disk(LIMITS).await;
    let all = |checks: Value| json!({"mode": "all", "checks": checks});
    with_id(&daemon, "/v1/check", check("quota", 5), "a").await;
    with_id(&daemon, "/v1/checks", all(json!([check("quota", 0), check("speed", 1)])), "b").await;

    for (id, checks) in [("a", [check("quota", 5), check("speed", 2)]), ("b", [check("quota", 50), check("speed", 1)])]
    {
        with_id(&daemon, "/v1/checks", all(json!(checks)), id).await.assert_problem(422, "key-reused", &[]);
    }
    assert_eq!(used(&daemon).await, json!([5, 1]));
}

#[tokio::test]
async fn a_denied_check_is_decided_anew_and_a_charge_may_share_its_id() {
    let daemon = with_disk(LIMITS).await;
    let headers = [("content-type", "application/json"), ("idempotency-key", "a")];
    send(&daemon, request("POST", "/v1/charge", &headers, check("quota", 95).to_string().as_bytes())).await;

    let batch = json!({"checks": [check("speed", 2), check("quota", 10)]});
    let allowed =
        async || column(&with_id(&daemon, "/v1/checks", batch.clone(), "a").await.json()["results"], "allowed");
    assert_eq!(allowed().await, json!([true, false]));

    daemon.command("usage extra quota acme 50").await.good();
    assert_eq!([allowed().await, allowed().await], [json!([true, true]), json!([true, true])]);
    assert_eq!(used(&daemon).await, json!([105, 2]));
}

#[tokio::test]
async fn a_batch_that_all_nodes_get_at_once_is_billed_once() {
    let daemons = start_cluster(3, LIMITS).await;
    set(&daemons[0], json!({"plan": "top"})).await;
    all_have(&daemons, json!([1_000_000, 500])).await;

    let batch = json!({"mode": "all", "checks": [check("quota", 2), check("speed", 1)]});
    for id in 0..10 {
        let id = id.to_string();
        let sent = daemons.iter().map(|daemon| with_id(daemon, "/v1/checks", batch.clone(), &id));
        assert!(futures_util::future::join_all(sent).await.iter().all(|response| response.json()["allowed"] == true));
    }
    all_bill(&daemons, 20).await;
}

#[tokio::test]
async fn checks_leave_half_of_the_idempotency_keys_to_charges() {
    let setup = Setup { node: "max_idempotency_keys = 1000".to_owned(), ..Setup::single(LIMITS) };
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), setup).await;
    set(&daemon, json!({"plan": "top"})).await;

    let batch = json!({"checks": vec![check("quota", 1); 800]});
    for _ in 0..2 {
        assert_eq!(with_id(&daemon, "/v1/checks", batch.clone(), "a").await.json()["allowed"], true);
    }
    assert_eq!(rows(&daemon).await[0]["used"], 800 + 300);

    let headers = [("content-type", "application/json"), ("idempotency-key", "b")];
    let charge = request("POST", "/v1/charge", &headers, check("quota", 1).to_string().as_bytes());
    assert_eq!(send(&daemon, charge).await.status, 200);
}
