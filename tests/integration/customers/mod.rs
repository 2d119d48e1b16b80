//! A customer has one plan under all limits, and its rows give a right invoice.

mod files;
mod imports;
mod plans;
mod retries;
mod rows;
mod timing;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use spillgate_core::limit::format_instant;
use spillgate_harness::daemon::{Daemon, Setup, until};
use spillgate_harness::http1::Response;
use tempfile::TempDir;

/// No period ends during a test, unless the test gives its key a billing day.
const LIMITS: &str = r#"
[[limit]]
name = "quota"
rate = "100/100 years"
plan = [
    { name = "free" },
    { name = "pro", rate = "10k/100 years", included = 1000 },
    { name = "top", rate = "1M/100 years" },
    { name = "partner", rate = "50k/100 years" },
]

[[limit]]
name = "speed"
rate = "5/h"
plan = [{ name = "free" }, { name = "pro", rate = "50/h" }, { name = "top", rate = "500/h" }]

[[limit]]
name = "login"
rate = "5/m"
"#;
const CUSTOMER: &str = "/v1/customers/acme";

/// A single node that keeps its data.
async fn with_disk(limits: &str) -> Daemon {
    let directory = Arc::new(TempDir::new().unwrap());
    let node = format!("data_dir = {:?}", directory.path().join("data"));
    Daemon::start(&directory, Setup { node, ..Setup::single(limits) }).await
}

async fn patch(daemon: &Daemon, body: Value) -> Response {
    daemon.send("PATCH", CUSTOMER, body).await
}

async fn set(daemon: &Daemon, body: Value) -> Value {
    let response = patch(daemon, body).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

async fn charge(daemon: &Daemon, cost: u64) {
    daemon.post("/v1/charge", json!({"limit": "quota", "key": "acme", "cost": cost})).await.unwrap();
}

/// The capacities under `quota` and `speed`.
async fn capacities(daemon: &Daemon) -> Value {
    column(&daemon.get(CUSTOMER).await["limits"], "capacity")
}

async fn all_have(daemons: &[Daemon], wanted: Value) {
    for daemon in daemons {
        until(&format!("the capacities are {wanted}"), async || capacities(daemon).await == wanted).await;
    }
}

/// The customer's rows, the newest first.
async fn rows(daemon: &Daemon) -> Value {
    daemon.get("/v1/usage/quota/acme").await["usage"].take()
}

async fn all_bill(daemons: &[Daemon], used: u64) {
    for daemon in daemons {
        until(&format!("{used} tokens are billed"), async || rows(daemon).await[0]["used"] == used).await;
    }
}

/// The plans of a `row`, each with its tokens.
fn parts(row: &Value) -> Value {
    row["plans"].as_array().into_iter().flatten().map(|part| json!([part["plan"], part["used"]])).collect()
}

fn column(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item[field].clone()).collect()
}

/// A whole second that is at least so many `seconds` from now, in RFC 3339.
fn soon(seconds: u64) -> String {
    format_instant(((UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(seconds)).as_secs() + 1) * 1000)
}

/// Writes a file beside the daemon's, and returns its path.
fn write(daemon: &Daemon, name: &str, text: &str) -> String {
    let path = daemon.directory.path().join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}
