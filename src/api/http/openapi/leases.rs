//! The routes and schemas of leases.

use serde_json::{Value, json};
use spillgate_core::lease::HOLDER_BYTES_MAX;
use spillgate_core::limit::{COST_MAX, KEY_BYTES_MAX};

use super::{OF_BODIES, content, operation, with};
use crate::api::http::leases::LISTED_MAX;

pub(super) fn paths() -> Value {
    let with_body = |about: &str, body: &str, answer: &str, problems: &[u16]| {
        let operation = operation(about, answer, &[&OF_BODIES[..], problems].concat());
        with(operation, "requestBody", json!({ "required": true, "content": content(body) }))
    };
    let without = |about: &str| operation(about, "Lease", &[400, 401, 403, 404, 410, 503]);
    let id = json!([{ "name": "lease", "in": "path", "required": true, "schema": id() }]);
    let query = |name: &str, schema: Value| json!({ "name": name, "in": "query", "schema": schema });
    let filters = json!([
        query("limit", json!({ "type": "string" })),
        query("key", json!({ "type": "string", "maxLength": KEY_BYTES_MAX })),
        query("n", json!({ "type": "integer", "minimum": 1, "maximum": LISTED_MAX })),
    ]);
    let list =
        operation("The leases that are held in the cluster, the oldest first.", "Leases", &[400, 401, 403, 422, 503]);
    json!({
        "/v1/leases": {
            "post": with_body("Decides a check, and makes a lease of it.", "LeaseRequest", "DecisionAndLease", &[403, 404, 503]),
            "get": with(list, "parameters", filters),
        },
        "/v1/leases/{lease}": { "parameters": id, "delete": without("Gives all tokens of a lease back.") },
        "/v1/leases/{lease}/renew": { "parameters": id, "post": without("Begins the life of a lease again.") },
        "/v1/leases/{lease}/settle": {
            "parameters": id,
            "post": with_body("Replaces the cost of a lease under a rate.", "Settlement", "Lease", &[403, 404, 410, 503]),
        },
    })
}

fn id() -> Value {
    json!({ "type": "string", "pattern": "^[0-9a-f]{32}$" })
}

/// The schemas, given that of a check.
pub(super) fn schemas(check: &Value) -> Value {
    let (text, number) = (json!({ "type": "string" }), json!({ "type": "integer", "minimum": 0 }));
    let mut request = check.clone();
    request["properties"]["ttl_ms"] = json!({ "type": ["integer", "null"], "minimum": 1, "description": "The limit's lease_ttl is the default and the maximum." });
    request["properties"]["holder"] = json!({ "type": ["string", "null"], "maxLength": HOLDER_BYTES_MAX });
    request["properties"]["on_expiry"] = json!({ "enum": ["keep", "refund", null] });
    let lease = json!({
        "lease": id(), "limit": text, "key": text, "cost": number, "holder": { "type": ["string", "null"] }, "node": text,
        "state": { "enum": ["held", "released", "settled"] }, "age_ms": number, "expires_in_ms": number,
    });
    let members: Vec<&String> = lease.as_object().map(|all| all.keys().collect()).unwrap_or_default();
    json!({
        "LeaseRequest": request,
        "Settlement": {
            "type": "object", "required": ["cost"], "additionalProperties": false,
            "properties": { "cost": { "type": "integer", "minimum": 0, "maximum": COST_MAX } },
        },
        "DecisionAndLease": { "allOf": [{ "$ref": "#/components/schemas/Decision" }, {
            "description": "Only if the request is allowed.", "properties": { "lease": id(), "expires_in_ms": number },
        }] },
        "Lease": { "type": "object", "required": members, "properties": lease },
        "Leases": { "type": "object", "required": ["leases", "total"], "properties": {
            "leases": { "type": "array", "items": { "$ref": "#/components/schemas/Lease" } }, "total": number,
        } },
    })
}
