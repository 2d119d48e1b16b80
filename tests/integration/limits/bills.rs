//! A bill stays right through retries and changes of settings.

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::bills::{QUOTA, SETTINGS, send, tokens, with_id};
use spillgate_harness::command::run;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::http1::request;
use spillgate_harness::nodes::meet_behind;
use spillgate_harness::relay::{Path, Relay};
use tempfile::TempDir;

#[tokio::test]
async fn a_patch_keeps_the_billing_day_and_a_put_warns_that_it_drops_it() {
    let daemon = start_cluster(1, QUOTA).await.remove(0);
    let settings = async |method, body: Value| daemon.send(method, SETTINGS, body).await.json();
    let starts = settings("PUT", json!({"starts": "2026-03-17", "rate": "7/100 years"})).await["starts"].take();
    settings("PATCH", json!({"plan": "gold"})).await;
    settings("PATCH", json!({"expires_at": "2040-01-01T00:00:00Z"})).await;
    settings("PATCH", json!({"expires_at": null})).await;
    let done = run(&["key", "set", "api", "k", "--timezone", "Asia/Tokyo", "--addr", &daemon.http.to_string()]).await;
    assert_eq!(done.code, 0, "{}", done.err);
    let expected = json!({"key": "k", "plan": "gold", "starts": starts, "timezone": "Asia/Tokyo"});
    assert_eq!(daemon.get(SETTINGS).await, expected);
    for wrong in [json!({"plan": "lead"}), json!({"plam": null}), json!([])] {
        assert!([400, 422].contains(&daemon.send("PATCH", SETTINGS, wrong).await.status));
    }
    let dry_run = json!({"keys": [{"key": "k", "plan": "gold"}], "dry_run": true});
    let warned =
        [daemon.post("/v1/limits/api/keys", dry_run).await.unwrap(), settings("PUT", json!({"plan": "gold"})).await];
    assert_eq!(warned.map(|mut response| response["warnings"][0]["type"].take()), ["calendar-changed"; 2]);
    settings("PATCH", json!({"plan": null})).await;
    assert_eq!(daemon.get_raw(SETTINGS).await.status, 404);
    assert_eq!(daemon.logged("has no data_dir"), 1);
}

#[tokio::test]
async fn patches_of_different_settings_at_far_nodes_all_last() {
    let mut relay = Relay::new(1);
    relay.set_all(Path::delayed(100));
    let daemons = meet_behind(&mut relay, &["a", "b", "c"], QUOTA).await;
    daemons[0].send("PUT", SETTINGS, json!({"plan": "gold", "starts": "2026-03-17"})).await;
    daemons[1].send("PATCH", SETTINGS, json!({"timezone": "Asia/Tokyo"})).await;
    daemons[2].send("PATCH", SETTINGS, json!({"starts": null})).await;
    let expected = json!({"key": "k", "plan": "gold", "timezone": "Asia/Tokyo"});
    for daemon in &daemons {
        until("the node has all three changes", async || daemon.get_raw(SETTINGS).await.json() == expected).await;
    }
}

#[tokio::test]
async fn a_patch_that_drops_the_burst_says_so() {
    let daemon = start_cluster(1, "[[limit]]\nname = 'api'\nrate = '5/s'").await.remove(0);
    for (patch, warning) in [
        (json!({"rate": "9/s", "burst": 50}), None),
        (json!({"rate": "8/s", "burst": 50}), None),
        (json!({"rate": "7/s"}), Some("burst-dropped")),
        (json!({"rate": "6/s"}), None),
    ] {
        assert_eq!(daemon.send("PATCH", SETTINGS, patch).await.json()["warnings"][0]["type"].as_str(), warning);
    }
}

#[tokio::test]
async fn a_refund_with_an_idempotency_key_waits_for_the_grant_of_a_peer() {
    let daemons = start_cluster(3, QUOTA).await;
    for n in 0..10 {
        assert_eq!(send(&daemons[0], with_id("check", "ignored", 10)).await.json()["allowed"], true);
        assert_eq!(send(&daemons[1], with_id("refund", &n.to_string(), 10)).await.json()["refunded"], 10);
    }
    assert_eq!(daemons[0].get("/v1/cluster").await["health"]["idempotency_key_ignored_by"], json!(["/v1/check"]));
}

