//! The HTTP routes and their handlers.

mod allow;
mod bans;
mod checks;
mod cluster;
mod connection;
mod dashboard;
mod guard;
mod history;
mod key_settings;
mod leases;
mod limits;
mod openapi;
mod parameters;
mod status;
mod view;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CONNECTION, CONTENT_TYPE, ORIGIN};
use axum::http::{HeaderValue, Method, Request, Response, Uri, Version};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::IntoResponse;
use axum::routing::{delete, get, post, put};
use axum::{BoxError, Extension, Router};
use bytes::Bytes;
use http_body_util::{Either, Full};
use serde::Serialize;
use spillgate_core::decision::LimitRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tower::ServiceExt;

use self::guard::{Subject, guard};
use self::parameters::PathResult;
use super::answer::{self, Answer};
use super::ask::draining;
use super::envoy::{calls, grpc, json};
use super::problem::{Kind, Problem};
use super::request::{self, Target};
use super::server::body;
use super::server::cork::Eof;
use super::server::listen::{Protocol, Remote};
use super::server::rights::{Need, Rights};
use super::server::timeouts::Timeouts;
use super::server::{foreign_page, host};
use super::{Api, Readiness};

pub use self::connection::Reader;

type Shared = State<Arc<Api>>;
type Answered = Result<Response<Body>, Problem>;

/// The HTTP API: a router, and faster paths for the most frequent requests.
pub struct Http {
    api: Arc<Api>,
    router: Router,
}

impl Http {
    /// Creates the HTTP API of `api`.
    pub fn new(api: Arc<Api>) -> Arc<Self> {
        Arc::new(Self { router: router(api.clone()), api })
    }

    /// Answers one request that is not plain (see `plain.rs`). Routing and middleware cost as much as a whole check, so
    /// this method recognizes the two check requests by their path. The router gets them only if the method or the
    /// token is wrong. Responses to checks are not streamed.
    pub async fn answer<B>(
        self: Arc<Self>,
        mut request: Request<B>,
        remote: Remote,
    ) -> Response<Either<Full<Bytes>, Body>>
    where
        B: hyper::body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError>,
    {
        // before the check of `Host`, which a gateway may have copied from its client
        if let Some(asked) = request.uri().path().strip_prefix(allow::PATH) {
            let authority = request.uri().authority().map(|authority| authority.as_str());
            let answer =
                allow::answer(&self.api, remote, request.method(), request.headers(), authority, asked.as_bytes())
                    .await;
            let mut answer = answer.unwrap_or_else(Problem::whole).map(|body| Either::Left(Full::new(body)));
            if !request.body().is_end_stream() {
                discard_beside(request, &mut answer);
            }
            return answer;
        }
        if let Err(problem) = self.check_host(&request) {
            let (parts, body) = request.into_parts();
            body::discard_body(&parts.headers, body).await;
            return problem.whole().map(|body| Either::Left(Full::new(body)));
        }
        if grpc::is_spoken(&request) {
            return calls::answer(&self.api, remote, request).await.map(Either::Right);
        }
        let known = self.api.access.of_request(remote, request.headers()).allow(Need::Application);
        let many = match request.uri().path() {
            "/v1/check" if known && request.method() == Method::POST => false,
            "/v1/checks" if known && request.method() == Method::POST => true,
            _ => {
                request.extensions_mut().insert(remote);
                let answer = self.router.clone().oneshot(request.map(Body::new)).await;
                return answer.unwrap_or_else(|never| match never {}).map(Either::Right);
            }
        };
        let eof = request.extensions().get::<Eof>().cloned();
        let answered = match body::read(request).await {
            Ok(body) if many => checks::many(&self.api, &body, eof.as_ref()).await,
            Ok(body) => checks::one(&self.api, &body, eof.as_ref()).await,
            Err(problem) => Err(problem),
        };
        answered.unwrap_or_else(Problem::whole).map(|body| Either::Left(Full::new(body)))
    }

    fn check_host<B>(&self, request: &Request<B>) -> Result<(), Problem> {
        host::check(request.version(), request.headers())?;
        let access = &self.api.access;
        // a foreign page has no token
        if access.is_guarded() { Ok(()) } else { foreign_page::check(request.uri(), request.headers(), access.hosts()) }
    }
}

/// Discards a request's body while the response is on its way. The body may never arrive: some gateways forward the
/// `Content-Length` of a body that they keep. The server could then not tell the next request from the body, so it
/// closes the connection after the response.
fn discard_beside<B, A>(request: Request<B>, answer: &mut Response<A>)
where
    B: hyper::body::Body<Data = Bytes> + Send + Unpin + 'static,
{
    if request.version() < Version::HTTP_2 {
        answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let (parts, body) = request.into_parts();
    tokio::spawn(async move { body::discard_body(&parts.headers, body).await });
}

impl Protocol for Arc<Http> {
    async fn serve<S>(self, stream: S, remote: Remote, shutdown: watch::Receiver<bool>, timeouts: Timeouts)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let api = self.api.clone();
        let answer = move |request| self.clone().answer(request, remote);
        connection::serve(answer, Some((&api, remote)), stream, shutdown, timeouts).await;
    }
}

