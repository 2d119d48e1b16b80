//! The schemas of requests and responses.

use serde_json::{Map, Value, json};
use spillgate_core::decision::Reason;
use spillgate_core::limit::{Algorithm, CAPACITY_MAX, COST_MAX, KEY_BYTES_MAX, NAME_BYTES_MAX};

use crate::api::request::{CHECKS_MAX, WAIT_MS_MAX};
use crate::config::json_schema;

const ACCURACIES: [&str; 3] = ["strict", "bounded", "gossip"];

/// All schemas, by name: those of this file, and `others`.
pub(super) fn schemas(others: Value) -> Value {
    let mut all = Map::new();
    for group in [of_requests(), of_answers(), of_limits(), of_the_node(), of_its_health(), of_figures(), others] {
        all.extend(if let Value::Object(schemas) = group { schemas } else { Map::new() });
    }
    Value::Object(all)
}

/// An object that always has all its members.
pub(super) fn whole(properties: &Value) -> Value {
    let names: Vec<&String> = properties.as_object().map(|all| all.keys().collect()).unwrap_or_default();
    json!({ "type": "object", "required": names, "properties": properties })
}

/// An object in a request. Other members are refused, and `null` means the same as an absent member.
pub(super) fn sent(required: &[&str], properties: &Value) -> Value {
    json!({ "type": "object", "required": required, "properties": properties, "additionalProperties": false })
}

fn number(most: u64) -> Value {
    json!({ "type": ["integer", "null"], "minimum": 0, "maximum": most })
}

/// One of `words`, or `null`.
fn or_null(words: &[&str]) -> Value {
    json!({ "enum": words.iter().copied().map(Value::from).chain([Value::Null]).collect::<Vec<_>>() })
}

