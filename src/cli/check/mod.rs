//! The commands `check`, `peek`, `charge`, `refund` and `reset`: their requests to the daemon, and how they print
//! the responses.
//!
//! Every error leads to exit code 2. A denied check is no error and leads to exit code 1.

pub(super) mod args;

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use spillgate_core::limit::CAPACITY_MAX;
use spillgate_responses::{Decision, Key, Refunded, Warning};
use spillgate_text::format_millis;

use crate::cli::client::{Client, ClientError, parse, with_user};
use crate::cli::exit::Exit;
use crate::cli::output::{Output, warn};
use crate::cli::paging::escape;
use crate::cli::reach::{warn_if_other_key, warn_if_unshared, warn_of_key};

const UNLIMITED: &str = "the key is unlimited";

/// Whose tokens a check is about.
#[derive(Clone, Copy, Debug)]
pub struct Whose<'a> {
    /// The limit's name.
    pub limit: &'a str,
    /// The key.
    pub key: &'a str,
    /// One of the limit's plans.
    pub plan: Option<&'a str>,
}

impl Whose<'_> {
    /// The body of a check.
    fn check(self, cost: u64) -> Value {
        let mut body = json!({"limit": self.limit, "key": self.key, "cost": cost});
        if let Some(plan) = self.plan {
            body["plan"] = plan.into();
        }
        body
    }
}

/// Requests `cost` tokens and waits up to `wait` for them. Exits with 0 if the check is allowed, and with 1 if denied.
///
/// # Errors
/// [`ClientError`], with exit code 2.
pub async fn check(
    client: &Client,
    whose: Whose<'_>,
    cost: u64,
    wait: Duration,
    priority: Option<&str>,
    output: &mut Output<'_>,
) -> Result<Exit, ClientError> {
    let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
    let mut body = whose.check(cost);
    body["wait_ms"] = wait_ms.into();
    body["priority"] = priority.into();
    // the daemon rejects a `wait_ms` above 60 s at once
    let response = client.post("/v1/check", &body, wait.min(Duration::from_secs(60))).await?;
    let is_unlimited = is_unlimited(client, &response).await?;
    output.print(&response, |decision| check_text(decision, is_unlimited))?;
    Ok(if parse::<Decision>(&response)?.allowed { Exit::Ok } else { Exit::Negative })
}

/// Shows how many tokens are left without taking any, or that the key is banned. Exits with 0.
///
/// # Errors
/// [`ClientError`], with exit code 2.
pub async fn peek(client: &Client, whose: Whose<'_>, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    // with this query, a wrong access token is not reported as that of an application
    let response = client.post("/v1/check?lookup", &whose.check(0), Duration::ZERO).await?;
    let is_unlimited = is_unlimited(client, &response).await?;
    output.print(&response, |decision| peek_text(decision, is_unlimited))?;
    warn_of_key(client, whose.limit, whose.key).await;
    Ok(Exit::Ok)
}

/// Takes `cost` tokens, even if the key has fewer left. Exits with 0.
///
/// # Errors
/// [`ClientError`], with exit code 2.
pub async fn charge(
    client: &Client,
    whose: Whose<'_>,
    cost: u64,
    output: &mut Output<'_>,
) -> Result<Exit, ClientError> {
    let response = client.post("/v1/charge", &whose.check(cost), Duration::ZERO).await?;
    let is_unlimited = is_unlimited(client, &response).await?;
    output.print(&response, |decision: &Decision| {
        format!("charged {}: {}", decision.cost, left_text(decision, is_unlimited))
    })?;
    warn_if_other_key(client, whose.limit, whose.key).await;
    Ok(Exit::Ok)
}

/// Gives `cost` tokens back. Exits with 0.
///
/// # Errors
/// [`ClientError`], with exit code 2.
pub async fn refund(
    client: &Client,
    limit: &str,
    key: &str,
    cost: u64,
    output: &mut Output<'_>,
) -> Result<Exit, ClientError> {
    let body = json!({"limit": limit, "key": key, "cost": cost});
    let response = client.post(&with_user("/v1/refund"), &body, Duration::ZERO).await?;
    let is_unlimited = is_unlimited(client, &response).await?;
    output.print(&response, |refund| refund_text(refund, is_unlimited))?;
    warn(&parse::<Refunded>(&response)?.warnings);
    Ok(Exit::Ok)
}

/// Gives a key its whole capacity back. Exits with 0.
///
/// # Errors
/// [`ClientError`], with exit code 2.
pub async fn reset(client: &Client, limit: &str, key: &str, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let response = client.post(&with_user("/v1/reset"), &json!({"limit": limit, "key": key}), Duration::ZERO).await?;
    let is_unlimited = is_unlimited(client, &response).await?;
    output.print(&response, |refund| refund_text(refund, is_unlimited))?;
    warn(&parse::<Refunded>(&response)?.warnings);

    let detail = "this resets the count in the store, but lifts a ban at this node only: without [cluster], repeat it at each \
                  node that shares the store";
    warn_if_unshared(client, Warning::unreached(detail.to_owned())).await;
    Ok(Exit::Ok)
}

/// What a decision or a refund says of its key.
#[derive(Deserialize)]
struct KeyOutcome {
    limit: String,
    key: String,
    capacity: u64,
    remaining: i64,
    /// A refund has none.
    #[serde(default)]
    cost: u64,
    reason: Option<String>,
}

/// Whether the key in a decision or a refund is unlimited. Such a key has the largest capacity, but so may another.
async fn is_unlimited(client: &Client, response: &Value) -> Result<bool, ClientError> {
    let KeyOutcome { limit, key, capacity, remaining, cost, reason } = parse(response)?;
    if capacity != CAPACITY_MAX {
        return Ok(false);
    }

    // the node does not remember an unlimited plan or rate that only the request has named
    let was_free = cost > 0 && reason.is_none() && remaining == CAPACITY_MAX.cast_signed();
    let path = format!("/v1/keys/{}/{}", escape(&limit), escape(&key));
    Ok(was_free || client.read::<Key>(&path).await.is_ok_and(|key| key.is_unlimited()))
}

