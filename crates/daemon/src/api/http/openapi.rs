//! Completes the OpenAPI document that utoipa derives from the routes.
//!
//! A handler declares only what is its own: its path, its bodies, and its further error statuses. This module adds
//! what follows from that, and what all routes have in common.

use axum::http::{Method, StatusCode};
use serde_json::{Map, Value, json};
use spillgate_config::json_schema;
use spillgate_gateways::STATUSES;
use spillgate_responses::Problem;
use utoipa::OpenApi;

use super::{allow, customers, usage};
use crate::api::server::rights::{Need, need};

/// The responses that leave out all fields without a value.
const SPARSE: [&str; 8] = [
    "DecisionAndCount",
    "DecisionAndLease",
    "KeySettings",
    "KeysSet",
    "Problem",
    "ScheduledChange",
    "TopKey",
    "Warning",
];
/// The only fields that any other response may leave out, each with the name of its response.
const OPTIONAL: [(&str, &str); 48] = [
    ("Ban", "handle"),
    ("Ban", "network"),
    ("Ban", "step"),
    ("Ban", "automatic"),
    ("BanRule", "then"),
    ("BanRule", "forget"),
    ("DenialRow", "handle"),
    ("Health", "duplicate_ids"),
    ("Health", "enforcement"),
    ("Limits", "off"),
    ("Top", "networks"),
    ("Top", "user_agents"),
    ("Top", "left"),
    ("Coverage", "left"),
    ("RecentUse", "left"),
    ("Health", "list_errors"),
    ("Cluster", "memcached"),
    ("Decision", "dry_run"),
    ("Decision", "window_ms"),
    ("Decision", "taken"),
    ("Limit", "inherited_on_partition"),
    ("Limit", "secret"),
    ("Limit", "protect_usage"),
    ("Limit", "notify_at"),
    ("Limit", "history"),
    ("Limit", "included"),
    ("Plan", "included"),
    ("Customer", "persistent"),
    ("Customer", "warnings"),
    ("Health", "mixed_plans"),
    ("Limit", "from_flag"),
    ("SeedHealth", "was_reached"),
    ("Ban", "persistent"),
    ("Ban", "warnings"),
    ("Key", "warnings"),
    ("Refunded", "warnings"),
    ("Health", "missing_rule_limits"),
    ("Health", "rules_denying_with_5xx"),
    ("Health", "shared_addresses"),
    ("Health", "rule_typos"),
    ("Health", "entries_without_reports"),
    ("Health", "hidden_usage"),
    ("Health", "webhooks"),
    ("Health", "continues_by_default"),
    ("Health", "rules_with_own_token"),
    ("Health", "application_is_administrator"),
    ("SetLimit", "warnings"),
    ("DeletedLimit", "warnings"),
];

/// The parts of the document that the router doesn't know.
#[derive(OpenApi)]
#[openapi(
    // by default, these would be the name and the description of this crate
    info(
        title = "spillgate",
        description = "A distributed rate limiter: local token buckets, gossiped PN-counters, one limit, no central store"
    ),
    paths(allow::allow, allow::report),
    components(schemas(Problem))
)]
struct Unrouted;

/// Returns the description of the API, given the one that is derived from the router's routes.
pub fn document(routes: utoipa::openapi::OpenApi) -> Value {
    let unrouted =
        Unrouted::openapi().merge_from(usage::Unrouted::openapi()).merge_from(customers::Unrouted::openapi());
    let mut document = json!(unrouted.merge_from(routes));
    document["security"] = json!([{}, { "token": [] }]);
    document["components"]["securitySchemes"] =
        json!({ "token": { "type": "http", "scheme": "bearer", "description": "An access token." } });
    let paths = fields(&mut document["paths"]).map(|(path, item)| {
        // the router marks a parameter that may contain slashes
        let path = path.replace("{*", "{");
        complete_path(&path, item);
        (path, item.take())
    });
    document["paths"] = paths.collect();
    let schemas = &mut document["components"]["schemas"];
    for (name, schema) in fields(schemas) {
        // only requests reject unknown fields
        if schema["additionalProperties"] != false {
            remove_defaults(schema, !SPARSE.contains(&name.as_str()));
        }
    }
    for (name, optional) in OPTIONAL {
        make_optional(&mut schemas[name], optional);
    }
    schemas["ConfiguredLimit"] = limit_body(schemas);
    document
}

fn fields(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}

/// Adds the parameters that `path` contains, and completes its operations.
fn complete_path(path: &str, item: &mut Value) {
    let names = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let parameters: Vec<Value> = names.map(path_parameter).collect();
    for (method, operation) in fields(item) {
        add_common_errors(method, path, operation);
        // one handler serves all methods for gateways
        let route = allow::Route::of(path.as_bytes()).map(|(route, _)| route);
        if let Some(id) = operation["operationId"].as_str().filter(|_| route.is_some()) {
            operation["operationId"] = json!(format!("{id}_{method}"));
        }
        let is_for_gateways = route == Some(allow::Route::Allow);
        operation.as_object_mut().map(|operation| operation.shift_remove("tags"));
        fields(&mut operation["responses"]).for_each(|(status, it)| complete_response(status, it, is_for_gateways));
    }
    if !parameters.is_empty() {
        item["parameters"] = json!(parameters);
    }
}