pub(super) fn to(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn of_requests() -> Value {
    let key = json!({ "type": "string", "minLength": 1, "maxLength": KEY_BYTES_MAX, "description": "maxLength counts bytes." });
    let limit = json!({ "anyOf": [{ "type": "string", "description": "The name of a limit." }, to("Rule")] });
    let (cost, name) = (number(COST_MAX), json!({ "type": ["string", "null"] }));
    json!({
        "Rule": sent(&["name", "rate"], &json!({
            "name": { "type": "string", "pattern": format!("^[A-Za-z0-9_.:-]{{1,{NAME_BYTES_MAX}}}$") },
            "rate": { "type": "string", "examples": ["100/s", "5 per 15 minutes", "1M/d"] },
            "burst": { "type": ["integer", "null"], "minimum": 1, "maximum": CAPACITY_MAX },
            "algorithm": or_null(&Algorithm::ALL.map(Algorithm::as_str)),
            "accuracy": or_null(&ACCURACIES),
            "max_overshoot": { "type": ["string", "number", "null"], "examples": ["5%", 0.05] },
            "timezone": { "type": ["string", "null"], "examples": ["Europe/Berlin"] },
            "starts": { "type": ["string", "null"], "examples": ["2026-01-31T00:00"] },
            "ban": { "anyOf": [{ "type": "null" }, sent(&["after", "for"], &json!({
                "after": { "type": "integer", "minimum": 1, "maximum": COST_MAX }, "for": { "type": "string", "examples": ["15m"] },
            }))] },
        })),
        "Check": sent(&["limit", "key"], &json!({
            "limit": limit, "key": key, "cost": cost, "wait_ms": number(WAIT_MS_MAX), "priority": name, "plan": name,
        })),
        "Batch": sent(&["checks"], &json!({
            "checks": { "type": "array", "minItems": 1, "maxItems": CHECKS_MAX, "items": to("Check") },
            "mode": { "enum": ["each", "all", null] },
        })),
        "Refund": sent(&["limit", "key"], &json!({ "limit": limit, "key": key, "cost": cost, "plan": name })),
        "Reset": sent(&["limit", "key"], &json!({ "limit": limit, "key": key })),
        "ConfiguredLimit": configured_limit(),
    })
}

/// A limit with the keys of the configuration file.
fn configured_limit() -> Value {
    let mut limit = json_schema()["properties"]["limit"]["items"].take();
    limit["required"] = json!([]);
    limit["description"] = json!("The keys of [[limit]]. Members of Limit are accepted as well.");
    limit
}

fn of_answers() -> Value {
    let (text, whole_number) = (json!({ "type": "string" }), json!({ "type": "integer", "minimum": 0 }));
    json!({
        "Decision": whole(&json!({
            "allowed": { "type": "boolean" },
            "limit": text,
            "key": text,
            "cost": whole_number,
            "capacity": whole_number,
            "remaining": { "type": "integer" },
            "retry_after_ms": { "type": ["integer", "null"], "description": "null: never." },
            "reset_after_ms": whole_number,
            "delay_ms": whole_number,
            "reason": or_null(&Reason::ALL.map(Reason::as_str)),
        })),
        "DecisionAndCount": { "allOf": [to("Decision"), whole(&json!({
            "used": { "type": "integer", "minimum": 0, "description": "The key's count. It can exceed the capacity." },
        }))] },
        "Decisions": whole(&json!({
            "allowed": { "type": "boolean" },
            "results": { "type": "array", "items": to("Decision") },
        })),
        "Refunded": whole(&json!({
            "limit": text, "key": text, "refunded": whole_number, "capacity": whole_number, "remaining": { "type": "integer" },
        })),
        "Problem": whole(&json!({
            "type": text, "title": text, "status": { "type": "integer", "minimum": 400, "maximum": 599 }, "detail": text,
        })),
    })
}

fn of_limits() -> Value {
    let (text, number) = (json!({ "type": "string" }), json!({ "type": "number" }));
    let maybe = |kind: &str| json!({ "type": [kind, "null"] });
    let list = |items: Value| json!({ "type": "array", "items": items });
    let algorithms: Vec<_> =
        Algorithm::ALL.into_iter().chain([Algorithm::Concurrency]).map(Algorithm::as_str).collect();
    let rate = json!({ "rate": text, "concurrency": maybe("integer"), "burst": maybe("integer"), "capacity": { "type": "integer" }, "window_ms": { "type": "integer" } });
    let with_rate = |mut properties: Value| {
        if let (Some(all), Some(rate)) = (properties.as_object_mut(), rate.as_object()) {
            all.extend(rate.clone());
        }
        whole(&properties)
    };
    json!({
        "Reloaded": whole(&json!({ "reloaded": { "type": "boolean" }, "changes": text })),
        "Limits": whole(&json!({ "limits": list(to("Limit")) })),
        "SetLimit": { "allOf": [to("Limit"), whole(&json!({
            "persistent": { "type": "boolean", "description": "Whether it is saved on this node's disk." },
        }))] },
        "DeletedLimit": whole(&json!({
            "deleted": text,
            "limit": { "anyOf": [to("Limit"), { "type": "null" }], "description": "That of the configuration file." },
        })),
        "Limit": with_rate(json!({
            "name": text,
            "algorithm": { "enum": algorithms },
            "accuracy": { "enum": ACCURACIES },
            "max_overshoot": maybe("number"),
            "lease_ttl_ms": { "type": "integer" },
            "confirm_wait_ms": number,
            "on_partition": text,
            "enforce": { "type": "boolean" },
            "max_delay_ms": maybe("integer"),
            "reserve": { "type": "object", "additionalProperties": number },
            "timezone": maybe("string"), "starts": maybe("string"), "ban": maybe("object"),
            "overrides": list(with_rate(json!({ "key": text }))), "plans": list(with_rate(json!({ "name": text }))),
            "source": { "enum": ["file", "api"] },
            "changed_at": { "type": ["string", "null"], "format": "date-time" },
            "changed_by": maybe("string"),
        })),
        "Key": whole(&json!({
            "limit": text,
            "key": text,
            "algorithm": text,
            "accuracy": text,
            "rate": text,
            "capacity": { "type": "integer" },
            "level": number,
            "unacked": number,
            "allowance": maybe("number"),
            "weight": maybe("number"),
            "demand": number,
            "bound": maybe("number"),
            "window": maybe("integer"),
            "last_denied": or_null(&Reason::ALL.map(Reason::as_str)),
            "last_denied_age_ms": maybe("integer"),
            "plan": maybe("string"), "used": { "type": "integer" }, "resets_at": maybe("string"), "banned_until": maybe("string"),
            "replicas": list(json!({ "type": "object" })),
        })),
    })
}

fn of_the_node() -> Value {
    let text = json!({ "type": "string" });
    let maybe = |kind: &str| json!({ "type": [kind, "null"] });
    json!({
        "Status": whole(&json!({ "status": text })),
        "Cluster": whole(&json!({
            "cluster": maybe("string"),
            "node": text,
            "incarnation": { "type": "integer" },
            "version": text,
            "uptime_ms": { "type": "integer" },
            "state": { "enum": ["ready", "joining", "draining"] },
            "began_alone": { "type": "boolean" },
            "mode": text,
            "redis": maybe("object"),
            "health": to("Health"),
            "members": { "type": "array", "items": { "type": "object", "required": ["node", "self", "state"] } },
        })),
    })
}

fn of_its_health() -> Value {
    let text = json!({ "type": "string" });
    let maybe = |kind: &str| json!({ "type": [kind, "null"] });
    let list = |items: Value| json!({ "type": "array", "items": items });
    json!({
        "Findings": whole(&json!({
            "findings": list(whole(&json!({ "check": text, "cause": text, "remedy": text }))),
            "fine": list(text.clone()),
        })),
        "Health": whole(&json!({
            "seeds": list(whole(&json!({
                "seed": text, "state": { "enum": ["ok", "self", "silent", "refused"] }, "reason": maybe("string"),
            }))),
            "began_alone": { "type": "boolean" },
            "certificate": { "type": ["object", "null"] },
            "api_certificate": { "type": ["object", "null"] },
            "seeds_refusing": list(text.clone()),
            "members_away": list(text.clone()),
            "broken_links": list(whole(&json!({ "node": text, "peer": text, "stays_out": { "type": "boolean" } }))),
            "members_changed_ms": maybe("integer"),
            "packet_buffer_bytes": maybe("integer"),
            "packets_dropped": maybe("integer"),
            "open_files_max": maybe("integer"),
            "keys_evicted": { "type": "integer" },
            "depleted_limits": { "type": "array", "items": { "type": "string" } },
            "snapshots_fail": { "type": "boolean" },
            "configuration_error": maybe("string"),
            "restart_needed": { "type": "boolean" },
            "rules_without_address": { "type": "array", "items": { "type": "string" } },
        })),
    })
}

fn of_figures() -> Value {
    let (text, number, integer) =
        (json!({ "type": "string" }), json!({ "type": "number" }), json!({ "type": "integer" }));
    let list = |items: &Value| json!({ "type": "array", "items": items });
    let rates = |unit: &str| {
        let about = format!("{unit} a second in each interval, oldest first; empty if there were none.");
        json!({ "type": "array", "items": number, "description": about })
    };
    let denied: Map<String, Value> =
        Reason::ALL.iter().map(|reason| (reason.as_str().to_owned(), rates("Requests"))).collect();
    json!({
        "Rates": whole(&json!({
            "granted": rates("Tokens"),
            "allowed": rates("Requests"),
            "would_deny": rates("Requests"),
            "denied": whole(&Value::Object(denied)),
        })),
        "Top": whole(&json!({ "by": text, "keys": list(&json!({
            "type": "object",
            "required": ["limit", "key", "granted", "denied"],
            "properties": {
                "limit": text, "key": text, "granted": integer, "denied": integer, "demand": number,
                "secret": { "const": true, "description": "`key` is only the end of a secret key." },
            },
        })) })),
        "History": whole(&json!({
            "interval_ms": integer,
            "reporting": list(&integer),
            "nodes": list(&whole(&json!({ "node": text, "granted": number, "allowed": number, "denied": number }))),
            "limits": list(&whole(&json!({ "name": text, "keys": integer, "cluster": to("Rates"), "node": to("Rates") }))),
        })),
    })
}
