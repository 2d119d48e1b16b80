//! Makes the reference of the HTTP routes from the OpenAPI document.

use std::fmt::Write as _;

use serde_json::Value;

use super::bodies;
use super::markdown::{link, table, text};
use super::schema::{items, meaning, members, referred, values};

const INTRODUCTION: &str = "# Routes

This page has every route of a node's HTTP address, and the [types](#types) of the bodies. [HTTP API](http-api.md) explains the
usual requests and their headers. [Security](security.md#rights-of-access-tokens) says which access token may use which route.
`GET /openapi.json` returns the same description as OpenAPI 3.1.

";
const REQUESTS: &str = "## Requests

The body of an [error](http-api.md#errors) is a [Problem](#problem). A route has these usual errors, unless its section lists all
its errors:

";
/// The usual errors of all routes, of those with parameters or a body, and of those with a body.
const USUAL_ERRORS: [(&str, &[&str]); 3] = [
    ("any route", &["401", "403", "503"]),
    ("a route with parameters or a body", &["400", "422"]),
    ("a route with a body", &["408", "413", "415"]),
];
/// The topics in the order of the page, each with how its paths begin. The longest match counts.
const TOPICS: [(&str, &[&str]); 12] = [
    ("checks", &["/v1/check", "/v1/count"]),
    ("charges, refunds and resets", &["/v1/charge", "/v1/refund", "/v1/reset"]),
    ("leases", &["/v1/leases"]),
    ("gateways", &["/v1/allow", "/v1/report", "/v1/rules"]),
    ("limits", &["/v1/limits", "/v1/inline-limits", "/v1/config"]),
    ("the state and settings of keys", &["/v1/keys", "/v1/limits/{name}/keys"]),
    ("customers", &["/v1/customers"]),
    ("bans", &["/v1/ban"]),
    ("usage for billing", &["/v1/usage"]),
    ("traffic and changes", &["/v1/top", "/v1/history", "/v1/denials", "/v1/changes", "/v1/recordings"]),
    ("the node and its cluster", &["/"]),
    ("as in envoyproxy/ratelimit", &["/json", "/healthcheck", "/rlconfig"]),
];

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

    /// Its index in [`TOPICS`].
    fn topic(&self) -> usize {
        let matched = |starts: &[&str]| starts.iter().filter(|it| self.path.starts_with(**it)).map(|it| it.len()).max();
        (0..TOPICS.len()).max_by_key(|topic| matched(TOPICS[*topic].1)).unwrap()
    }

    /// Says how its error `statuses` differ from the usual ones, if they do.
    fn errors(&self, mut statuses: Vec<&str>) -> Option<String> {
        let has = |part: &str| self.operation.get(part).is_some();
        let applies = [true, self.path.contains('{') || has("parameters") || has("requestBody"), has("requestBody")];
        let usual = USUAL_ERRORS.iter().zip(applies).filter(|(_, applies)| *applies);
        let usual: Vec<&str> = usual.flat_map(|((_, statuses), _)| statuses.iter().copied()).collect();
        statuses.sort_unstable();
        if statuses.is_empty() {
            Some("All errors: none".to_owned())
        } else if usual.iter().all(|status| statuses.contains(status)) {
            statuses.retain(|status| !usual.contains(status));
            (!statuses.is_empty()).then(|| format!("Further errors: {}", statuses.join(", ")))
        } else {
            Some(format!("All errors: {}", statuses.join(", ")))
        }
    }
}

pub fn page(document: &Value) -> String {
    let routes = routes(document);
    let overview = routes.chunk_by(|a, b| a.topic() == b.topic()).map(|routes| {
        let links: Vec<String> = routes.iter().map(|route| link(&route.heading())).collect();
        [TOPICS[routes[0].topic()].0.to_owned(), links.join(", ")]
    });
    let errors = USUAL_ERRORS.map(|(routes, statuses)| [routes.to_owned(), statuses.join(", ")]);
    let mut page = INTRODUCTION.to_owned() + &table(["topic", "routes"], overview);
    page += &(REQUESTS.to_owned() + &table(["route", "usual errors"], errors));
    routes.iter().for_each(|route| request(route, &mut page));
    page + &bodies::section(&document["components"]["schemas"])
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
    routes.sort_by_key(|route| (route.topic(), !route.path.starts_with("/v1/")));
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
    let (errors, others): (Vec<_>, Vec<_>) = members(&operation["responses"]).partition(is_problem);
    for (status, response) in others {
        let mut parts = content(response);
        if parts.is_empty() {
            parts.push(text(response["description"].as_str().unwrap().trim_end_matches('.')));
        }
        let headers: Vec<String> = members(&response["headers"]).map(|(name, _)| format!("`{name}`")).collect();
        parts.extend((!headers.is_empty()).then(|| format!("with the headers {}", headers.join(", "))));
        fact(&format!("Response {status}"), parts);
    }
    if let Some(errors) = route.errors(errors.iter().map(|(status, _)| status.as_str()).collect()) {
        writeln!(page, "- {errors}").unwrap();
    }
    let row = |parameter: &Value| [name(parameter), values(&parameter["schema"]), meaning(&name(parameter), parameter)];
    let query: Vec<[String; 3]> = parameters("query").map(row).collect();
    match query.as_slice() {
        [[name, value, meaning]] => write!(page, "- Query parameter {name} ({value}): {meaning}\n\n").unwrap(),
        rows => write!(page, "\n{}", table(["query parameter", "value", "meaning"], rows.to_vec())).unwrap(),
    }
}

/// The type of a JSON body, or the media types of any other body.
fn content(message: &Value) -> Vec<String> {
    let body = |(kind, body): (&String, &Value)| referred(&body["schema"]).map_or_else(|| format!("`{kind}`"), link);
    members(&message["content"]).map(body).collect()
}
