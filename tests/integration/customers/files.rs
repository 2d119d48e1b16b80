//! Files of customers and of settings.

use serde_json::json;

use super::{CUSTOMER, LIMITS, capacities, set, with_disk, write};

const FAR: &str = "2040-01-01T00:00:00Z";

#[tokio::test]
async fn a_nightly_import_sets_all_limits_and_makes_no_trial_last() {
    let daemon = with_disk(LIMITS).await;
    set(&daemon, json!({"plan": "pro"})).await;
    set(&daemon, json!({"plan": "top", "expires_at": FAR})).await;
    daemon.command("customer set initech --plan pro --for 14d").await.good();

    let file = write(&daemon, "a.csv", "Key;Plan;Starts\nacme;top;2026-03-17\nglobex;pro;\ninitech;pro;\n");
    let said = daemon.command(&format!("customer import {file}")).await.good();
    assert!(
        said.starts_with("set 3 customers, 1 of them new") && said.contains("2 customers: acme, initech"),
        "{said}"
    );

    assert_eq!(daemon.get(CUSTOMER).await["scheduled"], json!({"from": FAR, "plan": "pro"}));
    assert_eq!(daemon.get("/v1/limits/speed/keys/acme").await["scheduled"]["plan"], "pro");
    assert_eq!(daemon.get("/v1/limits/speed/keys/globex").await["plan"], "pro");
    assert!(daemon.get("/v1/customers/initech").await["expires_at"].is_string());
}

#[tokio::test]
async fn a_nightly_import_gives_a_new_limit_only_the_plans_that_last() {
    let daemon = with_disk(LIMITS).await;
    for settings in ["trial --for 14d", "leaving", "staying"] {
        daemon.command(&format!("customer set {settings} --plan pro")).await.good();
    }
    daemon.command(&format!("customer set leaving --plan free --from {FAR}")).await.good();

    let later = r#"
        [[limit]]
        name = "later"
        rate = "1/h"
        plan = [{ name = "free" }, { name = "pro", rate = "9/h" }]"#;
    daemon.reconfigure(&format!("{LIMITS}{later}")).await;
    let file = write(&daemon, "a.csv", "key,plan\ntrial,pro\nleaving,pro\nstaying,pro\n");
    daemon.command(&format!("customer import {file}")).await.good();

    assert_eq!(daemon.get("/v1/limits/later/keys").await["keys"], json!([{"key": "staying", "plan": "pro"}]));
}

#[tokio::test]
async fn an_import_replaces_a_negotiated_rate_only_with_a_change_of_plan() {
    let daemon = with_disk(LIMITS).await;
    daemon.command("key set speed acme --rate 900/h").await.good();

    for (plan, expected) in [("pro", [10_000, 900]), ("pro", [10_000, 900]), ("free", [100, 5])] {
        let file = write(&daemon, "a.csv", &format!("key,plan\nacme,{plan}\n"));
        daemon.command(&format!("customer import {file}")).await.good();
        assert_eq!(capacities(&daemon).await, json!(expected));
    }
}

#[tokio::test]
async fn an_import_with_an_error_names_its_line_and_changes_no_limit() {
    let daemon = with_disk(LIMITS).await;
    let file = write(&daemon, "a.csv", "key,plan\nacme,pro\nglobex,gold\n");

    daemon.command(&format!("customer import {file}")).await.assert_fails(2, &["a.csv:3: no limit has the plan"]);
    assert_eq!(capacities(&daemon).await, json!([100, 5]));
}

#[tokio::test]
async fn an_export_restores_scheduled_changes() {
    let daemon = with_disk(LIMITS).await;
    daemon.command("key set speed acme --rate 7/h --burst 9").await.good();
    daemon.command(&format!("key set speed acme --plan top --expires-at {FAR}")).await.good();
    daemon.command(&format!("key set speed globex --plan pro --from {FAR}")).await.good();
    daemon.command("key set speed initech --plan pro").await.good();

    let file = write(&daemon, "keys.csv", &daemon.command("key export speed").await.good());
    let other = with_disk(LIMITS).await;
    other.command(&format!("key import speed {file}")).await.good();

    let keys = json!([
        {"key": "acme", "plan": "top", "scheduled": {"from": FAR, "rate": "7/h", "burst": 9}},
        {"key": "globex", "scheduled": {"from": FAR, "plan": "pro"}},
        {"key": "initech", "plan": "pro"},
    ]);
    assert_eq!(other.get("/v1/limits/speed/keys").await["keys"], keys);
}
