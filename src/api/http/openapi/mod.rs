//! `GET /openapi.json`: the description of the API, built from the constants that the code itself uses.

mod keys;
mod leases;
mod schemas;

use std::sync::OnceLock;

use serde_json::{Map, Value, json};

use self::schemas::schemas;

/// The description in the format of OpenAPI 3.1.
pub fn document() -> &'static Value {
    static DOCUMENT: OnceLock<Value> = OnceLock::new();
    DOCUMENT.get_or_init(|| {
        let mut schemas = schemas(keys::schemas());
        if let (Value::Object(more), Value::Object(all)) = (leases::schemas(&schemas["Check"]), &mut schemas) {
            all.extend(more);
        }
        json!({
            "openapi": "3.1.0",
            "info": {
                "title": "spillgate",
                "version": env!("CARGO_PKG_VERSION"),
                "license": { "name": "MIT OR Apache-2.0", "identifier": "MIT OR Apache-2.0" },
            },
            "security": [{}, { "token": [] }],
            "paths": paths(),
            "components": {
                "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
                "schemas": schemas,
            },
        })
    })
}

/// The error statuses that every request with a body can get.
const OF_BODIES: [u16; 6] = [400, 401, 408, 413, 415, 422];

fn paths() -> Value {
    let mut all = Map::new();
    for group in [of_the_api(), keys::paths(), leases::paths(), of_files(), of_ratelimit()] {
        all.extend(if let Value::Object(paths) = group { paths } else { Map::new() });
    }
    Value::Object(all)
}

fn of_the_api() -> Value {
    let checked = [&OF_BODIES[..], &[404, 503]].concat();
    let changed = [&OF_BODIES[..], &[403, 404]].concat();
    let with_body = |about: &str, body: &str, answer: &str, problems: &[u16]| {
        let mut operation = operation(about, answer, problems);
        operation.insert("requestBody".to_owned(), json!({ "required": true, "content": content(body) }));
        json!({ "post": operation })
    };
    let without = |about: &str, answer: &str, problems: &[u16]| operation(about, answer, problems);
    let path = |name: &str| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string", "minLength": 1 } });
    let query = |name: &str, schema: Value| json!({ "name": name, "in": "query", "schema": schema });
    json!({
        "/v1/check": with_body("Decides one check.", "Check", "Decision", &checked),
        "/v1/checks": with_body("Decides several checks.", "Batch", "Decisions", &checked),
        "/v1/charge": with_body("Charges a cost that is known only now, in full.", "Refund", "Decision", &changed),
        "/v1/count": with_body("Decides a check, and counts its cost even if it is denied, unless the key is banned.", "Refund", "DecisionAndCount", &[&changed[..], &[503]].concat()),
        "/v1/refund": with_body("Gives tokens back to a key.", "Refund", "Refunded", &changed),
        "/v1/reset": with_body("Gives a key its whole capacity back, and lifts its ban.", "Reset", "Refunded", &changed),
        "/v1/reload": { "post": without("Reads the configuration again.", "Reloaded", &[401, 403, 422, 503]) },
        "/v1/drain": {
            "post": without("Makes the node refuse all checks.", "Status", &[401]),
            "delete": without("Ends a drain, unless the node is being stopped.", "Status", &[401]),
        },
        "/v1/allow/{rule}": allow(&path("rule")),
        "/v1/limits": { "get": without("The limits in force.", "Limits", &[401]) },
        "/v1/limits/{name}": {
            "parameters": [path("name"), query("by", json!({ "type": "string", "minLength": 1, "description": "The author of the change." }))],
            "put": put_limit(),
            "delete": without("Deletes a limit that was set through the API.", "DeletedLimit", &[400, 401, 403, 404, 422, 503]),
        },
        "/v1/keys/{limit}/{key}": {
            "parameters": [path("limit"), path("key")],
            "get": without("The state of a key on this node.", "Key", &[400, 401, 404, 422]),
        },
        "/v1/top": {
            "get": with(
                without("The busiest keys.", "Top", &[400, 401, 422, 503]),
                "parameters",
                json!([
                    query("by", json!({ "enum": ["granted", "denied", "demand"] })),
                    query("n", json!({ "type": "integer", "minimum": 1, "maximum": super::view::TOP_MAX })),
                ]),
            ),
        },
        "/v1/cluster": { "get": without("This node, and its peers.", "Cluster", &[401]) },
        "/v1/doctor": { "get": without("What `spillgate doctor` finds at this node.", "Findings", &[401, 503]) },
        "/v1/history": {
            "get": with(
                without("What the limits granted and denied in the last minutes.", "History", &[400, 401, 422, 503]),
                "parameters",
                json!([query("n", json!({ "type": "integer", "minimum": 1, "maximum": crate::telemetry::history::INTERVALS_MAX }))]),
            ),
        },
        "/healthz": { "get": without("200 while the process runs.", "Status", &[]) },
        "/readyz": { "get": without("200 when the node should get traffic.", "Status", &[503]) },
    })
}

