//! Finds common problems in the state of a running node, and says what to do. `spillgate doctor` and the dashboard show
//! the findings.
#![allow(missing_docs)] // only spillgate's other crates use this one, so a name needs no comment that repeats it

mod enforcement;
mod gateways;
mod machine;
mod peers;
mod waits;
mod webhooks;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use spillgate_responses::{Cluster, Health, History, Limits};
use spillgate_text::escaped;
use utoipa::ToSchema;

/// A check and its findings.
#[derive(Debug, PartialEq)]
pub struct Check {
    pub name: &'static str,
    /// The text to show if there are no findings.
    pub fine: String,
    pub findings: Vec<Finding>,
}

/// A problem, and what to do about it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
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
    pub cluster: Cluster,
    /// `GET /v1/limits`.
    pub limits: Limits,
    /// `GET /v1/history`. It is empty if the node keeps no history.
    pub history: History,
}

impl Facts {
    /// The round trip to the furthest peer.
    fn longest_trip_ms(&self) -> f64 {
        self.cluster.peers().filter_map(|peer| peer.round_trip_ms).fold(0.0, f64::max)
    }
}

/// The checks of a running node that have something to show.
pub fn checks(facts: &Facts) -> Vec<Check> {
    all_checks(facts).into_iter().filter(|check| !check.findings.is_empty() || !check.fine.is_empty()).collect()
}

/// All checks of a running node.
pub fn all_checks(facts: &Facts) -> Vec<Check> {
    let own = machine::checks(facts).into_iter().chain(enforcement::checks(facts));
    let own = own.chain([webhooks::check(&facts.cluster.health.webhooks)]);
    own.chain(peers::checks(facts)).chain(waits::checks(facts)).collect()
}

/// The name of the check that has the findings of peers.
pub const OTHER_NODES: &str = "other nodes";

/// The findings about a node's own requests and files, which no peer can make. The node has these `limits`.
pub fn findings_for_peers(health: &Health, limits: &[&str]) -> Vec<Finding> {
    let checks = [
        machine::names(health, limits),
        gateways::check(health),
        machine::redis_clients(&health.unsupported_commands),
        machine::configuration(health),
        webhooks::check(&health.webhooks),
    ];
    checks.into_iter().chain(enforcement::of_node(health)).flat_map(|check| check.findings).collect()
}

/// Joins the findings of peers, without those that this node's `own` checks have too. `None` if there are none.
pub fn other_nodes(own: &[Check], by_peer: impl Iterator<Item = (String, Vec<Finding>)>) -> Option<Check> {
    let mut by_cause: BTreeMap<String, (Vec<String>, String)> = BTreeMap::new();
    for (peer, findings) in by_peer {
        for Finding { cause, remedy } in findings {
            by_cause.entry(cause).or_insert((Vec::new(), remedy)).0.push(peer.clone());
        }
    }
    for finding in own.iter().flat_map(|check| &check.findings) {
        by_cause.remove(&finding.cause);
    }

    let findings = by_cause.into_iter().map(|(cause, (peers, remedy))| {
        let cause = cause.replace("this node", "that node");
        Finding::new(escaped(&format!("at {}: {cause}", peers.join(", "))), escaped(&remedy))
    });
    Some(Check::new(OTHER_NODES, "", findings)).filter(|check| !check.findings.is_empty())
}

/// Joins the lines of a reason into one line.
fn one_line(reason: &str) -> String {
    reason.lines().map(escaped).collect::<Vec<_>>().join("; ")
}

/// The findings, and the names of the checks that have none.
#[derive(Serialize, ToSchema)]
pub struct Findings<'a> {
    /// The problems that were found.
    findings: Vec<CheckFinding<'a>>,
    /// The names of the checks that found nothing.
    fine: Vec<&'a str>,
}

/// A problem that a check has found, and what to do about it.
#[derive(Serialize, ToSchema)]
struct CheckFinding<'a> {
    /// The name of the check.
    check: &'a str,
    /// What is wrong.
    cause: &'a str,
    /// What to do about it.
    remedy: &'a str,
}

impl<'a> Findings<'a> {
    pub fn of(checks: &'a [Check]) -> Self {
        let findings = |check: &'a Check| {
            check.findings.iter().map(|Finding { cause, remedy }| CheckFinding { check: check.name, cause, remedy })
        };
        let fine = checks.iter().filter(|check| check.findings.is_empty()).map(|check| check.name);
        Self { findings: checks.iter().flat_map(findings).collect(), fine: fine.collect() }
    }
}

#[cfg(test)]
mod tests;
