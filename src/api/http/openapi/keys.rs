//! The routes and schemas for the settings and bans of single keys.

use serde_json::{Map, Value, json};
use spillgate_core::limit::{CAPACITY_MAX, KEY_BYTES_MAX};

use super::super::key_settings::KEYS_MAX;
use super::schemas::{sent, to, whole};
use super::{OF_BODIES, content, operation, problems, with};

pub(super) fn paths() -> Value {
    let path = |name: &str| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string", "minLength": 1 } });
    let text = |name: &str| json!({ "name": name, "in": "query", "schema": { "type": "string" } });
    let n = json!({ "name": "n", "in": "query", "schema": { "type": "integer", "minimum": 1, "maximum": KEYS_MAX } });
    let change = |about: &str, body: &str, answer: &str| {
        let operation = operation(about, answer, &[&OF_BODIES[..], &[403, 404, 503]].concat());
        with(operation, "requestBody", json!({ "required": true, "content": content(body) }))
    };
    let refused = [400, 401, 403, 404, 422, 503];
    let delete = |about: &str| json!({ "summary": about, "responses": with(problems(&refused), "204", json!({ "description": "Done." })) });
    let list = |about: &str, answer: &str, parameters: Value| {
        with(operation(about, answer, &refused), "parameters", parameters)
    };
    json!({
        "/v1/limits/{name}/keys": {
            "parameters": [path("name")],
            "get": list("The keys that have settings, in order.", "KeysPage", json!([text("after"), n])),
            "post": change("Replaces the settings of many keys on all nodes, all or none.", "ManyKeys", "KeysSet"),
        },
        "/v1/limits/{name}/keys/{key}": {
            "parameters": [path("name"), path("key")],
            "get": operation("The settings of a key.", "KeySettings", &refused),
            "put": change("Replaces the settings of a key on all nodes.", "NewKeySettings", "KeySettings"),
            "delete": delete("Removes the settings of a key on all nodes."),
        },
        "/v1/bans": { "get": list("The keys that are banned.", "BansPage", json!([text("limit"), text("after"), n])) },
        "/v1/bans/{limit}/{key}": {
            "parameters": [path("limit"), path("key")],
            "put": change("Bans a key on all nodes.", "NewBan", "Ban"),
            "delete": delete("Lifts the ban of a key on all nodes."),
        },
        "/v1/ban": { "post": change("Bans a key under a limit that requests define.", "NewInlineBan", "Ban") },
    })
}

/// The members of a key's settings. `or` is the further type that each may have.
fn settings(or: Option<&str>) -> Value {
    let member = |(name, kind, example): (&str, &str, Value)| {
        let kinds: Vec<&str> = [kind].into_iter().chain(or).collect();
        (name.to_owned(), json!({ "type": kinds, "examples": [example] }))
    };
    let mut members = Map::from_iter(
        [
            ("key", "string", json!("acme")),
            ("plan", "string", json!("gold")),
            ("rate", "string", json!("1M/month")),
            ("burst", "integer", json!(200)),
            ("concurrency", "integer", json!(4)),
            ("timezone", "string", json!("Europe/Berlin")),
            ("starts", "string", json!("2026-01-31T00:00")),
            ("expires_at", "string", json!("2027-01-01T00:00:00Z")),
        ]
        .map(member),
    );
    members["key"]["maxLength"] = json!(KEY_BYTES_MAX);
    members["burst"]["maximum"] = json!(CAPACITY_MAX);
    Value::Object(members)
}

pub(super) fn schemas() -> Value {
    let (text, count, flag) = (json!({ "type": "string" }), json!({ "type": "integer" }), json!({ "type": "boolean" }));
    let next = json!({ "type": ["string", "null"], "description": "`after` for the next page. null on the last one." });
    let time = json!({ "type": "string", "examples": ["15m"] });
    json!({
        "NewKeySettings": sent(&[], &settings(Some("null"))),
        "KeySettings": { "type": "object", "required": ["key"], "properties": settings(None) },
        "ManyKeys": sent(&["keys"], &json!({
            "keys": { "type": "array", "maxItems": KEYS_MAX, "items": sent(&["key"], &settings(Some("null"))) },
            "dry_run": { "type": ["boolean", "null"], "description": "true: only checks the settings." },
        })),
        "KeysSet": { "type": "object", "required": ["set", "new", "room"], "properties": {
            "set": count, "new": count, "room": count, "persistent": flag,
        } },
        "KeysPage": whole(&json!({ "keys": { "type": "array", "items": to("KeySettings") }, "next": next })),
        "NewBan": sent(&["for"], &json!({ "for": time })),
        "NewInlineBan": sent(&["limit", "key", "for"], &json!({ "limit": to("Rule"), "key": text, "for": time })),
        "Ban": { "type": "object", "required": ["limit", "inline", "key", "until", "ends_in_ms"], "properties": {
            "limit": text, "inline": flag, "key": text, "until": text, "ends_in_ms": count, "persistent": flag,
        } },
        "BansPage": whole(&json!({ "bans": { "type": "array", "items": to("Ban") }, "next": next })),
    })
}