/// Routes that don't return JSON, or that are for programs other than API clients.
fn of_files() -> Value {
    let file =
        json!({ "name": "file", "in": "path", "required": true, "schema": { "type": "string", "minLength": 1 } });
    json!({
        "/metrics": { "get": {
            "summary": "Prometheus metrics.",
            "responses": with(problems(&[401, 503]), "200", json!({
                "description": "The metrics.",
                "content": { "text/plain": { "schema": { "type": "string" } } },
            })),
        } },
        "/": { "get": {
            "summary": "The dashboard, for browsers.",
            "responses": { "200": { "description": "The page.", "content": { "text/html": { "schema": { "type": "string" } } } } },
        } },
        "/dashboard/{file}": { "parameters": [file], "get": {
            "summary": "A file of the dashboard.",
            "responses": with(problems(&[400, 404]), "200", json!({
                "description": "The file.",
                "content": { "text/css": {}, "text/javascript": {}, "image/svg+xml": {} },
            })),
        } },
        "/openapi.json": { "get": {
            "summary": "This description.",
            "responses": { "200": {
                "description": "OpenAPI 3.1.",
                "content": { "application/json": { "schema": { "type": "object" } } },
            } },
        } },
    })
}

/// The routes of envoyproxy/ratelimit. Envoy's API defines their messages.
fn of_ratelimit() -> Value {
    let text = |summary: &str, refused: &[u16]| {
        let done = json!({ "description": "Done.", "content": { "text/plain": { "schema": { "type": "string" } } } });
        json!({ "get": { "summary": summary, "responses": with(problems(refused), "200", done) } })
    };
    let object = |schema: Value| json!({ "application/json": { "schema": schema } });
    let decided = |about: &str| json!({ "description": about, "content": object(json!({ "type": "object", "required": ["overallCode"] })) });
    let responses = with(problems(&[400, 401, 403, 408, 413, 503]), "200", decided("A RateLimitResponse: allowed."));
    json!({
        "/json": { "post": {
            "summary": "Envoy's rate limit service, with the messages of envoy.service.ratelimit.v3 as JSON.",
            "requestBody": {
                "required": true,
                "content": object(json!({ "type": "object", "required": ["domain", "descriptors"] })),
            },
            "responses": with(responses, "429", decided("A RateLimitResponse: over the limit.")),
        } },
        "/rlconfig": text("The rules in the files of envoyproxy/ratelimit, one a line.", &[401, 503]),
        "/healthcheck": text("Like /readyz, with the text OK.", &[503]),
    })
}

fn put_limit() -> Value {
    let about = "Sets a limit on all nodes, until it is deleted.";
    let operation = operation(about, "SetLimit", &[&OF_BODIES[..], &[403, 503]].concat());
    json!(with(operation, "requestBody", json!({ "required": true, "content": content("ConfiguredLimit") })))
}