fn path_parameter(name: &str) -> Value {
    let schema = if name == "lease" {
        json!(spillgate_responses::schemas::lease_id().build())
    } else if name == "status" {
        json!({ "type": "integer", "minimum": STATUSES.start(), "maximum": STATUSES.end() })
    } else {
        json!({ "type": "string", "minLength": 1 })
    };
    json!({ "name": name, "in": "path", "required": true, "schema": schema })
}

/// Adds the statuses with which a wrong token, parameter or body is rejected. No body is optional.
fn add_common_errors(method: &str, path: &str, operation: &mut Value) {
    let is_open = method.to_uppercase().parse::<Method>().is_ok_and(|method| need(&method, path) == Need::Nothing);
    let has_parameters = path.contains('{') || operation.get("parameters").is_some();
    let statuses: &[&str] = if allow::Route::of(path.as_bytes()).is_some() {
        &["401", "403"]
    } else if let Some(body) = operation.get_mut("requestBody") {
        body["required"] = json!(true);
        &["400", "401", "403", "408", "413", "415", "422"]
    } else {
        match (is_open, has_parameters) {
            (true, true) => &["400"],
            (true, false) => &[],
            (false, true) => &["400", "401", "403", "422"],
            (false, false) => &["401", "403"],
        }
    };
    statuses.iter().for_each(|status| operation["responses"][status] = json!({}));
}

/// Gives a response the description of its status, an error its body, and a decision its headers.
fn complete_response(status: &str, response: &mut Value, is_for_gateways: bool) {
    let status = status.parse::<StatusCode>().ok();
    if response["description"].as_str().is_none_or(str::is_empty) {
        response["description"] = json!(status.and_then(|status| status.canonical_reason()));
    }
    let body = response["content"]["application/json"]["schema"]["$ref"].as_str().unwrap_or_default();
    if status.is_some_and(|status| !status.is_success()) && response.get("content").is_none() {
        let problem = json!({ "$ref": "#/components/schemas/Problem" });
        response["content"] = json!({ "application/problem+json": { "schema": problem } });
    } else if is_for_gateways || body.starts_with("#/components/schemas/Decision") {
        let header = |about: &str| json!({ "description": about, "schema": { "type": "string" } });
        response["headers"] = json!({
            "RateLimit": header("The tokens left, as in draft-ietf-httpapi-ratelimit-headers."),
            "RateLimit-Policy": header("What the limits grant."),
            "Retry-After": header("Seconds to wait before a denied request is sent again."),
        });
    }
}

/// Removes the defaults from the schema of a response, because its type has them only for commands that read it. If the
/// response `has_all` its fields, they become required.
fn remove_defaults(schema: &mut Value, has_all: bool) {
    schema.as_object_mut().map(|schema| schema.shift_remove("default"));
    let parts = schema.get_mut("allOf").and_then(Value::as_array_mut);
    parts.into_iter().flatten().for_each(|part| remove_defaults(part, has_all));
    let Some(properties) = schema.get_mut("properties") else { return };
    fields(properties).for_each(|(_, field)| remove_defaults(field, has_all));
    if has_all {
        schema["required"] = fields(properties).map(|(name, _)| name.as_str()).collect();
    }
}

fn make_optional(schema: &mut Value, optional: &str) {
    let parts = schema.get_mut("allOf").and_then(Value::as_array_mut);
    parts.into_iter().flatten().for_each(|part| make_optional(part, optional));
    let required = schema.get_mut("required").and_then(Value::as_array_mut);
    required.into_iter().for_each(|all| all.retain(|member| member != optional));
}

/// Returns the body of `PUT /v1/limits/{name}`: the keys of a `[[limit]]`, and the fields of a limit in a response.
fn limit_body(schemas: &Value) -> Value {
    let mut limit = json_schema()["properties"]["limit"]["items"].take();
    limit["description"] = json!(
        "The keys of a `[[limit]]` in the configuration file. A limit as `GET /v1/limits` returns \
         it is accepted as well. `null` counts as absent."
    );
    // the path has the name
    limit["required"] = json!([]);
    let keys = &mut limit["properties"];
    keys["algorithm"]["enum"] = schemas["Limit"]["properties"]["algorithm"]["enum"].clone();
    for (key, member) in [("override", "overrides"), ("plan", "plans")] {
        accept_response(&mut keys[key]["items"], &schemas["Rate"]);
        keys[member] = keys[key].clone();
    }
    accept_response(&mut keys["ban"], &schemas["BanRule"]);
    accept_response(&mut limit, &schemas["Limit"]);
    limit
}

/// Lets `table` also have the fields of `response`, and `null` for every field that isn't required.
fn accept_response(table: &mut Value, response: &Value) {
    let mut all: Map<String, Value> = response["properties"].as_object().cloned().unwrap_or_default();
    all.extend(fields(&mut table["properties"]).map(|(name, schema)| (name.clone(), schema.take())));
    for (name, schema) in all {
        let is_required = table["required"].as_array().is_some_and(|names| names.contains(&json!(name)));
        table["properties"][name] = if is_required { schema } else { json!({ "anyOf": [schema, { "type": "null" }] }) };
    }
}