/// All routes of the API. [`need`](super::server::rights::need) says who may use each.
fn router(api: Arc<Api>) -> Router {
    let control = Router::new()
        .route("/v1/charge", post(charge))
        .route("/v1/count", post(count))
        .route("/v1/refund", post(refund))
        .route("/v1/reset", post(reset))
        .route("/v1/leases", post(leases::post))
        .route("/v1/leases/{lease}", delete(leases::release))
        .route("/v1/leases/{lease}/renew", post(leases::renew))
        .route("/v1/leases/{lease}/settle", post(leases::settle))
        .route("/v1/reload", post(reload))
        .route("/v1/drain", post(drain).delete(end_drain))
        .route("/v1/limits/{name}", put(set_limit).delete(delete_limit))
        .route("/v1/limits/{name}/keys", post(key_settings::set_many))
        .route("/v1/limits/{name}/keys/{*key}", put(key_settings::set).delete(key_settings::delete))
        .route("/v1/ban", post(bans::set_inline))
        .route("/v1/bans/{limit}/{*key}", put(bans::set).delete(bans::delete))
        .route("/json", post(envoy_json))
        .route_layer(from_fn(no_web_page));
    let routes = Router::new()
        .route("/v1/check", post(check_by_route))
        .route("/v1/checks", post(checks_by_route))
        .merge(control)
        .route("/v1/limits", get(every_limit))
        .route("/v1/keys/{limit}/{*key}", get(key))
        .route("/v1/leases", get(every_lease))
        .route("/v1/limits/{name}/keys", get(key_settings::list))
        .route("/v1/limits/{name}/keys/{*key}", get(key_settings::get))
        .route("/v1/bans", get(bans::list))
        .route("/v1/top", get(top))
        .route("/v1/cluster", get(status::cluster))
        .route("/v1/history", get(status::history))
        .route("/v1/doctor", get(status::doctor))
        .route("/metrics", get(metrics))
        .route("/rlconfig", get(envoy_rules))
        .route("/", get(dashboard::page))
        .route("/dashboard/{file}", get(dashboard::file))
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/healthcheck", get(async |api: Shared| readyz(api).await.map(|_| "OK")))
        .route("/openapi.json", get(async || answer::json(openapi::document())))
        .with_state(api.clone());
    assemble(routes, api)
}

/// Adds the check of rights to the routes, and the errors for unknown routes and methods.
fn assemble(routes: Router, api: Arc<Api>) -> Router {
    routes.route_layer(from_fn_with_state(api, guard)).fallback(no_route).method_not_allowed_fallback(no_method)
}

/// Refuses requests from web pages. A browser on this machine also sends a page's requests to loopback, with an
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

async fn check_by_route(State(api): Shared, request: Request<Body>) -> Answered {
    let body = body::read(request).await?;
    checks::one(&api, &body, None).await.map(|r| r.map(Body::from))
}

async fn checks_by_route(State(api): Shared, request: Request<Body>) -> Answered {
    let body = body::read(request).await?;
    checks::many(&api, &body, None).await.map(|r| r.map(Body::from))
}

async fn charge(State(api): Shared, request: Request<Body>) -> Answered {
    let body = body::read(request).await?;
    let Target { limit, key, cost } = request::charge(&body)?;
    let (decision, left) = api.driver.charge(limit.as_ref(), &key, cost).map_err(|e| api.problem(&e))?;
    let answer = Answer { limit: limit.as_ref(), key: &key, decision: &decision };
    Ok(answer::charged(answer, left, |limit| api.is_windowed(limit)).map(Body::from))
}

async fn count(State(api): Shared, request: Request<Body>) -> Answered {
    let body = body::read(request).await?;
    checks::count(&api, &body).await.map(|r| r.map(Body::from))
}

async fn refund(State(api): Shared, request: Request<Body>) -> Answered {
    let body = body::read(request).await?;
    let Target { limit, key, cost } = request::refund(&body)?;
    let refunded = api.driver.refund(limit.as_ref(), &key, cost).map_err(|e| api.problem(&e))?;
    Ok(answer::refunded(limit.as_ref().name(), &key, refunded))
}

async fn reset(State(api): Shared, request: Request<Body>) -> Answered {
    let body = body::read(request).await?;
    let Target { limit, key, .. } = request::reset(&body)?;
    let was_banned = bans::is_banned(&api, limit.as_ref(), &key);
    let refunded = api.driver.reset(limit.as_ref(), &key).map_err(|e| api.problem(&e))?;
    if was_banned {
        bans::save(&api).await?;
    }
    Ok(Subject::note(limit.as_ref(), &key, answer::refunded(limit.as_ref().name(), &key, refunded)))
}

