//! Metered usage is listed at every node, and outlives crashes, new names and the step from one node to a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, meet, start_cluster, until, write_secret};
use spillgate_harness::data_dir::{data_dir, keeping};
use tempfile::TempDir;

const QUOTA: &str = r#"
[[limit]]
name = "api"
rate = "1000/100 years"
confirm_wait = "5s"
[[limit.plan]]
name = "gold"
rate = "5000/100 years"
[[limit]]
name = "short"
rate = "1000/2s"
algorithm = "fixed-window"
history = 36
[[limit]]
name = "bucket"
rate = "1/h"
"#;

async fn single(directory: &Arc<TempDir>, name: &str) -> Daemon {
    let node = format!("data_dir = {:?}\nsnapshot_interval = \"1h\"", data_dir(directory, name));
    Daemon::start(directory, Setup { limits: QUOTA.to_owned(), node, ..keeping(directory, name) }).await
}

/// All rows of a list, fetched from the nodes in turn.
async fn listed(daemons: &[Daemon], path: &str) -> Vec<Value> {
    let (mut all, mut after) = (Vec::new(), String::new());
    for daemon in daemons.iter().cycle() {
        let mut page = daemon.get(&format!("/v1/usage/{path}&after={after}")).await;
        all.append(page["usage"].as_array_mut().unwrap());
        let Some(next) = page["next"].as_str() else { break };
        next.clone_into(&mut after);
    }
    all
}

fn column(rows: &[Value], member: &str) -> Value {
    rows.iter().map(|row| row[member].clone()).collect()
}

async fn until_used(daemon: &Daemon, key: &str, used: u64) {
    let path = format!("/v1/usage/api/{key}");
    until("the usage is known", async || {
        daemon.send("GET", &path, Value::Null).await.json()["usage"][0]["used"] == used
    })
    .await;
}

#[tokio::test]
async fn the_peers_have_each_charge_that_a_stopping_node_has_accepted() {
    let mut daemons = start_cluster(3, QUOTA).await;
    let charge = json!({"limit": "api", "key": "k", "cost": 1});
    daemons[0].post("/v1/charge", charge.clone()).await.unwrap();
    daemons[0].signal("TERM");
    let mut accepted = 1;
    while daemons[0].runs() {
        accepted += u64::from(daemons[0].post("/v1/charge", charge.clone()).await.is_ok());
    }
    until_used(&daemons[1], "k", accepted).await;
}

#[tokio::test]
async fn usage_is_imported_topped_up_and_listed_in_pages_at_any_node() {
    let daemons = start_cluster(3, QUOTA).await;
    let usage: Vec<Value> = (1..=250).map(|n| json!({"key": format!("k/{n:03}"), "used": 4 * n})).collect();
    for daemon in &daemons {
        let raised = daemon.send("POST", "/v1/usage/api", json!({"usage": usage})).await.json();
        assert_eq!(raised["raised"].as_u64().unwrap() + raised["unchanged"].as_u64().unwrap(), 250, "{raised}");
    }
    let row = daemons[1].send("PUT", "/v1/usage/api/k/250/extra", json!({"tokens": 250})).await.json();
    assert_eq!(
        [&row["key"], &row["used"], &row["capacity"], &row["extra"]],
        [&json!("k/250"), &json!(1000), &json!(1000), &json!(250)]
    );
    for daemon in &daemons {
        until("the top-up is known", async || daemon.check("k/250", 0).await["remaining"] == 250).await;
    }
    assert_eq!(daemons[2].check("k/250", 250).await["allowed"], true);
    assert_eq!(daemons[2].check("k/250", 1).await["allowed"], false);
    for daemon in &daemons {
        until_used(daemon, "k/250", 1250).await;
    }
    let all = listed(&daemons, "api?n=7").await;
    let by_key: BTreeMap<_, _> =
        all.iter().map(|row| (row["key"].as_str().unwrap(), row["used"].as_u64().unwrap())).collect();
    assert_eq!((all.len(), by_key.len(), by_key.values().sum::<u64>()), (250, 250, 2 * 250 * 251 + 250));
    let high = listed(&daemons, "api?n=2&sort=percent&min_percent=99.2").await;
    assert_eq!(column(&high, "key"), json!(["k/250", "k/249", "k/248"]));
    assert_eq!(listed(&daemons, "api?period=previous").await, [] as [Value; 0]);
}

#[tokio::test]
async fn ended_periods_become_final_and_are_selected_by_their_ends() {
    let daemons = start_cluster(2, QUOTA).await;
    let charge = json!({"limit": "short", "key": "k", "cost": 7});
    for (ended, daemon) in (1..).zip(&daemons) {
        daemon.post("/v1/charge", charge.clone()).await.unwrap();
        let are_final = |rows: Vec<Value>| rows.len() == ended && rows.iter().all(|row| row["final"] == true);
        for daemon in daemons.chunks(1) {
            until("the period is final", async || are_final(listed(daemon, "short?period=all").await)).await;
        }
    }
    let rows = daemons[0].get("/v1/usage/short/k").await["usage"].take();
    let older_end = rows[1]["ends_at"].as_str().unwrap();
    assert_eq!(listed(&daemons, &format!("short?ended_after={older_end}")).await, [rows[0].clone()]);
    assert_eq!(listed(&daemons, &format!("short?ended_before={older_end}")).await, [rows[1].clone()]);
}

