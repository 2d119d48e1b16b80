//! One request sets the plan under all limits.

use serde_json::json;
use spillgate_harness::daemon::{start_cluster, until};

use super::{CUSTOMER, LIMITS, all_bill, all_have, capacities, charge, column, patch, set, with_disk, write};

#[tokio::test]
async fn one_request_sets_the_plan_under_all_limits_and_all_nodes_show_what_is_left() {
    let daemons = start_cluster(3, LIMITS).await;
    let customer = set(&daemons[0], json!({"plan": "PRO", "starts": "2026-03-17"})).await;
    assert_eq!([&customer["plan"], &customer["starts"]], ["pro", "2026-03-17T00:00"]);
    all_have(&daemons, json!([10_000, 50])).await;

    charge(&daemons[1], 30).await;
    all_bill(&daemons, 30).await;
    let quota = json!({
        "limit": "quota", "plan": "pro", "rate": "10000/1200months", "capacity": 10_000, "used": 30, "remaining": 9970,
        "included": 1000, "resets_at": "2126-03-17T00:00:00Z",
    });
    let limits = daemons[2].get(CUSTOMER).await["limits"].take();
    assert_eq!((&limits[0], column(&limits, "limit")), (&quota, json!(["quota", "speed"])));

    assert_eq!(daemons[2].command("customer set acme --unset plan").await.code, 0);
    all_have(&daemons, json!([100, 5])).await;
}

#[tokio::test]
async fn a_rejected_change_changes_no_limit() {
    let daemon = with_disk(LIMITS).await;
    set(&daemon, json!({"plan": "pro"})).await;

    for (body, cause) in [
        (json!({"plan": "partner"}), "limit \"speed\" has the customer's plan \"pro\", but no plan \"partner\""),
        (json!({"plan": "gold"}), "no limit has the plan \"gold\""),
        (json!({"plan": "top", "timezone": "Mars"}), "time zone \"Mars\""),
        (json!({"plan": "top", "timezone": "Mars", "starts": "now"}), "time zone \"Mars\""),
        (json!({"plan": "top", "from": "tomorrow"}), "must be period-end"),
        (json!({"starts": "2026-03-17", "from": "period-end"}), "from needs a plan"),
        (json!({}), "changes nothing"),
    ] {
        patch(&daemon, body).await.assert_problem(422, "invalid-value", &[cause]);
    }
    assert_eq!(capacities(&daemon).await, json!([10_000, 50]));
    assert_eq!(daemon.get(CUSTOMER).await["starts"], json!(null));
}

#[tokio::test]
async fn the_doctor_reports_a_plan_that_has_reached_only_one_limit() {
    let daemon = with_disk(LIMITS).await;
    let mixed = async || daemon.get("/v1/cluster").await["health"]["mixed_plans"].take();

    daemon.command("key set quota globex --plan partner").await.good();
    daemon.command("key set quota initech --plan free").await.good();
    daemon.command("key set quota acme --plan pro").await.good();
    let found = json!([{"limits": ["quota", "speed"], "keys": 1, "examples": ["acme"]}]);
    until("the key is reported", async || mixed().await == found).await;
    assert!(daemon.command("doctor").await.out.contains("different plans under the limits quota and speed"));

    set(&daemon, json!({"plan": "pro"})).await;
    until("nothing is reported", async || mixed().await.is_null()).await;
}

#[tokio::test]
async fn a_file_that_lacks_a_plan_in_use_fails_the_check_against_a_node() {
    let daemon = with_disk(LIMITS).await;
    let whole = write(&daemon, "whole.toml", LIMITS);
    let lacking = write(&daemon, "lacking.toml", &LIMITS.replace("\"top\"", "\"best\""));
    let check = async |file: &str| daemon.command(&format!("config check {file}")).await;
    check(&lacking).await.good();

    // a plan that is only scheduled is in use too
    set(&daemon, json!({"plan": "top", "from": "period-end"})).await;
    check(&lacking).await.assert_fails(2, &["plan \"top\", which 1 key has"]);
    check(&whole).await.good();
}

#[tokio::test]
async fn the_journal_has_a_customers_change_and_the_usage_around_a_refund_in_debt() {
    let daemon = with_disk(LIMITS).await;
    daemon.command("customer set acme --plan free").await.good();
    charge(&daemon, 5000).await;
    daemon.command("refund quota acme --cost 500").await.good();
    daemon.command("reset quota acme").await.good();

    let changes = daemon.get("/v1/changes").await["changes"].take();
    assert_eq!(column(&changes, "action"), json!(["reset", "refund", "customer set"]));
    assert_eq!(column(&changes, "before"), json!(["4500 used", "5000 used", null]));
    assert_eq!(column(&changes, "after"), json!(["0 used", "4500 used", "plan free"]));
}
