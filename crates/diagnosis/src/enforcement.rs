//! The checks for a limit that is off, that locks everybody out, or that lacks usage. They appear only if they find something.

use spillgate_responses::{Enforcement, Health, HiddenUsage, HidingLimit, LimitHistory, OffLimit, Rates};
use spillgate_text::{escaped, printable};

use super::{Check, Facts, Finding};

/// The intervals of the history that count: one minute.
const INTERVALS: usize = 30;
/// A limit that grants nothing is reported from this many denials on. Fewer may be an operator's own.
const DENIALS_MIN: f64 = 10.0;

pub(super) fn checks(facts: &Facts) -> Vec<Check> {
    let health = &facts.cluster.health;
    let lifted = health.enforcement.lifted_limits.iter().map(|limit| lifted(limit));
    let lockouts = facts.history.limits.iter().filter_map(|limit| lockout(limit, facts, &health.enforcement));

    let of_cluster = [
        Check::new("switches", "", facts.limits.off.iter().map(switched_off).chain(lifted)),
        Check::new("lockouts", "", lockouts),
    ];
    of_cluster.into_iter().chain(of_node(health)).collect()
}

/// The checks of what only this node can see.
pub(super) fn of_node(health: &Health) -> [Check; 5] {
    let rejected = health.enforcement.rejected_tokens.iter().map(|why| rejected(why));
    let shared = health.application_is_administrator.then(token_of_both_kinds);
    [
        Check::new("access", "", rejected.chain(shared)),
        Check::new("rules", "", rules(&health.enforcement)),
        Check::new("overrides", "", health.enforcement.hiding_limits.iter().map(hiding)),
        Check::new("bans", "", health.enforcement.unsent_banned_limits.iter().map(|limit| unsent(limit))),
        Check::new("backups", "", health.hidden_usage.as_ref().map(hidden_usage)),
    ]
}

fn hidden_usage(HiddenUsage { keys, tokens }: &HiddenUsage) -> Finding {
    Finding::new(
        format!(
            "a backup or another cluster's usage has joined, and only the higher of two totals was kept (keys: {keys}, \
             tokens that may be missing: {tokens})"
        ),
        "None is missing if one total was imported from the other. Otherwise see \"Backups\" in the manual. A restart of the \
         node ends this finding.",
    )
}

fn token_of_both_kinds() -> Finding {
    Finding::new(
        "an access token is in both `token_file` and `admin_token_file`, so applications may do everything",
        "Give administrators a token of their own. Until then, `protect_usage` has no effect.",
    )
}

fn switched_off(off: &OffLimit) -> Finding {
    let limit = escaped(&off.limit);
    let until = off.until.as_ref().map(|until| format!(" until {}", printable(until))).unwrap_or_default();
    Finding::new(
        format!("the limit {limit} is switched off{until}, and denies only what an administrator has banned"),
        format!("`spillgate limit on {limit}` ends that. It has been off since {}.", printable(&off.since)),
    )
}

fn lifted(limit: &str) -> Finding {
    let limit = escaped(limit);
    Finding::new(
        format!("the limit {limit} was made unlimited or a dry run through the API, although its file enforces it"),
        format!("`spillgate limit delete {limit}` returns to the file. If this is for good, change the file first."),
    )
}

fn hiding(hiding: &HidingLimit) -> Finding {
    let limit = escaped(&hiding.limit);
    let when = if hiding.file_is_newer { "before its file was last written" } else { "over a week ago" };
    Finding::new(
        format!("the limit {limit} was set through the API {when}, so the file's settings are not in force"),
        format!("`spillgate limit delete {limit}` returns to the file. If this is for good, change the file first."),
    )
}

fn unsent(limit: &str) -> Finding {
    Finding::new(
        format!("keys are banned under the limit {}, which applications seem to have stopped sending", escaped(limit)),
        "If a deploy has changed the name, move the bans to the one that `spillgate limit list` shows now. If the limit is \
         only quiet, this ends with its next check.",
    )
}

fn lockout(limit: &LimitHistory, facts: &Facts, enforcement: &Enforcement) -> Option<Finding> {
    let checks =
        |rates: &Vec<f32>| (Rates::sum_of_last(rates, INTERVALS) * facts.history.interval_ms as f64 / 1000.0).round();
    let is_frequent = |reason: &str| limit.cluster.denied.get(reason).map_or(0.0, checks) >= DENIALS_MIN;
    let name = escaped(&limit.name);

    let grants_nothing = checks(&limit.cluster.allowed) == 0.0;
    let is_closed = enforcement.closed_limits.contains(&limit.name)
        || grants_nothing && enforcement.closed_by_default.contains(&limit.name);
    let cause = if is_closed && is_frequent("over_limit") {
        "its rate is 0"
    } else if grants_nothing && is_frequent("too_large") {
        "their cost is above its capacity"
    } else {
        return None;
    };
    Some(Finding::new(
        format!("the limit {name} denies all checks, because {cause}"),
        "Raise the limit, or switch it off with `spillgate limit off`. `spillgate denials` shows who is affected.",
    ))
}

fn rejected(why: &str) -> Finding {
    Finding::new(
        format!("checks are rejected, because their access token is {}", printable(why)),
        "They are not counted, and some gateways let such requests pass. Give the application or the gateway a token \
         of `token_file`. This finding ends five minutes after the last such check.",
    )
}

fn rules(enforcement: &Enforcement) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (rule, peers) in &enforcement.differing_rules {
        findings.push(Finding::new(
            format!("the rule {} differs between nodes", printable(rule)),
            format!(
                "It is different or missing at {}. Give all nodes the same [[rule]]. `GET /v1/rules` shows those of a node.",
                escaped(&peers.join(", "))
            ),
        ));
    }

    for conflict in &enforcement.rule_conflicts {
        findings
            .push(Finding::new(escaped(conflict), "Correct that limit with `spillgate limit set`, or `limit delete`."));
    }
    for rule in &enforcement.rules_denying_all {
        findings.push(Finding::new(
            format!("the rule {} denies all clients", printable(rule)),
            "`spillgate denials` shows why. Look at the rule's `deny`, and whether all clients share one key.",
        ));
    }
    for rule in &enforcement.rules_exempting_all {
        findings.push(Finding::new(
            format!("the rule {} has all addresses in `exempt`, so it counts none of them", printable(rule)),
            "Name only your own networks there.",
        ));
    }
    findings
}