#[tokio::test]
async fn an_ignored_idempotency_key_is_reported_outside_the_fast_path() {
    // the fast path takes no content type with a parameter
    let headers = [("content-type", "application/json; charset=utf-8"), ("idempotency-key", "ignored")];
    for (route, body) in [("/v1/check", tokens(1)), ("/v1/checks", json!({"checks": [tokens(1)]}))] {
        let daemon = start_cluster(1, QUOTA).await.remove(0);
        let response = send(&daemon, request("POST", route, &headers, body.to_string().as_bytes())).await;

        assert_eq!(response.json()["allowed"], true);
        assert_eq!(daemon.get("/v1/cluster").await["health"]["idempotency_key_ignored_by"], json!([route]));
    }
}

#[tokio::test]
async fn a_request_that_waits_at_two_nodes_gets_the_only_slot_at_both() {
    let daemons = start_cluster(2, "[[limit]]\nname = 'api'\nconcurrency = 1\naccuracy = 'strict'").await;
    let take = async |n: usize, id: &str| {
        let headers = [("content-type", "application/json"), ("idempotency-key", id)];
        let body = json!({"limit": "api", "key": "k", "wait_ms": 20_000}).to_string();
        send(&daemons[n], request("POST", "/v1/leases", &headers, body.as_bytes())).await.json()
    };
    let path = format!("/v1/leases/{}", take(0, "first").await["lease"].as_str().unwrap());
    let (one, other, _) =
        tokio::join!(take(0, "job"), take(1, "job"), send(&daemons[0], request("DELETE", &path, &[], b"")));
    assert!(one["lease"].is_string() && one["lease"] == other["lease"], "{one} {other}");
}

#[tokio::test]
async fn protection_survives_a_new_rate_and_is_reported_if_it_has_no_effect() {
    let daemon = &start_cluster(1, &format!("{QUOTA}protect_usage = true")).await[0];
    let put = async |body: Value| {
        let headers = [("content-type", "application/json")];
        send(daemon, request("PUT", "/v1/limits/api", &headers, body.to_string().as_bytes())).await.json()
    };
    let kept = put(json!({"rate": "2000/100 years"})).await;
    assert_eq!((&kept["protect_usage"], &kept["warnings"][0]["type"]), (&json!(true), &json!("unprotected")));
    assert_eq!(daemon.get("/v1/cluster").await["health"]["unprotected_limits"], json!(["api"]));
    assert_eq!(put(json!({"rate": "2000/100 years", "protect_usage": false})).await["protect_usage"], Value::Null);
}

#[tokio::test]
async fn a_request_with_an_idempotency_key_is_not_taken_by_a_full_node() {
    let limits = "[[limit]]\nname = 'api'\nrate = '5000/100 years'";
    let setup = Setup { node: "max_idempotency_keys = 1000".to_owned(), ..Setup::single(limits) };
    let daemon = &Daemon::start(&Arc::new(TempDir::new().unwrap()), setup).await;
    let mut connection = daemon.connect().await;
    for id in 0..1000 {
        connection.send(with_id("charge", &id.to_string(), 1)).await;
        assert_eq!(connection.response().await.status, 200);
    }

    for route in ["charge", "refund", "leases"] {
        let response = send(daemon, with_id(route, "new", 7)).await;
        response.assert_problem(503, "too-many-idempotency-keys", &["1000", "max_idempotency_keys"]);
        assert_eq!(response.json()["taken"], false);
    }

    let doctor = daemon.command("doctor").await.out;
    assert!(doctor.contains("Raise `max_idempotency_keys`"), "{doctor}");
    until("it is logged once", async || daemon.logged("raise max_idempotency_keys") == 1).await;

    let repeated = send(daemon, with_id("charge", "0", 1)).await;
    assert_eq!((repeated.header("idempotent-replayed"), &repeated.json()["remaining"]), (Some("true"), &json!(4000)));
    let lease = daemon.post("/v1/leases", json!({"limit": "api", "key": "k"})).await.unwrap();
    assert!(lease["lease"].is_string(), "{lease}");
}
