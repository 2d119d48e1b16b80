//! Checks that each request that the router gets may be served, and logs changes.

use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::http::Method;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use super::audit::{ApplicationRoute, Audit};
use super::idempotency::{IDEMPOTENCY_KEY, IGNORED_BY};
use crate::api::Api;
use crate::api::gate::Operation;
use crate::api::problem::Problem;
use crate::api::server::body;
use crate::api::server::listen::Remote;
use crate::api::server::rights::{Need, need};

/// The routes for whose rejected tokens `spillgate doctor` warns. They are not those of an operator's look-ups.
const CHECKING: [&str; 6] = ["/v1/check", "/v1/checks", "/v1/count", "/v1/charge", "/v1/leases", "/json"];

/// Passes on requests that have the right that they need, and rejects the others with status 401 or 403.
pub async fn guard(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    let remote = parts.extensions.get::<Remote>().copied().unwrap_or_default();
    let rights = api.access.of_request(remote, &parts.headers);
    parts.extensions.insert(rights);
    let need = match parts.uri.path() {
        "/json" if api.control.gateways().is_envoy_public => Need::Nothing,
        path => need(&parts.method, path),
    };

    // not for unknown callers, who could fill the log
    let is_logged = rights.is_known() && (need == Need::Admin || ApplicationRoute::of(parts.uri.path()).is_some());
    let audit = if is_logged { Some(Audit::begin(&api, &mut parts, remote, rights).await) } else { None };

    let permitted = rights.require(need, parts.headers.contains_key(AUTHORIZATION));
    if permitted.is_err() && is_check(&parts) {
        api.access.note_rejected(rights, parts.headers.contains_key(AUTHORIZATION));
    }
    if permitted.is_ok() && IGNORED_BY.contains(&parts.uri.path()) && parts.headers.contains_key(IDEMPOTENCY_KEY) {
        api.control.note_ignored_idempotency_key(parts.uri.path());
    }

    let mut response = match permitted.and_then(|()| admit(&api, &parts)) {
        Ok(()) => next.run(Request::from_parts(parts, body)).await,
        Err(problem) => {
            body::discard_body(&parts.headers, body).await;
            problem.into_response()
        }
    };
    if let Some(audit) = audit {
        audit.end(&mut response);
    }
    response
}

/// Returns an error if the node is starting, and can't serve the request yet.
fn admit(api: &Api, parts: &Parts) -> Result<(), Problem> {
    let route = parts.extensions.get::<MatchedPath>().map_or("", MatchedPath::as_str);
    match Operation::of_route(&parts.method, route) {
        Operation::Check => Ok(()),
        operation => api.admit(operation),
    }
}

/// Whether the request is an application's check. `spillgate peek` marks its own with a query.
fn is_check(parts: &Parts) -> bool {
    parts.method == Method::POST && CHECKING.contains(&parts.uri.path()) && parts.uri.query() != Some("lookup")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use axum::Router;
    use axum::body::Body;
    use axum::middleware::from_fn_with_state;
    use axum::routing::post;
    use tower::ServiceExt as _;

    use super::*;
    use crate::api::HELD_MAX;
    use crate::api::resp::tests::api;
    use crate::control::Readiness;

    /// Otherwise an HTTP/2 client may see a broken stream instead of the reason.
    #[tokio::test]
    async fn a_request_without_the_token_is_rejected_after_its_whole_body() {
        let sent = Arc::new(AtomicBool::new(false));
        let last = sent.clone();
        let body = Body::from_stream(futures_util::stream::iter(["{", "}"].into_iter().map(move |part| {
            last.store(part == "}", Relaxed);
            Ok::<_, std::io::Error>(part)
        })));
        let api = api(Readiness::Ready, Some("s3cret"), HELD_MAX);
        let guarded = Router::new().route("/", post(async || "in")).route_layer(from_fn_with_state(api, guard));
        let response = guarded.oneshot(Request::post("/").body(body).unwrap()).await.unwrap();
        assert_eq!(response.status(), 401);
        assert!(sent.load(Relaxed));
    }
}
