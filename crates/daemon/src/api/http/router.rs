//! The list of all routes, from which both the router and the OpenAPI document are made.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::Body;
use axum::http::header::ORIGIN;
use axum::http::{Method, Request, Response};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::IntoResponse as _;
use bytes::Bytes;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::guard::guard;
use super::{
    bans, changes, checks, customers, dashboard, journal, key_settings, keys, leases, limits, openapi, ratelimit,
    recordings, secret_bans, status, switches, usage, usage_list,
};
use crate::api::problem::{Kind, Problem};
use crate::api::server::body;
use crate::api::{Api, render};

/// The text of the OpenAPI document. It is made once, because that takes as long as hundreds of checks.
static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| openapi::document(all_routes().into_openapi()).to_string().into());

/// Returns the router of `api`.
pub fn router(api: Arc<Api>) -> Router {
    assemble(Router::from(all_routes()).with_state(api.clone()), api)
}

/// Returns all routes of the API. [`need`](crate::api::server::rights::need) says who may use each.
fn all_routes() -> OpenApiRouter<Arc<Api>> {
    OpenApiRouter::default()
        .routes(routes!(checks::check))
        .routes(routes!(checks::check_batch))
        .merge(changing_routes().route_layer(from_fn(no_web_page)))
        .routes(routes!(limits::list_limits))
        .routes(routes!(keys::get_key))
        .routes(routes!(keys::list_busiest_keys))
        .routes(routes!(leases::list))
        .routes(routes!(key_settings::list))
        .routes(routes!(key_settings::get))
        .routes(routes!(customers::get))
        .routes(routes!(usage_list::list))
        .routes(routes!(usage::get))
        .routes(routes!(bans::list))
        .routes(routes!(journal::denials))
        .routes(routes!(journal::changes))
        .routes(routes!(journal::inline_limits))
        .routes(routes!(status::rules))
        .routes(routes!(status::cluster))
        .routes(routes!(status::history))
        .routes(routes!(status::doctor))
        .routes(routes!(status::metrics))
        .routes(routes!(status::healthz))
        .routes(routes!(status::readyz))
        .routes(routes!(ratelimit::list_envoy_rules))
        .routes(routes!(ratelimit::healthcheck))
        .routes(routes!(dashboard::page))
        .routes(routes!(dashboard::file))
        .routes(routes!(get_openapi))
}

/// Returns the routes that change something, and that web pages may therefore not use.
fn changing_routes() -> OpenApiRouter<Arc<Api>> {
    OpenApiRouter::default()
        .routes(routes!(changes::charge))
        .routes(routes!(checks::count))
        .routes(routes!(changes::refund))
        .routes(routes!(changes::reset))
        .routes(routes!(leases::post))
        .routes(routes!(leases::release))
        .routes(routes!(leases::renew))
        .routes(routes!(leases::settle))
        .routes(routes!(status::reload))
        .routes(routes!(limits::check_file))
        .routes(routes!(status::drain, status::end_drain))
        .routes(routes!(limits::set_limit, limits::delete_limit))
        .routes(routes!(switches::off, switches::on))
        .routes(routes!(key_settings::set_many))
        .routes(routes!(key_settings::set, key_settings::update, key_settings::delete))
        .routes(routes!(customers::update))
        .routes(routes!(customers::update_many))
        .routes(routes!(usage::raise_many))
        .routes(routes!(usage::raise))
        .routes(routes!(bans::set_inline))
        .routes(routes!(bans::set, bans::delete))
        .routes(routes!(secret_bans::set, secret_bans::delete))
        .routes(routes!(ratelimit::should_rate_limit))
        .routes(routes!(recordings::poll))
}

/// Returns this description, as OpenAPI 3.1.
#[utoipa::path(get, path = "/openapi.json", responses((status = 200, body = Object)))]
async fn get_openapi() -> Response<Body> {
    render::of_json(DOCUMENT.clone()).map(Body::from)
}

/// Adds the check of rights to the routes, and the errors for unknown routes and methods.
fn assemble(routes: Router, api: Arc<Api>) -> Router {
    routes.route_layer(from_fn_with_state(api, guard)).fallback(no_route).method_not_allowed_fallback(no_method)
}

/// Rejects requests from web pages. A browser on this machine also sends a page's requests to loopback, with an
/// `Origin` header.
async fn no_web_page(request: Request<Body>, next: Next) -> Response<Body> {
    if !request.headers().contains_key(ORIGIN) {
        return next.run(request).await;
    }
    discard_body(request).await;
    Problem::new(Kind::Forbidden, "not allowed for web pages; send it without an Origin header").into_response()
}

/// The response if no route matches.
async fn no_route(request: Request<Body>) -> Problem {
    let (method, path) = discard_body(request).await;
    Problem::new(Kind::NotFound, format!("no route matches {method} {path}; checks go to POST /v1/check"))
}

/// The response if a route doesn't support the method. The router adds the `Allow` header.
async fn no_method(request: Request<Body>) -> Problem {
    let (method, path) = discard_body(request).await;
    Problem::new(Kind::MethodNotAllowed, format!("{path} does not take {method}; the Allow header lists its methods"))
}

