//! Facts that every node has to report, such as a count or a ban.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::daemon::{DEADLINE, Daemon};
use crate::http1::request;

/// A request that changes nothing, and a part of its response.
#[derive(Clone)]
pub struct Fact {
    method: &'static str,
    path: String,
    body: String,
    expected: Value,
}

impl Fact {
    pub fn get(path: &str, expected: Value) -> Self {
        Self { method: "GET", path: path.to_owned(), body: String::new(), expected }
    }

    pub fn peek(limit: &str, key: &str, expected: Value) -> Self {
        let body = json!({"limit": limit, "key": key, "cost": 0}).to_string();
        Self { method: "POST", path: "/v1/check".to_owned(), body, expected }
    }

    /// The key has used exactly this many of its tokens.
    pub fn used(limit: &str, key: &str, used: i64, capacity: i64) -> Self {
        Self::peek(limit, key, json!({"capacity": capacity, "remaining": capacity - used}))
    }

    /// The whole list of usage under a limit, with all periods.
    pub fn rows(limit: &str, rows: Value) -> Self {
        let expected = json!({"usage": rows, "next": null, "unnamed_keys": 0, "forgotten_tokens": 0});
        Self::get(&format!("/v1/usage/{limit}?period=all"), expected)
    }

    /// The node could use all files in its data directory.
    pub fn no_file_is_set_aside() -> Self {
        Self::get("/v1/cluster", json!({"health": {"files_set_aside": []}}))
    }
}

/// What the node reports in place of the facts that don't hold. All requests are sent at once, to save round trips.
async fn contradictions(daemon: &Daemon, facts: &[Fact]) -> Vec<String> {
    let mut connection = daemon.connect().await;
    let requests = facts.iter().flat_map(|fact| request(fact.method, &fact.path, &[], fact.body.as_bytes()));
    connection.send(requests.collect::<Vec<u8>>()).await;
    let mut wrong = Vec::new();
    for Fact { method, path, body, expected } in facts {
        let got = connection.response().await.json();
        if !includes(&got, expected) {
            wrong.push(format!("{}: {method} {path} {body}\n  expected {expected}\n  got      {got}", daemon.name));
        }
    }
    wrong
}

/// Whether the values are equal, apart from the order of arrays and further fields in the objects of `whole`. A string
/// or an array of `part` that ends in "..." may go on in `whole`.
fn includes(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => {
            part.iter().all(|(name, part)| whole.get(name).is_some_and(|whole| includes(whole, part)))
        }
        (Value::Array(whole), Value::Array(part)) => {
            let is_open = part.last().is_some_and(|last| last == "...");
            let has = |part: &Value| part == "..." || whole.iter().any(|whole| includes(whole, part));
            (is_open || whole.len() == part.len()) && part.iter().all(has)
        }
        (Value::String(whole), Value::String(part)) => {
            part.strip_suffix("...").map_or(whole == part, |start| whole.starts_with(start))
        }
        _ => whole == part,
    }
}

/// Waits until all nodes report all facts in one round. Fails with the facts that don't hold.
pub async fn all_report(daemons: &[Daemon], facts: &[Fact], when: &str) {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let wrong = join_all(daemons.iter().map(|daemon| contradictions(daemon, facts))).await.concat();
        if wrong.is_empty() {
            return;
        }
        let logs = || daemons.iter().map(|daemon| format!("log of {}:\n{}\n", daemon.name, daemon.log()));
        assert!(Instant::now() < deadline, "{when}:\n{}\n{}", wrong.join("\n"), logs().collect::<String>());
        sleep(Duration::from_millis(100)).await;
    }
}

/// Checks that the node grants this many tokens, and no more. The limit must be strict.
pub async fn grants_exactly(daemon: &Daemon, limit: &str, key: &str, tokens: i64) {
    for (cost, wait_ms, allowed) in [(tokens, 20_000, true), (1, 0, false)] {
        let body = json!({"limit": limit, "key": key, "cost": cost, "wait_ms": wait_ms});
        let decision = daemon.post("/v1/check", body).await.unwrap();
        assert_eq!(decision["allowed"], allowed, "{decision}");
    }
}

/// Sends a request that must succeed, and returns the response.
pub async fn change(daemon: &Daemon, method: &str, path: &str, body: Value) -> Value {
    let response = daemon.send(method, path, body).await;
    assert!(response.status < 300, "{method} {path} at {}: {}", daemon.name, response.text());
    response.json()
}
