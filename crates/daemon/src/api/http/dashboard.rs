//! Serves the dashboard: a page with its style and scripts, from files that are embedded in the binary.

use axum::body::Body;
use axum::extract::Path;
use axum::http::HeaderValue;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::Response;

use crate::api::problem::{Kind, Problem};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The page may load only its own files and this node's responses. No text can become a script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// The name, type and content of each file.
const FILES: [(&str, &str, &str); 24] = [
    ("address.js", SCRIPT, include_str!("dashboard/address.js")),
    ("api.js", SCRIPT, include_str!("dashboard/api.js")),
    ("bans.js", SCRIPT, include_str!("dashboard/bans.js")),
    ("changes.js", SCRIPT, include_str!("dashboard/changes.js")),
    ("chart.js", SCRIPT, include_str!("dashboard/chart.js")),
    ("coverage.js", SCRIPT, include_str!("dashboard/coverage.js")),
    ("customer.js", SCRIPT, include_str!("dashboard/customer.js")),
    ("denials.js", SCRIPT, include_str!("dashboard/denials.js")),
    ("facts.js", SCRIPT, include_str!("dashboard/facts.js")),
    ("format.js", SCRIPT, include_str!("dashboard/format.js")),
    ("icon.svg", "image/svg+xml", include_str!("dashboard/icon.svg")),
    ("key.js", SCRIPT, include_str!("dashboard/key.js")),
    ("keys.js", SCRIPT, include_str!("dashboard/keys.js")),
    ("leases.js", SCRIPT, include_str!("dashboard/leases.js")),
    ("limits.js", SCRIPT, include_str!("dashboard/limits.js")),
    ("main.js", SCRIPT, include_str!("dashboard/main.js")),
    ("nodes.js", SCRIPT, include_str!("dashboard/nodes.js")),
    ("overview.js", SCRIPT, include_str!("dashboard/overview.js")),
    ("page.js", SCRIPT, include_str!("dashboard/page.js")),
    ("series.js", SCRIPT, include_str!("dashboard/series.js")),
    ("span.js", SCRIPT, include_str!("dashboard/span.js")),
    ("style.css", CSS, include_str!("dashboard/style.css")),
    ("usage.js", SCRIPT, include_str!("dashboard/usage.js")),
    ("verdict.js", SCRIPT, include_str!("dashboard/verdict.js")),
];

/// Returns the dashboard, for browsers.
#[utoipa::path(get, path = "/", operation_id = "get_dashboard",
    responses((status = 200, body = String, content_type = "text/html")))]
pub async fn page() -> Response {
    respond(HTML, include_str!("dashboard/index.html"))
}

/// Returns a file that the dashboard loads.
#[utoipa::path(get, path = "/dashboard/{file}", operation_id = "get_dashboard_file",
    responses((status = 200, content(("text/css"), ("text/javascript"), ("image/svg+xml"))), (status = 404)))]
pub async fn file(Path(name): Path<String>) -> Result<Response, Problem> {
    let file = FILES.iter().find(|(known, ..)| *known == name);
    let (_, kind, text) = file.ok_or_else(|| Problem::new(Kind::NotFound, "the dashboard has no such file"))?;
    Ok(respond(kind, text))
}

fn respond(kind: &'static str, text: &'static str) -> Response {
    let mut response = Response::new(Body::from(text));
    for (name, value) in [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        // another version of the binary may have other files
        (CACHE_CONTROL, "no-cache"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