#[tokio::test]
async fn an_invalid_request_about_usage_is_explained_and_changes_nothing() {
    let daemon = single(&Arc::new(TempDir::new().unwrap()), "a").await;
    let two = |second: Value| json!({"usage": [{"key": "a", "used": 1}, second]});
    for (method, path, body, status, part) in [
        ("GET", "bucket", Value::Null, 409, "not metered"),
        ("PUT", "bucket/k/extra", json!({"tokens": 1}), 409, "not metered"),
        ("GET", "none/k", Value::Null, 404, "none"),
        ("GET", "api?period=last", Value::Null, 422, "current, previous, all"),
        ("GET", "api?after=k", Value::Null, 422, "`next`"),
        ("GET", "api?min_percent=NaN", Value::Null, 422, "min_percent"),
        ("GET", "api?ended_after=soon", Value::Null, 422, "ended_after"),
        ("PUT", "api/k", json!({"used": -1}), 422, "used"),
        ("PUT", "api/k/extra", json!({"tokens": 1_000_000_000_000u64}), 422, "too many"),
        ("POST", "api", two(json!({"key": "b", "used": 1, "plan": "gld"})), 422, "usage[1]"),
    ] {
        let response = daemon.send(method, &format!("/v1/usage/{path}"), body).await;
        let detail = response.json()["detail"].to_string();
        assert!(response.status == status && detail.contains(part), "{method} {path}: {} {detail}", response.status);
    }
    assert_eq!(listed(&[daemon], "api?period=all").await, [] as [Value; 0]);
}

#[tokio::test]
async fn usage_survives_a_crash_a_node_rename_and_joining_a_cluster() {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut daemon = single(&directory, "a").await;
    daemon.send("PUT", "/v1/limits/api/keys/acme", json!({"plan": "gold"})).await;
    let log = data_dir(&directory, "a").join("spillgate.usage");
    assert_eq!(daemon.check("acme", 3000).await["allowed"], true);
    until("the usage is saved", async || {
        std::fs::read(&log).is_ok_and(|bytes| bytes.windows(4).any(|text| text == b"acme"))
    })
    .await;
    daemon.kill().await;
    daemon.setup.name = "b".to_owned();
    let mut daemon = daemon.restart().await;
    until_used(&daemon, "acme", 3000).await;
    daemon.stop().await;

    let secret = Some(write_secret(directory.path(), "secret"));
    let other =
        Daemon::start(&directory, Setup { name: "c".to_owned(), secret: secret.clone(), ..Setup::single(QUOTA) }).await;
    until("it is ready", async || other.ready().await).await;
    assert_eq!(other.check("acme", 5).await["allowed"], true);
    (daemon.setup.secret, daemon.setup.seeds) = (secret, vec![other.cluster.unwrap().to_string()]);
    daemon.setup.variables.push(("SPILLGATE_MERGE_DATA".to_owned(), "true".to_owned()));
    let daemons = [daemon.restart().await, other];
    meet(&daemons).await;
    for daemon in &daemons {
        until_used(daemon, "acme", 3005).await;
        until("the plan is known", async || daemon.get("/v1/usage/api/acme").await["usage"][0]["plan"] == "gold").await;
        assert_eq!(daemon.get("/v1/cluster").await["health"]["files_set_aside"], json!([]));
    }
}

/// The first node of a cluster needs its log to merge those of the others, and it may have missed a new metered limit.
#[tokio::test]
async fn a_member_of_a_cluster_writes_a_log_although_no_limit_is_metered() {
    let directory = Arc::new(TempDir::new().unwrap());
    let secret = Some(write_secret(directory.path(), "secret"));
    let _daemon = Daemon::start(&directory, Setup { secret, ..keeping(&directory, "a") }).await;
    until("the log is written", async || data_dir(&directory, "a").join("spillgate.usage").exists()).await;
}

#[tokio::test]
async fn a_top_up_serves_a_request_that_waits() {
    let daemons = start_cluster(2, QUOTA).await;
    daemons[0].send("PUT", "/v1/usage/api/k", json!({"used": 1000})).await;
    until_used(&daemons[1], "k", 1000).await;
    let waiting = daemons[1].post("/v1/check", json!({"limit": "api", "key": "k", "wait_ms": 60_000}));
    let top_up = async {
        until("the request waits", async || daemons[1].get("/v1/keys/api/k").await["waiting"] == 1).await;
        daemons[0].send("PUT", "/v1/usage/api/k/extra", json!({"tokens": 10})).await;
    };
    assert_eq!(tokio::join!(waiting, top_up).0.unwrap()["allowed"], true);
}