/// Discards the request's body, and returns the method and the path, shortened for an error.
async fn discard_body(request: Request<Body>) -> (Method, String) {
    let (parts, body) = request.into_parts();
    body::discard_body(&parts.headers, body).await;
    (parts.method, parts.uri.path().chars().take(256).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::StatusCode;
    use axum::http::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
    use axum::routing::get;
    use http_body_util::BodyExt;
    use serde_json::Value;
    use tower::ServiceExt as _;

    use crate::api::http::parameters::{self, PathResult};
    use crate::api::http::status::healthz;
    use crate::control::Readiness;

    async fn ask(router: &Router, method: &str, uri: &str, token: Option<&str>) -> (Response<Body>, Value) {
        let mut request = Request::builder().method(method).uri(uri);
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let response = router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        (Response::from_parts(parts, Body::empty()), serde_json::from_slice(&bytes).unwrap_or(Value::Null))
    }

    fn assembled(token: Option<&str>) -> Router {
        let routes = Router::new().route("/guarded", get(healthz).post(healthz)).route("/healthz", get(healthz));
        let routes = routes.route("/v1/leases", get(healthz));
        assemble(routes, crate::api::resp::tests::api(Readiness::Ready, token, 1))
    }

    #[tokio::test]
    async fn an_unknown_route_or_method_gets_a_problem_response() {
        let router = assembled(None);
        let (response, body) = ask(&router, "GET", "/nowhere", None).await;
        assert_eq!(response.status(), StatusCode::NOT_FOUND);
        assert_eq!(response.headers()[CONTENT_TYPE], "application/problem+json");
        assert_eq!(body["type"], "urn:spillgate:problem:not-found");
        assert!(body["detail"].as_str().unwrap().contains("GET /nowhere"), "{body}");
        let (response, body) = ask(&router, "DELETE", "/guarded", None).await;
        assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED);
        assert_eq!(response.headers()[ALLOW], "GET,HEAD,POST");
        assert_eq!(body["type"], "urn:spillgate:problem:method-not-allowed");
        assert_eq!(ask(&router, "GET", "/guarded", None).await.0.status(), StatusCode::OK);
    }

    #[tokio::test]
    async fn the_token_guards_all_but_the_open_routes() {
        let router = assembled(Some("s3cret"));
        assert_eq!(ask(&router, "GET", "/healthz", None).await.0.status(), StatusCode::OK);
        assert_eq!(ask(&router, "GET", "/v1/leases", Some("s3cret")).await.0.status(), StatusCode::OK);
        assert_eq!(ask(&router, "GET", "/guarded", Some("s3cret")).await.0.status(), StatusCode::FORBIDDEN);
        for (given, part) in [(None, "is missing"), (Some("other"), "is wrong")] {
            let (response, body) = ask(&router, "GET", "/guarded", given).await;
            assert_eq!(response.status(), StatusCode::UNAUTHORIZED);
            assert!(response.headers()[WWW_AUTHENTICATE].to_str().unwrap().starts_with("Bearer"));
            assert!(body["detail"].as_str().unwrap().contains(part), "{body}");
        }
    }

    #[tokio::test]
    async fn a_key_in_the_path_is_decoded_and_may_hold_slashes() {
        let echo = |path: PathResult<(String, String)>| async {
            parameters::limit_and_key(path).map(|(limit, key)| render::json(&[limit, key]))
        };
        let router = Router::new().route("/v1/keys/{limit}/{*key}", get(echo)).fallback(no_route);
        for (uri, key) in [
            ("/v1/keys/api/user:42", "user:42"),
            ("/v1/keys/api/a%2Fb", "a/b"),
            ("/v1/keys/api/a/b/", "a/b/"),
            ("/v1/keys/api//x", "/x"),
            ("/v1/keys/api/%C3%BC%20%25", "ü %"),
        ] {
            let (_, body) = ask(&router, "GET", uri, None).await;
            assert_eq!(body, serde_json::json!(["api", key]), "{uri}");
        }
        let long = format!("/v1/keys/api/{}", "k".repeat(1025));
        for (uri, status) in [("/v1/keys/api/%ff", 400), ("/v1/keys/api/", 404), (long.as_str(), 422)] {
            assert_eq!(ask(&router, "GET", uri, None).await.0.status().as_u16(), status, "{uri}");
        }
    }

    /// The document and the router are made from one list, so only the way back needs a test.
    #[tokio::test]
    async fn every_operation_has_a_route_and_an_id_of_its_own() {
        let router = router(crate::api::resp::tests::api(Readiness::Ready, Some("s3cret"), 1));
        let (_, document) = ask(&router, "GET", "/openapi.json", Some("s3cret")).await;
        let mut ids = std::collections::BTreeSet::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            for (method, operation) in item.as_object().unwrap().iter().filter(|(name, _)| *name != "parameters") {
                assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{method} {path}");
                assert!(operation["summary"].is_string(), "{method} {path}");
                let uri = path.replace("{file}", "main.js").replace(['{', '}'], "");
                let status = ask(&router, &method.to_uppercase(), &uri, None).await.0.status();
                let is_described = operation["responses"].get(status.as_str()).is_some();
                assert!(
                    super::super::allow::Route::of(path.as_bytes()).is_some() || is_described && status != 404,
                    "{method} {path}: {status}"
                );
            }
        }
        assert!(ids.len() > 40, "{ids:?}");
    }

    #[test]
    fn every_reference_in_the_openapi_document_resolves() {
        let document: Value = serde_json::from_slice(&DOCUMENT).unwrap();
        let text = document.to_string();
        for reference in text.split("#/components/schemas/").skip(1) {
            let name = reference.split_once('"').unwrap().0;
            assert!(document["components"]["schemas"].get(name).is_some(), "{name}");
        }
    }
}
