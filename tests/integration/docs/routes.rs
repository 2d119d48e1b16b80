//! Makes the reference of the HTTP routes from the OpenAPI document.

use std::fmt::Write as _;

use serde_json::Value;

use super::markdown::{link, table, text};
use super::schema::{items, meaning, members, referred, requires, values};

const INTRODUCTION: &str = "# Routes

This page has every route of a node's HTTP address, and the [types](#types) of the bodies. [HTTP API](http-api.md) explains the
usual requests with examples. `GET /openapi.json` returns the same description as OpenAPI 3.1.

A request with a body needs the header `Content-Type: application/json`. If the node has access tokens, a request also needs
`Authorization: Bearer TOKEN`; [Security](security.md#rights-of-access-tokens) says which access token may use which route. The
body of an error is a [Problem](#problem).

";
/// This type has the fields of two others, and its description says so.
const COMBINED: &str = "ConfiguredLimit";

/// An operation, and all methods of its path that have the same description.
struct Route<'d> {
    methods: Vec<String>,
    path: &'d str,
    operation: &'d Value,
}

impl Route<'_> {
    fn heading(&self) -> String {
        match self.methods.as_slice() {
            [method] => format!("`{method} {}`", self.path),
            _ => format!("`{}`", self.path),
        }
    }

    fn summary(&self) -> String {
        text(self.operation["summary"].as_str().unwrap_or_else(|| panic!("{} has no summary", self.path)))
    }
}

pub fn page(document: &Value) -> String {
    let routes = routes(document);
    let overview = routes.iter().map(|route| [link(&route.heading()), route.summary()]);
    let mut page = INTRODUCTION.to_owned() + &table(["route", "what it does"], overview) + "## Requests\n\n";
    routes.iter().for_each(|route| request(route, &mut page));
    page += "## Types\n\nA member that is marked as optional may be absent.\n\n";
    let mut types: Vec<_> = members(&document["components"]["schemas"]).collect();
    types.sort_by_key(|(name, _)| name.as_str());
    types.into_iter().for_each(|(name, schema)| body_type(name, schema, &mut page));
    page
}

fn routes(document: &Value) -> Vec<Route<'_>> {
    let mut routes: Vec<Route<'_>> = Vec::new();
    for (path, item) in members(&document["paths"]) {
        for (method, operation) in members(item).filter(|(name, _)| *name != "parameters") {
            let is_same =
                |last: &&mut Route<'_>| last.path == path && last.operation["summary"] == operation["summary"];
            match routes.last_mut().filter(is_same) {
                Some(last) => last.methods.push(method.to_uppercase()),
                None => routes.push(Route { methods: vec![method.to_uppercase()], path, operation }),
            }
        }
    }
    // most readers look for checks
    routes.sort_by_key(|route| (!route.path.starts_with("/v1/check"), !route.path.starts_with("/v1/")));
    routes
}

fn request(route: &Route<'_>, page: &mut String) {
    let operation = route.operation;
    let more = operation["description"].as_str().map(|more| format!(" {}", text(more))).unwrap_or_default();
    write!(page, "### {}\n\n{}{more}\n\n", route.heading(), route.summary()).unwrap();
    let parameters = |place| items(&operation["parameters"]).filter(move |parameter| parameter["in"] == place);
    let name = |parameter: &Value| format!("`{}`", parameter["name"].as_str().unwrap());
    let mut fact = |label: &str, all: Vec<String>| {
        if !all.is_empty() {
            writeln!(page, "- {label}: {}", all.join(", ")).unwrap();
        }
    };
    fact("Methods", if route.methods.len() > 1 { route.methods.clone() } else { Vec::new() });
    fact("Request headers", parameters("header").map(name).collect());
    fact("Body", content(&operation["requestBody"]));
    let is_problem = |(_, response): &(&String, &Value)| response["content"].get("application/problem+json").is_some();
    let (mut errors, others): (Vec<_>, Vec<_>) = members(&operation["responses"]).partition(is_problem);
    for (status, response) in others {
        let mut parts = content(response);
        if parts.is_empty() {
            parts.push(text(response["description"].as_str().unwrap().trim_end_matches('.')));
        }
        let headers: Vec<String> = members(&response["headers"]).map(|(name, _)| format!("`{name}`")).collect();
        parts.extend((!headers.is_empty()).then(|| format!("with the headers {}", headers.join(", "))));
        fact(&format!("Response {status}"), parts);
    }
    errors.sort_by_key(|(status, _)| status.as_str());
    fact("Errors", errors.into_iter().map(|(status, _)| status.clone()).collect());
    let row = |parameter: &Value| [name(parameter), values(&parameter["schema"]), meaning(&name(parameter), parameter)];
    write!(page, "\n{}", table(["query parameter", "value", "meaning"], parameters("query").map(row))).unwrap();
}

/// The type of a JSON body, or the media types of any other body.
fn content(message: &Value) -> Vec<String> {
    let body = |(kind, body): (&String, &Value)| referred(&body["schema"]).map_or_else(|| format!("`{kind}`"), link);
    members(&message["content"]).map(body).collect()
}

fn body_type(name: &str, schema: &Value, page: &mut String) {
    write!(page, "### {name}\n\n{}", meaning(name, schema)).unwrap();
    let parts: Vec<&Value> = items(&schema["allOf"]).chain([schema]).filter(|_| name != COMBINED).collect();
    for base in parts.iter().filter_map(|part| referred(part)) {
        write!(page, " It has the members of {}, and these.", link(base)).unwrap();
    }
    if schema.get("oneOf").is_some() {
        write!(page, " Value: {}.", values(schema)).unwrap();
    }
    let rows = parts.iter().flat_map(|part| {
        members(&part["properties"]).map(move |(member, it)| {
            let optional = if requires(part, member) { "" } else { " (optional)" };
            [format!("`{member}`{optional}"), values(it), meaning(&format!("{name}.{member}"), it)]
        })
    });
    write!(page, "\n\n{}", table(["member", "value", "meaning"], rows)).unwrap();
}
