//! Finds common mistakes in the state of a running node, and says what to do. `spillgate doctor` and the dashboard show
//! the findings.

mod machine;
mod peers;

use serde::Serialize;
use serde_json::{Value, json};

use crate::text::escaped;

/// A check and its findings.
#[derive(Debug, PartialEq)]
pub struct Check {
    pub name: &'static str,
    /// The text to show if there are no findings.
    pub fine: String,
    pub findings: Vec<Finding>,
}

/// A mistake, and what to do about it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Finding {
    pub cause: String,
    pub remedy: String,
}

impl Finding {
    pub fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: cause.into(), remedy: remedy.into() }
    }
}

impl Check {
    pub fn new(name: &'static str, fine: impl Into<String>, findings: impl IntoIterator<Item = Finding>) -> Self {
        Self { name, fine: fine.into(), findings: findings.into_iter().collect() }
    }
}

/// The state of a running node.
pub struct Facts {
    /// `GET /v1/cluster`.
    pub cluster: Value,
    /// `GET /v1/limits`.
    pub limits: Value,
    /// `GET /v1/history`; `null` if the node keeps no history.
    pub history: Value,
}

impl Facts {
    fn health(&self) -> &Value {
        &self.cluster["health"]
    }

    /// The other nodes.
    fn peers(&self) -> impl Iterator<Item = &Value> {
        members(&self.cluster["members"]).filter(|member| member["self"] != true)
    }
}

/// All checks of a running node.
pub fn checks(facts: &Facts) -> Vec<Check> {
    machine::checks(facts).into_iter().chain(peers::checks(facts)).collect()
}

/// The items of a JSON array; none if `list` is something else.
pub fn members(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Joins the lines of a reason into one line.
fn one_line(reason: &Value) -> String {
    let lines = reason.as_str().into_iter().flat_map(str::lines).map(escaped);
    lines.collect::<Vec<_>>().join("; ")
}

/// The findings, and the names of the checks that have none.
pub fn as_json(checks: &[Check]) -> Value {
    let finding =
        |check: &Check, found: &Finding| json!({"check": check.name, "cause": found.cause, "remedy": found.remedy});
    let findings = checks.iter().flat_map(|check| check.findings.iter().map(move |found| finding(check, found)));
    let fine = checks.iter().filter(|check| check.findings.is_empty()).map(|check| check.name);
    json!({"findings": findings.collect::<Vec<_>>(), "fine": fine.collect::<Vec<_>>()})
}

#[cfg(test)]
mod tests;