/// Takes any content type, as envoyproxy/ratelimit does.
async fn envoy_json(State(api): Shared, mut body: Body) -> Answered {
    json::answer(&api, &body::read_any(&mut body).await?).await
}

async fn envoy_rules(State(api): Shared) -> Result<String, Problem> {
    run_blocking(move || json::rules(&api)).await
}

async fn every_limit(State(api): Shared, Extension(rights): Extension<Rights>) -> Response<Body> {
    let (limits, changes) = (api.driver.limits(), api.control.changes());
    let mut limits = view::limits(&limits, &changes);
    // an administrator sends a limit back with its overrides in order to change it
    if !rights.allow(Need::Admin) {
        limits.hide_secret_keys(&api);
    }
    answer::json(&limits)
}

async fn set_limit(State(api): Shared, name: PathResult<String>, request: Request<Body>) -> Answered {
    let uri = request.uri().clone();
    let body = body::read(request).await?;
    let (name, by) = (parameters::limit(name)?, parameters::author(&uri)?);
    run_blocking(move || limits::set(&api, &name, &body, by.as_deref())).await?
}

async fn delete_limit(State(api): Shared, name: PathResult<String>, uri: Uri) -> Answered {
    let (name, by) = (parameters::limit(name)?, parameters::author(&uri)?);
    run_blocking(move || limits::delete(&api, &name, by.as_deref())).await?
}

async fn key(State(api): Shared, path: PathResult<(String, String)>) -> Answered {
    let (limit, key) = parameters::limit_and_key(path)?;
    let explanation = api.driver.explain(LimitRef::Named(&limit), &key).map_err(|e| api.problem(&e))?;
    let usage =
        api.driver.node().usage(LimitRef::Named(&limit), &key, api.driver.now()).map_err(|e| api.problem(&e))?;
    let state = match &explanation {
        Some(explanation) if !usage.rule.rate().is_fixed() => view::key(&limit, &key, explanation),
        _ => view::unknown_key(&limit, &key, &usage.rule),
    };
    Ok(answer::json(&view::with_usage(state, &usage)))
}

async fn every_lease(State(api): Shared, uri: Uri) -> Answered {
    run_blocking(move || leases::list(&api, &uri)).await?
}

async fn top(State(api): Shared, uri: Uri) -> Answered {
    let (by, n) = parameters::top(&uri)?;
    run_blocking(move || answer::json(&view::top(&api, by, api.driver.top(by, n)))).await
}

#[derive(Serialize)]
struct Reloaded {
    reloaded: bool,
    changes: String,
}

async fn reload(State(api): Shared) -> Answered {
    let changes = run_blocking(move || api.control.reload()).await?;
    let changes = changes.map_err(|e| Problem::new(Kind::ReloadRefused, format!("nothing was changed: {e}")))?;
    Ok(answer::json(&Reloaded { reloaded: true, changes }))
}

#[derive(Serialize)]
struct Status {
    status: &'static str,
}

async fn drain(State(api): Shared) -> Response<Body> {
    api.control.drain();
    answer::json(&Status { status: api.control.readiness().as_str() })
}

async fn end_drain(State(api): Shared) -> Response<Body> {
    api.control.end_drain();
    answer::json(&Status { status: api.control.readiness().as_str() })
}

async fn healthz() -> Response<Body> {
    answer::json(&Status { status: "ok" })
}

async fn readyz(State(api): Shared) -> Answered {
    match api.control.readiness() {
        Readiness::Ready if api.control.is_leaving() => Err(Problem::new(Kind::Draining, "this node stops soon")),
        Readiness::Ready => Ok(answer::json(&Status { status: Readiness::Ready.as_str() })),
        Readiness::Joining => Err(Problem::new(
            Kind::Joining,
            "this node is joining its cluster, can't reach all of it, or is waiting for Redis",
        )),
        Readiness::Draining => Err(draining()),
    }
}

async fn metrics(State(api): Shared) -> Answered {
    let text = run_blocking(move || api.control.metrics()).await?;
    let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    Ok(([(CONTENT_TYPE, kind)], text).into_response())
}

/// Runs work that takes milliseconds on a blocking thread, so that it doesn't delay checks.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Problem> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|e| Problem::new(Kind::Unavailable, format!("the daemon could not finish this: {e}; try again")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::StatusCode;
    use axum::http::header::{ALLOW, AUTHORIZATION, WWW_AUTHENTICATE};
    use http_body_util::BodyExt;
    use serde_json::Value;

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
        assemble(routes, crate::api::resp::tests::api(Readiness::Ready, token, 1))
    }

    #[tokio::test]
    async fn what_matches_no_route_or_method_is_a_problem() {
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
        assert_eq!(ask(&router, "GET", "/guarded", Some("s3cret")).await.0.status(), StatusCode::OK);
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
            parameters::limit_and_key(path).map(|(limit, key)| answer::json(&[limit, key]))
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
}
