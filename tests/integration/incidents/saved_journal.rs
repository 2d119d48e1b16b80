//! The journal in the data directory.

use std::fs;
use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, meet, until};
use spillgate_harness::data_dir::{data_dir, keeping, start_again, start_keeping_cluster};
use tempfile::TempDir;

use super::{API, allowed_of_five};

const SECRET: &str = "licence_0123456789";

async fn start(node: &str, limits: &str) -> Daemon {
    let directory = Arc::new(TempDir::new().unwrap());
    let setup = keeping(&directory, "a");
    Daemon::start(&directory, Setup { node: format!("{}\n{node}", setup.node), limits: limits.to_owned(), ..setup })
        .await
}

async fn restart(mut daemon: Daemon) -> Daemon {
    daemon.stop().await;
    daemon.restart().await
}

async fn deny_twice(daemon: &Daemon, key: &str) {
    assert_eq!(allowed_of_five(daemon, &json!({"limit": "api", "key": key})).await, 3);
}

async fn denials(daemon: &Daemon, query: &str) -> Vec<Value> {
    daemon.get(&format!("/v1/denials?{query}")).await["denials"].as_array().unwrap().clone()
}

fn file(daemon: &Daemon) -> std::path::PathBuf {
    data_dir(&daemon.directory, &daemon.name).join("spillgate.journal")
}

fn file_has(daemon: &Daemon, text: &str) -> bool {
    String::from_utf8_lossy(&fs::read(file(daemon)).unwrap_or_default()).contains(text)
}

#[tokio::test]
async fn denials_and_changes_survive_a_restart_of_all_nodes() {
    let mut daemons = start_keeping_cluster(&["a", "b", "c"]).await;
    daemons[0].command("key set bucket acme --rate 0/s").await.assert_fails(0, &[]);
    for daemon in &daemons {
        daemon.try_check(json!({"limit": "api", "key": "acme", "cost": 60, "wait_ms": 1000})).await;
    }
    let before = [daemons[0].get("/v1/denials").await, daemons[0].get("/v1/changes").await];
    assert_eq!(before[0]["most_denied"][0]["denied"], 2);

    for daemon in &mut daemons {
        daemon.stop().await;
    }
    let daemons = start_again(daemons).await;
    meet(&daemons).await;

    let after = [daemons[0].get("/v1/denials").await, daemons[0].get("/v1/changes").await];
    assert_eq!([&after[0]["denials"], &after[1]["changes"]], [&before[0]["denials"], &before[1]["changes"]]);
    let first = before[1]["changes"][0]["at"].as_str().unwrap();
    let rows = after[0]["nodes"].as_array().unwrap();
    assert!(rows.iter().all(|node| node["since"].as_str().unwrap()[..19] <= first[..19]), "{rows:?}");
}

#[tokio::test]
async fn a_crash_keeps_the_rows_and_a_secret_key_is_masked_on_disk() {
    let daemon = start("", &format!("{API}secret = true")).await;
    deny_twice(&daemon, SECRET).await;
    daemon.command(&format!("reset api {SECRET}")).await.good();
    until("both are saved", async || file_has(&daemon, "over_limit") && file_has(&daemon, "reset")).await;
    assert!(!file_has(&daemon, "licence"));

    let daemon = daemon.restart().await;
    assert_eq!(denials(&daemon, &format!("key={SECRET}")).await[0]["key"], "…6789");
    assert!(daemon.command("changes").await.good().contains("reset api …6789"));
}

#[tokio::test]
async fn keys_that_become_secret_leave_the_file() {
    let daemon = start("", API).await;
    deny_twice(&daemon, "customer-one").await;
    until("it is saved", async || file_has(&daemon, "customer-one")).await;

    daemon.reconfigure(&format!("{API}secret = true")).await;
    until("it is masked", async || file_has(&daemon, "…one") && !file_has(&daemon, "customer-one")).await;
}

#[tokio::test]
async fn a_damaged_journal_costs_only_the_journal() {
    let mut daemon = start("", API).await;
    deny_twice(&daemon, "acme").await;
    daemon.stop().await;
    fs::write(file(&daemon), "not a journal").unwrap();

    let daemon = daemon.restart().await;
    assert_eq!(daemon.logged("earlier denials and changes are lost"), 1);
    assert_eq!(daemon.check("acme", 1).await["allowed"], false);

    let daemon = restart(daemon).await;
    assert_eq!(denials(&daemon, "key=acme").await[0]["count"], 1);
}

#[tokio::test]
async fn with_a_retention_of_zero_nothing_is_saved() {
    let daemon = start("journal_retention = '0s'", API).await;
    deny_twice(&daemon, "acme").await;
    assert_eq!(denials(&daemon, "").await.len(), 1);

    let daemon = restart(daemon).await;
    assert!(denials(&daemon, "").await.is_empty() && !file(&daemon).exists());
}

#[tokio::test]
async fn rows_have_the_plan_the_capacity_and_the_usage_of_their_time() {
    let plans =
        "[[limit.plan]]\nname = 'free'\nrate = '3/100 years'\n[[limit.plan]]\nname = 'pro'\nrate = '4/100 years'\n";
    let daemon = start("", &format!("{API}{plans}")).await;
    daemon.command("key set api acme --plan free").await.assert_fails(0, &[]);
    deny_twice(&daemon, "acme").await;
    daemon.command("key set api acme --plan pro").await.assert_fails(0, &[]);
    allowed_of_five(&daemon, &json!({"limit": "api", "key": "acme"})).await;

    let daemon = restart(daemon).await;
    let rows = denials(&daemon, "key=acme").await;
    let rows = Value::from_iter(rows.iter().map(|row| json!([row["plan"], row["capacity"], row["count"]])));
    assert_eq!(rows, json!([["pro", 4, 4], ["free", 3, 2]]));
    assert!(daemon.command("changes").await.good().contains("plan free -> plan pro (3 used)"));
}

#[tokio::test]
async fn both_lists_take_a_span_of_time() {
    let daemon = start("", API).await;
    deny_twice(&daemon, "acme").await;
    daemon.command("reset api acme").await.good();

    for command in ["denials", "changes"] {
        for (span, is_listed) in [
            ("--since 7d", true),
            ("--since 2d --until 1d", false),
            ("--since 2020-01-01", true),
            ("--until 2020-01-01T00:00:00Z", false),
            ("--until 2200-01-01T00:00:00Z", true),
        ] {
            let printed = daemon.command(&format!("{command} {span}")).await.good();
            assert_eq!(printed.contains("acme"), is_listed, "{command} {span}: {printed}");
        }
        daemon.command(&format!("{command} --since 1d --until 2d")).await.assert_fails(2, &["until is earlier"]);
        daemon.command(&format!("{command} --until noon")).await.assert_fails(2, &["until \"noon\" must be like"]);
    }
}