fn check_text(decision: &Decision, is_unlimited: bool) -> String {
    let left = left_text(decision, is_unlimited);
    let reason = decision.reason.as_deref();
    if decision.allowed {
        let delay = Some(decision.delay_ms).filter(|ms| *ms > 0);
        let delay = delay.map(|ms| format!(", go on in {}", format_millis(ms as f64))).unwrap_or_default();
        let dry_run = reason.map(|r| format!(" (dry run, else denied: {r})")).unwrap_or_default();
        return format!("allowed{dry_run}{delay}: {left}");
    }
    let retry = match decision.retry_after_ms {
        None => "never granted".to_owned(),
        Some(ms) => format!("retry in {}", format_millis(ms as f64)),
    };
    let cause = if reason == Some("partition") { "; a peer does not respond, see `spillgate status`" } else { "" };
    format!("denied ({}), {retry}: {left}{cause}", reason.unwrap_or("another check denied"))
}

fn peek_text(decision: &Decision, is_unlimited: bool) -> String {
    if decision.reason.as_deref() != Some("banned") {
        return left_text(decision, is_unlimited);
    }
    // during a ban, the response has the ban's end in place of the key's tokens
    let effect = if decision.allowed { " (dry run, so requests are allowed)" } else { ": every request is denied" };
    format!("banned for another {}{effect}", format_millis(decision.reset_after_ms as f64))
}

fn left_text(decision: &Decision, is_unlimited: bool) -> String {
    if is_unlimited {
        return UNLIMITED.to_owned();
    }

    let left = format!("{} of {} left", decision.remaining, decision.capacity);
    match decision.reset_after_ms {
        // nothing is used, or leases hold the tokens for a time that nobody knows
        0 => left,
        ms => format!("{left}, all of it again in {}", format_millis(ms as f64)),
    }
}

fn refund_text(refund: &Refunded, is_unlimited: bool) -> String {
    let left =
        if is_unlimited { UNLIMITED.to_owned() } else { format!("{} of {} left", refund.remaining, refund.capacity) };
    format!("gave back {}: {left}", refund.refunded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Router;
    use axum::routing::post;
    use tokio::net::TcpListener;
    use tokio::sync::watch;

    use spillgate_daemon::api::serve_tcp;
    use spillgate_responses::fixtures::complete;

    fn response(allowed: bool, reason: Value) -> Value {
        json!({"allowed": allowed, "remaining": 157, "capacity": 200, "retry_after_ms": 1500, "reset_after_ms": 430,
            "delay_ms": 0, "reason": reason, "limit": "api", "key": "k", "cost": 1})
    }

    #[test]
    fn a_decision_is_printed_as_one_line() {
        let check_text = |response: &Value| check_text(&parse(response).unwrap(), false);
        assert_eq!(check_text(&response(true, Value::Null)), "allowed: 157 of 200 left, all of it again in 430 ms");
        let denied = check_text(&response(false, json!("unconfirmed")));
        assert_eq!(denied, "denied (unconfirmed), retry in 1.5 s: 157 of 200 left, all of it again in 430 ms");
        let cut_off = check_text(&response(false, json!("partition")));
        assert!(cut_off.ends_with("430 ms; a peer does not respond, see `spillgate status`"), "{cut_off}");
        let mut never = response(false, json!("too_large"));
        never["retry_after_ms"] = Value::Null;
        assert!(check_text(&never).starts_with("denied (too_large), never granted: 157"));
        let dry_run = check_text(&response(true, json!("over_limit")));
        assert!(dry_run.starts_with("allowed (dry run, else denied: over_limit): 157"), "{dry_run}");
        let mut delayed = response(true, Value::Null);
        delayed["delay_ms"] = json!(20);
        assert!(check_text(&delayed).starts_with("allowed, go on in 20 ms: "));
        let held = complete::<Decision>(json!({"allowed": true, "remaining": 0, "capacity": 1, "reset_after_ms": 0}));
        assert_eq!(peek_text(&parse(&held).unwrap(), false), "0 of 1 left");
    }

    #[tokio::test]
    async fn the_exit_code_is_the_decision() {
        let decide = async |body: String| {
            let asked: Value = serde_json::from_str(&body).unwrap();
            response(asked["cost"].as_u64() <= Some(157), Value::Null).to_string()
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (shutdown, seen) = watch::channel(false);
        let served = tokio::spawn(serve_tcp(listener, Router::new().route("/v1/check", post(decide)), seen));
        let client = Client::new(format!("http://{address}").parse().unwrap(), None).unwrap();
        for (cost, code) in [(1, Exit::Ok), (158, Exit::Negative)] {
            let mut printed = Vec::new();
            let mut output = Output { to: &mut printed, json: true };
            let whose = Whose { limit: "api", key: "k", plan: None };
            let exit = check(&client, whose, cost, Duration::ZERO, None, &mut output).await.unwrap();
            assert_eq!(format!("{exit:?}"), format!("{code:?}"));
            let printed: Value = serde_json::from_slice(&printed).unwrap();
            assert_eq!(printed["allowed"], cost == 1);
        }
        let mut output = Output { to: &mut Vec::new(), json: false };
        let gone = reset(&client, "api", "k", &mut output).await.unwrap_err();
        assert!(matches!(gone, ClientError::Exchange { .. }), "{gone}");
        shutdown.send(true).unwrap();
        served.await.unwrap();
    }
}
