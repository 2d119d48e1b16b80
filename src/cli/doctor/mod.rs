//! `spillgate doctor`: checks a running node and its configuration file for common mistakes, and says what to do.

pub(super) mod args;
mod file;
mod machine;
mod peers;

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cli::client::{Client, ClientError};
use crate::cli::exit::Exit;
use crate::cli::output::Output;
use crate::cli::terminal_text::escaped;
use crate::config::{Config, ConfigError};

/// How many intervals of the node's history to read: all, which is some minutes.
const INTERVALS: usize = crate::telemetry::history::INTERVALS_MAX;

/// How long to wait until the node has tried to reach all its peers. It gives each 3 s.
const REACH_MAX: Duration = Duration::from_secs(4);

/// A check and its findings.
#[derive(Debug, PartialEq)]
struct Check {
    name: &'static str,
    /// The text to show if there are no findings.
    fine: String,
    findings: Vec<Finding>,
}

/// A mistake, and what to do about it.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Finding {
    cause: String,
    remedy: String,
}

impl Finding {
    fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: cause.into(), remedy: remedy.into() }
    }
}

impl Check {
    fn new(name: &'static str, fine: impl Into<String>, findings: impl IntoIterator<Item = Finding>) -> Self {
        Self { name, fine: fine.into(), findings: findings.into_iter().collect() }
    }
}

/// The state of a running node.
struct Facts {
    /// `GET /v1/cluster`.
    cluster: Value,
    /// `GET /v1/limits`.
    limits: Value,
    /// `GET /v1/history`; `null` if the node keeps no history.
    history: Value,
}

impl Facts {
    async fn of(client: &Client) -> Result<Self, ClientError> {
        let history = client.find(&format!("/v1/history?n={INTERVALS}")).await?;
        Ok(Self { cluster: cluster(client).await?, limits: client.get("/v1/limits").await?, history })
    }

    fn health(&self) -> &Value {
        &self.cluster["health"]
    }

    /// The other nodes.
    fn peers(&self) -> impl Iterator<Item = &Value> {
        members(&self.cluster["members"]).filter(|member| member["self"] != true)
    }
}

/// Returns `GET /v1/cluster` once the node has tried to reach all its peers, or after [`REACH_MAX`].
async fn cluster(client: &Client) -> Result<Value, ClientError> {
    let until = Instant::now() + REACH_MAX;
    loop {
        let cluster = client.get("/v1/cluster").await?;
        let is_tried = |member: &Value| {
            member["self"] == true || member["state"] != "alive" || member.get("reachable") != Some(&Value::Null)
        };
        if members(&cluster["members"]).all(is_tried) || Instant::now() >= until {
            return Ok(cluster);
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// The items of a JSON array; none if `list` is something else.
fn members(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Joins the lines of a reason into one line.
fn one_line(reason: &Value) -> String {
    let lines = reason.as_str().into_iter().flat_map(str::lines).map(escaped);
    lines.collect::<Vec<_>>().join("; ")
}

/// Checks the node that `client` connects to, and the configuration file if there is one. `client` is `None` if the
/// node's address is unknown. Exits with 0 if nothing is found, and with 1 if there is something to do.
///
/// # Errors
/// [`ClientError`], with exit code 2, if the node refuses the requests.
pub async fn run(
    client: Option<&Client>,
    file: Option<(&Path, &Result<Config, ConfigError>)>,
    verbose: bool,
    output: &mut Output<'_>,
) -> Result<Exit, ClientError> {
    let mut checks = file.map(|(path, config)| file::checks(path, config)).unwrap_or_default();
    let Some(client) = client else {
        let cause = "its address is unknown, because the file has mistakes, so it was not checked";
        let remedy = "Correct the file, or name the address with --addr.";
        checks.push(Check::new("node", "", [Finding::new(cause, remedy)]));
        return report(&checks, verbose, output);
    };
    match Facts::of(client).await {
        Ok(facts) => {
            checks.extend(machine::checks(&facts));
            checks.extend(peers::checks(&facts));
            if let Some((path, Ok(config))) = file {
                checks.push(file::is_in_force(path, config, &facts));
            }
        }
        Err(error @ (ClientError::Connect { .. } | ClientError::Timeout { .. } | ClientError::Exchange { .. })) => {
            let remedy = "Start the node with `spillgate serve`, or name its address with --addr.";
            checks.push(Check::new("node", "", [Finding::new(error.to_string(), remedy)]));
        }
        Err(refused) => return Err(refused),
    }
    report(&checks, verbose, output)
}

fn report(checks: &[Check], verbose: bool, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    output.print(&as_json(checks), |_| text(checks, verbose))?;
    Ok(if checks.iter().all(|check| check.findings.is_empty()) { Exit::Ok } else { Exit::Negative })
}

fn as_json(checks: &[Check]) -> Value {
    let finding =
        |check: &Check, found: &Finding| json!({"check": check.name, "cause": found.cause, "remedy": found.remedy});
    let findings = checks.iter().flat_map(|check| check.findings.iter().map(move |found| finding(check, found)));
    let fine = checks.iter().filter(|check| check.findings.is_empty()).map(|check| check.name);
    json!({"findings": findings.collect::<Vec<_>>(), "fine": fine.collect::<Vec<_>>()})
}

fn text(checks: &[Check], verbose: bool) -> String {
    let mut text = String::new();
    for check in checks {
        if verbose && check.findings.is_empty() {
            let _ = writeln!(text, "ok: {}: {}", check.name, check.fine);
        }
        for Finding { cause, remedy } in &check.findings {
            let _ = writeln!(text, "{}: {cause}\n    {remedy}", check.name);
        }
    }
    match checks.iter().map(|check| check.findings.len()).sum() {
        0 => text + "Nothing to do.",
        1 => text + "1 thing to do.",
        n => format!("{text}{n} things to do."),
    }
}

#[cfg(test)]
mod tests;
