//! Plans and trials in a cluster that has a node of the last release.

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, meet, start_cluster, until};

use super::lower_rate::old_and_new;
use super::upgrade::last_release;

const LIMITS: &str = r#"
[[limit]]
name = "api"
rate = "100/100 years"
plan = [{ name = "pro", rate = "10k/100 years" }, { name = "top", rate = "1M/100 years" }]
"#;

async fn plan(node: &Daemon, key: &str) -> Value {
    node.get_raw(&format!("/v1/limits/api/keys/{key}")).await.json()["plan"].take()
}

/// Runs a command that must succeed. It may warn, because the nodes keep no data.
async fn change(node: &Daemon, line: &str) {
    let outcome = node.command(line).await;
    assert_eq!(outcome.code, 0, "{outcome:?}");
}

async fn charge(node: &Daemon, cost: u64) {
    node.post("/v1/charge", json!({"limit": "api", "key": "k", "cost": cost})).await.unwrap();
}

#[tokio::test]
async fn beside_an_old_node_no_change_waits_and_a_trial_expires() {
    let nodes = old_and_new(LIMITS).await;
    let [old, new] = &nodes[..] else { unreachable!() };
    change(new, "customer set k --plan pro").await;

    new.command("customer set k --plan top --from period-end").await.assert_fails(2, &["too old"]);
    new.command("customer set k --plan top --for 2s").await.assert_fails(2, &["would not return"]);
    new.command("limit set api 100/100years --included 50").await.assert_fails(2, &["too old"]);

    change(new, "customer set other --plan top --for 3s").await;
    until("the old node has the trial", async || plan(old, "other").await == "top").await;
    until("the trial ends", async || plan(old, "other").await.is_null() && plan(new, "other").await.is_null()).await;
    assert_eq!([plan(old, "k").await, plan(new, "k").await], ["pro", "pro"]);
}

#[tokio::test]
async fn a_change_at_an_old_node_divides_the_row() {
    let nodes = old_and_new(LIMITS).await;
    let [old, new] = &nodes[..] else { unreachable!() };
    let row = async || new.get("/v1/usage/api/k").await["usage"][0].clone();

    change(old, "key set api k --plan top").await;
    charge(old, 500).await;
    until("the new node has the usage", async || row().await["used"] == 500).await;

    change(old, "key set api k --plan pro").await;
    until("the row has two parts", async || row().await["plans"][1]["plan"] == "pro").await;
    assert_eq!(row().await["plans"][0]["used"], 500);
}

#[tokio::test]
async fn a_trial_ends_at_an_old_node_that_joins_during_it_and_changes_the_key() {
    let new = start_cluster(1, LIMITS).await.remove(0);
    change(&new, "customer set k --plan pro").await;
    change(&new, "customer set k --plan top --for 12s").await;

    let seeds = vec![new.cluster.unwrap().to_string()];
    let setup = Setup { name: "old".to_owned(), seeds, program: last_release(), ..new.setup.clone() };
    let nodes = [Daemon::start(&new.directory, setup).await, new];
    meet(&nodes).await;
    change(&nodes[0], "key set api k --timezone Asia/Tokyo").await;

    let returned = json!({"key": "k", "plan": "pro", "timezone": "Asia/Tokyo"});
    for node in &nodes {
        until("the plan returns", async || node.get_raw("/v1/limits/api/keys/k").await.json() == returned).await;
    }
}
