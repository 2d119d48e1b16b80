//! Of a `limit set` and a change of the configured rate, the later one wins.

use std::fs;
use std::sync::Arc;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::data_dir::keeping;
use tempfile::TempDir;

fn limit(rate: u64, more: &str) -> String {
    format!("[[limit]]\nname = 'api'\nrate = '{rate}/h'\n{more}\n")
}

async fn capacity(daemon: &Daemon) -> u64 {
    until("it is ready", async || daemon.ready().await).await;
    daemon.check("k", 0).await["capacity"].as_u64().unwrap()
}

async fn set(daemon: &Daemon, rate: u64) {
    assert!(daemon.send("PUT", "/v1/limits/api", json!({"rate": format!("{rate}/h")})).await.status < 300);
}

#[tokio::test]
async fn a_rate_that_has_changed_during_a_restart_ends_the_callers_limit() {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut daemon = Daemon::start(&directory, Setup { limits: limit(100, ""), ..keeping(&directory, "a") }).await;
    set(&daemon, 7).await;

    for (limits, expected) in [(limit(100, ""), 7), (limit(100, "accuracy = 'strict'"), 7), (limit(5, ""), 5)] {
        daemon.stop().await;
        daemon.setup.limits = limits;
        daemon = daemon.restart().await;
        assert_eq!(capacity(&daemon).await, expected);
    }
    assert!(daemon.command("changes").await.good().contains("limit delete"));
}

#[tokio::test]
async fn a_limit_that_is_added_to_the_file_ends_the_callers_limit_of_that_name() {
    let directory = Arc::new(TempDir::new().unwrap());
    let limits = limit(100, "").replace("api", "other");
    let mut daemon = Daemon::start(&directory, Setup { limits, ..keeping(&directory, "a") }).await;
    set(&daemon, 7).await;

    daemon.stop().await;
    daemon.setup.limits = limit(30, "");
    assert_eq!(capacity(&daemon.restart().await).await, 30);
}

#[tokio::test]
async fn a_reload_with_another_rate_ends_the_callers_limit_at_all_nodes() {
    let mut daemons = start_cluster(2, &limit(100, "")).await;
    set(&daemons[0], 7).await;
    until("the peer has the limit", async || capacity(&daemons[1]).await == 7).await;

    daemons[1].setup.limits = limit(5, "");
    let file = daemons[1].directory.path().join(format!("{}.toml", daemons[1].name));
    fs::write(file, daemons[1].setup.config()).unwrap();
    daemons[1].post("/v1/reload", json!({})).await.unwrap();

    assert_eq!(capacity(&daemons[1]).await, 5);
    until("the peer follows its file", async || capacity(&daemons[0]).await == 100).await;

    // the files differ now, but neither changes after this limit
    set(&daemons[0], 8).await;
    until("the peer has the limit", async || capacity(&daemons[1]).await == 8).await;
    let mut second = daemons.pop().unwrap();
    second.stop().await;
    let second = second.restart().await;
    assert_eq!((capacity(&second).await, capacity(&daemons[0]).await), (8, 8));
}
