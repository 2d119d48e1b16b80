//! Leases over HTTP: on one node, on a cluster, and through restarts.

mod workers;

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::data_dir::{data_dir, keeping};
use spillgate_harness::http1::{Response, request};
use spillgate_harness::metrics::sample;
use tempfile::TempDir;
use tokio::task::JoinSet;

const JOBS: &str = "[[limit]]\nname = 'jobs'\nconcurrency = 2\nlease_ttl = '10m'\naccuracy = 'strict'\n\
                    [[limit.override]]\nkey = 'big'\nconcurrency = 5\n";
const QUOTA: &str = "[[limit]]\nname = 'api'\nalgorithm = 'fixed-window'\nrate = '1000/3650d'\naccuracy = 'strict'\n\
                     lease_ttl = '10m'\nconfirm_wait = '10s'\n";

async fn single(limits: &str) -> Daemon {
    Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(limits)).await
}

async fn take(daemon: &Daemon, body: Value) -> Value {
    let response = daemon.post_raw("/v1/leases", body.to_string()).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

fn path(lease: &Value, rest: &str) -> String {
    format!("/v1/leases/{}{rest}", lease["lease"].as_str().unwrap_or_else(|| panic!("no lease: {lease}")))
}

async fn release(daemon: &Daemon, lease: &Value) -> Response {
    daemon.connect().await.ask("DELETE", &path(lease, ""), &[], b"").await
}

async fn renew(daemon: &Daemon, lease: &Value) -> Response {
    daemon.connect().await.ask("POST", &path(lease, "/renew"), &[], b"").await
}

/// Repeats the settlement until the node has heard of the lease.
async fn settle(daemon: &Daemon, lease: &Value, cost: u64) {
    let (path, body) = (path(lease, "/settle"), json!({ "cost": cost }).to_string());
    until("it is settled", async || daemon.post_raw(&path, &body).await.status == 200).await;
}

async fn remaining(daemon: &Daemon, limit: &str, key: &str) -> Value {
    daemon.post("/v1/check", json!({"limit": limit, "key": key, "cost": 0})).await.unwrap()["remaining"].take()
}

#[tokio::test]
async fn a_lease_is_taken_listed_renewed_and_released() {
    let daemon = single(JOBS).await;
    let body = json!({"limit": "jobs", "key": "acme", "holder": "worker \"7\"", "ttl_ms": 86_400_000});
    let response = daemon.post_raw("/v1/leases", body.to_string()).await;
    assert_eq!(response.header("ratelimit-policy"), Some(r#""jobs";q=2;qu="concurrent-requests""#));
    assert_eq!(response.header("ratelimit"), Some(r#""jobs";a=1;r=1"#));
    let first = response.json();
    assert_eq!((&first["remaining"], &first["expires_in_ms"]), (&json!(1), &json!(600_000)));

    let second = take(&daemon, json!({"limit": "jobs", "key": "acme"})).await;
    let denied = take(&daemon, json!({"limit": "jobs", "key": "acme"})).await;
    assert_eq!(
        (&denied["allowed"], &denied["reason"], denied.get("lease")),
        (&json!(false), &json!("over_limit"), None)
    );
    assert_eq!(take(&daemon, json!({"limit": "jobs", "key": "big", "cost": 5})).await["allowed"], true);

    let listed = daemon.get("/v1/leases?limit=jobs&key=acme&n=1").await;
    assert_eq!((&listed["total"], listed["leases"].as_array().unwrap().len()), (&json!(2), 1));
    assert_eq!((&listed["leases"][0]["lease"], &listed["leases"][0]["holder"]), (&first["lease"], &body["holder"]));
    assert_eq!(sample(&daemon, "spillgate_leases{limit=\"jobs\"}").await, 3.0);

    // a drained node grants, renews and releases leases
    daemon.post("/v1/drain", json!({})).await.unwrap();
    let further = daemon.post("/v1/leases", json!({"limit": "jobs", "key": "further"})).await.unwrap();
    assert_eq!(daemon.client().delete(&path(&further, "")).await.unwrap()["state"], "released");
    assert_eq!(renew(&daemon, &first).await.json()["expires_in_ms"], 600_000);
    assert_eq!(daemon.client().delete(&path(&first, "")).await.unwrap()["state"], "released");
    daemon.client().delete("/v1/drain").await.unwrap();

    // the router responds to the second request, which closes its connection
    let mut connection = daemon.connect().await;
    for headers in [&[][..], &[("connection", "close")]] {
        assert_eq!(connection.ask("DELETE", &path(&first, ""), headers, b"").await.json()["state"], "released");
    }
    renew(&daemon, &first).await.assert_problem(410, "lease-ended", &["released"]);
    assert_eq!(daemon.get("/v1/leases?key=acme").await["leases"][0]["lease"], second["lease"]);
}

#[tokio::test]
async fn the_command_changes_a_concurrency_and_keeps_its_overrides() {
    let daemon = single(JOBS).await;
    let address = daemon.http.to_string();
    for (name, overrides) in [("jobs", 1), ("new", 0)] {
        let outcome = spillgate_harness::command::run(&[
            "limit",
            "set",
            name,
            "--concurrency",
            "7",
            "--json",
            "--addr",
            &address,
        ])
        .await;
        assert_eq!(outcome.code, 0, "{}", outcome.err);
        let limit: Value = serde_json::from_str(&outcome.out).unwrap();
        assert_eq!((&limit["concurrency"], limit["overrides"].as_array().unwrap().len()), (&json!(7), overrides));
        assert_eq!(take(&daemon, json!({"limit": name, "key": "k", "cost": 7})).await["allowed"], true);
    }
}

#[tokio::test]
async fn invalid_requests_get_an_error_and_change_nothing() {
    let daemon = single(&format!("{JOBS}{QUOTA}")).await;
    let lease = take(&daemon, json!({"limit": "jobs", "key": "k"})).await;
    let with = |member: &str, value: Value| json!({"limit": "jobs", "key": "k", member: value});
    for (path, body, status, kind, part) in [
        ("/v1/leases", with("ttl_ms", json!(0)), 422, "invalid-value", "ttl_ms"),
        ("/v1/leases", with("ttl", json!(5)), 400, "malformed", "ttl_ms"),
        ("/v1/leases", with("holder", json!("h".repeat(257))), 422, "invalid-value", "257 bytes"),
        ("/v1/leases", with("on_expiry", json!("never")), 422, "invalid-value", "refund"),
        ("/v1/leases", with("cost", json!(3)), 422, "never-granted", "capacity 2"),
        ("/v1/leases", with("limit", json!("job")), 404, "unknown-limit", "jobs"),
        ("/v1/check", with("cost", json!(1)), 422, "invalid-value", "/v1/leases"),
        ("/v1/charge", with("cost", json!(1)), 422, "invalid-value", "/v1/leases"),
        ("/v1/refund", with("cost", json!(1)), 422, "invalid-value", "/v1/leases"),
        (&path(&lease, "/settle"), json!({"cost": 1}), 422, "invalid-value", "release the lease"),
        (&path(&lease, "/settle"), json!({}), 400, "malformed", "cost"),
        ("/v1/leases/undefined/renew", json!({}), 404, "not-found", "undefined"),
        (&format!("/v1/leases/{:032}/renew", 1), json!({}), 410, "lease-ended", "never existed"),
    ] {
        daemon.post_raw(path, body.to_string()).await.assert_problem(status, kind, &[part]);
    }
    assert_eq!(remaining(&daemon, "jobs", "k").await, 1);
}

#[tokio::test]
async fn a_waiting_request_gets_the_slot_of_an_expired_lease_and_a_disconnected_one_gets_none() {
    let daemon = single(JOBS).await;
    let first = take(&daemon, json!({"limit": "jobs", "key": "k", "cost": 2})).await;
    let waits = json!({"limit": "jobs", "key": "k", "cost": 2, "wait_ms": 60_000, "ttl_ms": 200});
    let mut gone = daemon.connect().await;
    let forever = json!({"limit": "jobs", "key": "k", "wait_ms": 60_000}).to_string();
    gone.send(request("POST", "/v1/leases", &[("content-type", "application/json")], forever.as_bytes())).await;
    tokio::io::AsyncWriteExt::shutdown(&mut gone.stream).await.unwrap();
    assert_eq!(gone.response().await.json()["allowed"], false);
    release(&daemon, &first).await;
    let short = take(&daemon, waits.clone()).await;
    assert_eq!(take(&daemon, waits).await["allowed"], true);
    release(&daemon, &short).await.assert_problem(410, "lease-ended", &["expired"]);
    until("both count", async || sample(&daemon, "spillgate_leases_expired_total{limit=\"jobs\"}").await == 2.0).await;
}

#[tokio::test]
async fn of_a_hundred_parallel_reservations_ten_pass_and_settle_exactly() {
    let daemons = start_cluster(3, QUOTA).await;
    let mut asking = JoinSet::new();
    for n in 0..100 {
        let (client, body) =
            (daemons[n % 3].client(), json!({"limit": "api", "key": "k", "cost": 100, "wait_ms": 3000}));
        asking.spawn(async move { (n, client.post("/v1/leases", &body, Duration::from_secs(60)).await.unwrap()) });
    }
    let mut passed = asking.join_all().await;
    passed.retain(|(_, response)| response["allowed"] == true);
    assert_eq!(passed.len(), 10);
    let costs = [0, 1, 30, 64, 99, 100, 101, 130, 7, 8];
    for ((n, lease), cost) in passed.iter().zip(costs) {
        tokio::join!(settle(&daemons[(n + 1) % 3], lease, cost), settle(&daemons[(n + 2) % 3], lease, cost));
    }
    let left = 1000 - costs.iter().sum::<u64>();
    for daemon in &daemons {
        until("it is exact", async || remaining(daemon, "api", "k").await == left).await;
        until("none is held", async || daemon.get("/v1/leases").await["total"] == 0).await;
    }
    let rest = take(&daemons[0], json!({"limit": "api", "key": "k", "cost": left, "wait_ms": 25_000})).await;
    assert_eq!((&rest["allowed"], &daemons[1].check("k", 1).await["allowed"]), (&json!(true), &json!(false)));
}

#[tokio::test]
async fn a_single_node_that_stops_gracefully_keeps_its_leases() {
    let directory = Arc::new(TempDir::new().unwrap());
    let setup = Setup { limits: format!("{JOBS}{QUOTA}"), ..keeping(&directory, "a") };
    let mut daemon = Daemon::start(&directory, setup).await;
    let job = take(&daemon, json!({"limit": "jobs", "key": "k"})).await;
    let estimate = take(&daemon, json!({"limit": "api", "key": "k", "cost": 400})).await;
    daemon.stop().await;
    let daemon = daemon.restart().await;
    until("it is ready", async || daemon.ready().await).await;
    assert_eq!((remaining(&daemon, "jobs", "k").await, renew(&daemon, &job).await.status), (json!(1), 200));
    settle(&daemon, &estimate, 150).await;
    assert_eq!(remaining(&daemon, "api", "k").await, 850);
}

#[tokio::test]
async fn a_single_node_that_crashes_keeps_its_locks_without_a_snapshot() {
    let directory = Arc::new(TempDir::new().unwrap());
    let data = data_dir(&directory, "a");
    let node = format!("data_dir = {data:?}\nsnapshot_interval = '1h'");
    let mut daemon = Daemon::start(&directory, Setup { node, ..Setup::single(JOBS) }).await;
    let is_saved = |holder: &str| {
        let log = std::fs::read(data.join("spillgate.usage")).unwrap_or_default();
        String::from_utf8_lossy(&log).contains(holder)
    };

    // the first round begins the log, and the second appends to it
    let mut earlier = None;
    for holder in ["first holder", "second holder"] {
        if let Some(earlier) = &earlier {
            assert_eq!(release(&daemon, earlier).await.status, 200);
        }
        let lock = take(&daemon, json!({"limit": "jobs", "key": "k", "cost": 2, "holder": holder})).await;
        until("the lock is saved", async || is_saved(holder)).await;

        daemon.kill().await;
        daemon = daemon.restart().await;
        until("it is ready", async || daemon.ready().await).await;
        assert_eq!(take(&daemon, json!({"limit": "jobs", "key": "k"})).await["allowed"], false);
        assert_eq!(daemon.get("/v1/leases").await["total"], 1);
        assert_eq!(renew(&daemon, &lock).await.status, 200);
        earlier = Some(lock);
    }
}
