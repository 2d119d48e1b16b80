//! Sends every route and every command to a node in each stage of joining.

mod stages;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use http_body_util::BodyExt as _;
use serde_json::Value;
use spillgate_core::decision::LimitRef;
use spillgate_core::node::Knowledge::{self, Counts, Leases, Nothing, Records};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, duplex};
use tokio::sync::watch;

use self::stages::STAGES;
use crate::api::resp::tests::{TIMEOUTS, api, api_of, command_names};
use crate::api::{Api, HELD_MAX, Http, Protocol, Remote, Resp};
use crate::control::Readiness;

const KEY: &str = r#"{"limit":"{limit}","key":"k"}"#;
const TOKEN: &str = r#"{"limit":"{limit}","key":"k","cost":1}"#;
const TOO_LARGE: &str = r#"{"limit":"{limit}","key":"k","cost":5000}"#;
const SETTINGS: &str = r#"{"rate":"900/month"}"#;

/// The request line and any headers, the body, and what the node must know to respond.
const ROUTES: &[(&str, &str, Knowledge)] = &[
    ("GET /", "", Nothing),
    ("GET /dashboard/{file}", "", Nothing),
    ("GET /healthcheck", "", Nothing),
    ("GET /healthz", "", Nothing),
    ("GET /readyz", "", Nothing),
    ("GET /metrics", "", Nothing),
    ("GET /openapi.json", "", Nothing),
    ("GET /rlconfig", "", Nothing),
    ("GET /v1/cluster", "", Nothing),
    ("GET /v1/doctor", "", Nothing),
    ("GET /v1/history", "", Nothing),
    ("POST /v1/reload", "", Nothing),
    ("POST /v1/drain", "", Nothing),
    ("DELETE /v1/drain", "", Nothing),
    ("GET /v1/denials", "", Records),
    ("GET /v1/changes", "", Records),
    ("GET /v1/inline-limits", "", Records),
    ("GET /v1/rules", "", Records),
    ("PUT /v1/limits/{name}/off", "{}", Counts),
    ("DELETE /v1/limits/{name}/off", "", Counts),
    ("POST /v1/check", TOKEN, Counts),
    ("POST /v1/check", TOO_LARGE, Counts),
    ("POST /v1/check", r#"{"limit":"{limit}","key":"k","cost":0}"#, Counts),
    ("POST /v1/check", r#"{"limit":"{limit}","key":"k","plan":"gold"}"#, Counts),
    ("POST /v1/checks", r#"{"mode":"all","checks":[{"limit":"{limit}","key":"k","cost":5000}]}"#, Counts),
    ("POST /v1/checks", r#"{"mode":"each","checks":[{"limit":"{limit}","key":"k"}]}"#, Counts),
    ("POST /v1/count", TOKEN, Counts),
    // Envoy gets a provisional decision, unless the node lacks the limit
    ("POST /json", r#"{"domain":"api","descriptors":[{"entries":[{"key":"user","value":"k"}]}]}"#, Nothing),
    ("POST /json", r#"{"domain":"closed","descriptors":[{"entries":[{"key":"user","value":"k"}]}]}"#, Nothing),
    ("POST /json", r#"{"domain":"jobs","descriptors":[{"entries":[{"key":"user","value":"k"}]}]}"#, Counts),
    ("POST /json", r#"{"domain":"unknown","descriptors":[{"entries":[{"key":"user","value":"k"}]}]}"#, Counts),
    ("POST /v1/leases", TOKEN, Counts),
    ("POST /v1/leases", TOO_LARGE, Counts),
    ("POST /v1/charge", TOKEN, Counts),
    ("POST /v1/charge\nidempotency-key: a", TOKEN, Leases),
    ("POST /v1/refund", TOKEN, Counts),
    ("POST /v1/refund\nidempotency-key: b", TOKEN, Leases),
    ("POST /v1/reset", KEY, Counts),
    ("GET /v1/leases", "", Leases),
    ("DELETE /v1/leases/{lease}", "", Leases),
    ("POST /v1/leases/{lease}/renew", "", Leases),
    ("POST /v1/leases/{lease}/settle", r#"{"cost":1}"#, Leases),
    ("GET /v1/keys/{limit}/{key}", "", Counts),
    ("GET /v1/top", "", Counts),
    ("POST /v1/recordings", r#"{"id":1,"limit":"{limit}","last":true}"#, Counts),
    ("GET /v1/usage/{name}", "", Counts),
    ("POST /v1/usage/{name}", r#"{"keys":[{"key":"k","used":5}]}"#, Counts),
    ("GET /v1/usage/{name}/{key}", "", Counts),
    ("PUT /v1/usage/{name}/{key}", r#"{"used":5}"#, Counts),
    ("PUT /v1/usage/{name}/{key}/extra", r#"{"tokens":5}"#, Counts),
    ("GET /v1/limits", "", Records),
    ("PUT /v1/limits/{name}", SETTINGS, Records),
    ("DELETE /v1/limits/{name}", "", Records),
    ("GET /v1/limits/{name}/keys", "", Records),
    ("POST /v1/limits/{name}/keys", r#"{"keys":[{"key":"k","rate":"900/month"}]}"#, Records),
    ("GET /v1/limits/{name}/keys/{key}", "", Records),
    ("PUT /v1/limits/{name}/keys/{key}", SETTINGS, Records),
    ("PATCH /v1/limits/{name}/keys/{key}", SETTINGS, Records),
    ("DELETE /v1/limits/{name}/keys/{key}", "", Records),
    ("GET /v1/customers/{key}", "", Counts),
    ("PATCH /v1/customers/{key}", r#"{"plan":"gold"}"#, Counts),
    ("POST /v1/customers", r#"{"customers":[{"key":"k","plan":"gold"}]}"#, Records),
    ("POST /v1/config/check", r#"{"limits":[]}"#, Counts),
    ("POST /v1/ban", r#"{"limit":"{limit}","key":"k","for_ms":60000}"#, Records),
    ("GET /v1/bans", "", Records),
    ("PUT /v1/bans/{limit}", r#"{"for":"1m"}"#, Records),
    ("DELETE /v1/bans/{limit}", "", Counts),
    ("PUT /v1/bans/{limit}/{key}", r#"{"for_ms":60000}"#, Records),
    ("DELETE /v1/bans/{limit}/{key}", "", Counts),
];

const COUNTING_COMMANDS: [&str; 7] = [
    "cl.throttle k 99 99 3600",
    "cl.throttle k 99 99 3600 -1",
    "throttle k 99 99 3600",
    "increx k ubound 99 ex 3600 enx",
    "spillgate.check {limit} k",
    "spillgate.check {limit} k 5000",
    "spillgate.charge {limit} k 1",
];
const OTHER_COMMANDS: [&str; 14] = [
    "multi", "exec", "discard", "ping", "echo", "hello", "auth", "client", "command", "info", "config", "select",
    "reset", "quit",
];

/// The request for each kind of limit, and for one that the node does not have.
fn variants(request: &str) -> BTreeSet<String> {
    let request = request.replace("{name}", "{limit}").replace("{key}", "k").replace("{file}", "main.js");
    let request = request.replace("{lease}", &"1".repeat(32));
    ["api", "closed", "jobs", "unknown"].map(|limit| request.replace("{limit}", limit)).into()
}

/// Returns the first line of the response.
async fn send(protocol: impl Protocol, request: &str) -> String {
    let (mut client, server) = duplex(1 << 20);
    let (_shutdown, stopped) = watch::channel(false);
    tokio::spawn(protocol.serve(server, Remote::default(), stopped, TIMEOUTS));
    client.write_all(request.as_bytes()).await.unwrap();
    BufReader::new(client).lines().next_line().await.unwrap().unwrap()
}

/// All that a request could change.
fn state(api: &Api) -> impl PartialEq + std::fmt::Debug + use<> {
    let node = api.driver.node();
    let used = node.usage(LimitRef::Named("api"), "k", api.driver.now()).unwrap().used;
    (used, node.records().digest(), node.leases(None, None, api.driver.now()).len())
}

#[tokio::test]
async fn a_request_is_unavailable_and_changes_nothing_until_the_node_has_what_it_needs() {
    for stage in STAGES {
        let api = api_of(stage.node().await, Readiness::Ready, None, HELD_MAX);
        let http = Http::new(api.clone());
        let resp = Resp::new(api.clone(), Arc::default());
        let assert_gated = |request: &str, response: String, before, needs| {
            let is_unavailable = response.starts_with("HTTP/1.1 503") || response.starts_with("-UNAVAILABLE");
            assert_eq!(is_unavailable, stage.knowledge < needs, "{stage:?}: {request}: {response}");
            assert!(!is_unavailable || state(&api) == before, "{stage:?}: {request}");
        };

        for (head, body, needs) in ROUTES {
            for variant in variants(&format!("{head}\nhost: localhost\n\n{body}")) {
                let (head, body) = variant.split_once("\n\n").unwrap();
                let head = head.replacen('\n', " HTTP/1.1\n", 1).replace('\n', "\r\n");
                // a request that closes its connection does not take the fast path
                for close in ["", "connection: close\r\n"] {
                    let request = format!(
                        "{head}\r\n{close}content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
                        body.len()
                    );
                    let before = state(&api);
                    assert_gated(&request, send(http.clone(), &request).await, before, *needs);
                }
            }
        }

        for (commands, needs) in [(&COUNTING_COMMANDS[..], Counts), (&OTHER_COMMANDS[..], Nothing)] {
            for command in commands.iter().flat_map(|command| variants(&format!("{command}\r\n"))) {
                let before = state(&api);
                assert_gated(&command, send(resp.clone(), &command).await, before, needs);
            }
        }
    }
}

/// A gateway's requests are left out, because they need a rule. The tests of rules send them to a joining node.
#[tokio::test]
async fn every_route_and_command_has_a_row() {
    let request = Request::get("/openapi.json").header("host", "localhost").body(Body::empty()).unwrap();
    let response = Http::new(api(Readiness::Ready, None, 1)).respond(request, Remote::default()).await;
    let document: Value = serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap();
    for (path, item) in document["paths"].as_object().unwrap().iter().filter(|(path, _)| !path.contains("{rule}")) {
        for method in item.as_object().unwrap().keys().filter(|name| *name != "parameters") {
            let route = format!("{} {path}", method.to_uppercase());
            assert!(ROUTES.iter().any(|(head, ..)| *head == route), "{route} has no row");
        }
    }
    let rows = COUNTING_COMMANDS.iter().chain(&OTHER_COMMANDS);
    assert_eq!(BTreeSet::from_iter(rows.filter_map(|row| row.split(' ').next())), command_names().collect());
}
