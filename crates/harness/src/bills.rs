//! A metered quota, and requests with idempotency keys for it.

use serde_json::{Value, json};

use crate::daemon::Daemon;
use crate::http1::{Response, request};

pub const QUOTA: &str = r#"
[[limit]]
name = "api"
rate = "1000/100 years"
plan = [{ name = "gold", rate = "5000/100 years" }, { name = "short", rate = "10/50 years" }, { name = "open", rate = "unlimited" }]
"#;
pub const SETTINGS: &str = "/v1/limits/api/keys/k";

pub fn with_id(route: &str, id: &str, cost: u64) -> Vec<u8> {
    let headers = [("content-type", "application/json"), ("idempotency-key", id)];
    let body = tokens(cost).to_string();
    request("POST", &format!("/v1/{route}"), &headers, body.as_bytes())
}

pub fn tokens(cost: u64) -> Value {
    json!({"limit": "api", "key": "k", "cost": cost})
}

pub async fn send(daemon: &Daemon, request: Vec<u8>) -> Response {
    let mut connection = daemon.connect().await;
    connection.send(request).await;
    connection.response().await
}