/// The routes for gateways, which accept any method.
fn allow(rule: &Value) -> Value {
    let headers = [
        "X-Forwarded-For",
        "X-Forwarded-Method",
        "X-Forwarded-Uri",
        "X-Forwarded-Host",
        "X-Original-Method",
        "X-Original-URL",
        "Origin",
        "Access-Control-Request-Method",
    ];
    let headers = headers.map(|name| json!({ "name": name, "in": "header", "schema": { "type": "string" } }));
    let mut responses = problems(&[401, 404]);
    responses.insert("200".to_owned(), json!({ "description": "Allowed.", "headers": rate_limit_headers() }));
    for denied in ["4XX", "5XX"] {
        let description = "Denied, with the rule's deny_status.";
        responses.insert(denied.to_owned(), json!({ "description": description, "headers": rate_limit_headers() }));
    }
    let methods = ["get", "put", "post", "delete", "options", "head", "patch", "trace"];
    let mut path: Map<String, Value> = methods
        .map(|method| (method.to_owned(), json!({ "summary": "Decides for a gateway.", "responses": responses })))
        .into_iter()
        .collect();
    path.insert("parameters".to_owned(), json!([std::slice::from_ref(rule), &headers[..]].concat()));
    Value::Object(path)
}

fn rate_limit_headers() -> Value {
    let header = |about: &str| json!({ "description": about, "schema": { "type": "string" } });
    json!({
        "RateLimit": header("The tokens left, as in draft-ietf-httpapi-ratelimit-headers."),
        "RateLimit-Policy": header("What the limits grant."),
        "Retry-After": header("Seconds to wait before a denied request is sent again."),
    })
}

fn operation(about: &str, answer: &str, refused: &[u16]) -> Map<String, Value> {
    let mut answered = json!({ "description": "Done.", "content": content(answer) });
    if answer.starts_with("Decision") {
        answered["headers"] = rate_limit_headers();
    }
    let responses = with(problems(refused), "200", answered);
    Map::from_iter([("summary".to_owned(), json!(about)), ("responses".to_owned(), json!(responses))])
}

fn problems(statuses: &[u16]) -> Map<String, Value> {
    let content = json!({ "application/problem+json": { "schema": { "$ref": "#/components/schemas/Problem" } } });
    let problem = |status: &u16| {
        let reason = axum::http::StatusCode::from_u16(*status).ok().and_then(|s| s.canonical_reason());
        (status.to_string(), json!({ "description": reason.unwrap_or("Refused"), "content": content }))
    };
    // where a token is needed, it may have too few rights
    let forbidden = statuses.contains(&401).then_some(&403);
    statuses.iter().chain(forbidden).map(problem).collect()
}

fn content(schema: &str) -> Value {
    json!({ "application/json": { "schema": { "$ref": format!("#/components/schemas/{schema}") } } })
}

fn with(mut map: Map<String, Value>, name: &str, value: Value) -> Map<String, Value> {
    map.insert(name.to_owned(), value);
    map
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each new route has to be described.
    #[test]
    fn every_route_is_described() {
        let routes = include_str!("../mod.rs").split(".route(\"").skip(1).filter_map(|rest| rest.split_once('"'));
        // the route that is left out exists only in tests
        let routes: Vec<String> = routes.map(|(path, _)| path.replace("{*", "{")).filter(|p| p != "/guarded").collect();
        let described = document()["paths"].as_object().unwrap();
        let missing: Vec<&String> = routes.iter().filter(|path| !described.contains_key(*path)).collect();
        assert!(missing.is_empty() && routes.len() > 10, "{missing:?}");
    }

    #[test]
    fn every_reference_leads_somewhere() {
        let text = document().to_string();
        let schemas = document()["components"]["schemas"].as_object().unwrap();
        for reference in text.split("#/components/schemas/").skip(1) {
            let name = reference.split_once('"').unwrap().0;
            assert!(schemas.contains_key(name), "{name}");
        }
    }
}
