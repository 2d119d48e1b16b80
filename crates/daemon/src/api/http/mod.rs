//! The HTTP API: which way a request takes, and what all handlers share. `router.rs` lists the routes.

mod allow;
mod audit;
mod ban_list;
mod bans;
mod changes;
mod checks;
mod cluster;
mod connection;
mod customer_view;
mod customers;
mod dashboard;
mod guard;
mod history;
mod idempotency;
mod idempotent_checks;
mod journal;
mod key_settings;
mod keys;
mod leases;
mod lifted_bans;
mod limits;
mod openapi;
mod parameters;
mod ratelimit;
mod recordings;
mod router;
mod secret_bans;
mod status;
mod switches;
mod usage;
mod usage_list;
mod view;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONNECTION;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, Request, Response, Version};
use axum::{BoxError, Router};
use bytes::Bytes;
use http_body_util::{Either, Full};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tower::ServiceExt;

use super::Api;
use super::envoy::{calls, grpc};
use super::problem::{Kind, Problem};
use super::server::body;
use super::server::cork::Eof;
use super::server::listen::{Protocol, Remote};
use super::server::rights::Need;
use super::server::timeouts::Timeouts;
use super::server::{foreign_page, host};
use crate::api::hold::Hold;
use crate::api::unavailable::Fallback;

pub use self::connection::Reader;
pub use self::view::limit_definitions;

type Shared = State<Arc<Api>>;
type HandlerResult = Result<Response<Body>, Problem>;

/// The HTTP API: a router, and faster paths for the most frequent requests.
pub struct Http {
    api: Arc<Api>,
    router: Router,
}

impl Http {
    /// Creates the HTTP API of `api`.
    pub fn new(api: Arc<Api>) -> Arc<Self> {
        Arc::new(Self { router: router::router(api.clone()), api })
    }

    /// Handles one request that leaves the fast path (see `connection/fast_path`). Routing and middleware cost as much as a
    /// whole check, so this method recognizes the two check requests by their path. The router gets them only if the
    /// method or the token is wrong. Responses to checks are not streamed.
    pub async fn respond<B>(self: Arc<Self>, request: Request<B>, remote: Remote) -> Response<Either<Full<Bytes>, Body>>
    where
        B: hyper::body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError>,
    {
        // before the check of `Host`, which a gateway may have copied from its client
        let (parts, body) = request.into_parts();
        let target = parts.uri.path_and_query().map_or("", |target| target.as_str());
        if let Some((route, asked)) = allow::Route::of(target.as_bytes()) {
            let of_gateway = allow::GatewayRequest {
                route,
                asked,
                method: &parts.method,
                headers: &parts.headers,
                authority: parts.uri.authority().map(|authority| authority.as_str()),
                remote,
            };
            let response = self.respond_to_gateway(of_gateway, &parts, body).await;
            return response.map(|body| Either::Left(Full::new(body)));
        }

        let mut request = Request::from_parts(parts, body);
        if let Err(problem) = self.check_host(&request) {
            let (headers, body) = body::split(request);
            body::discard_body(&headers, body).await;
            return problem.whole().map(|body| Either::Left(Full::new(body)));
        }
        if grpc::is_spoken(&request) {
            return calls::respond(&self.api, remote, request).await.map(Either::Right);
        }

        let known = self.api.access.of_request(remote, request.headers()).allow(Need::Application);
        let many = match request.uri().path() {
            "/v1/check" if known && request.method() == Method::POST => false,
            "/v1/checks" if known && request.method() == Method::POST => true,
            _ => {
                request.extensions_mut().insert(remote);
                // see `body::split`
                if request.version() == Version::HTTP_2
                    && let Ok(copy) = request.uri().to_string().parse()
                {
                    *request.uri_mut() = copy;
                }
                let response = self.router.clone().oneshot(request.map(Body::new)).await;
                return response.unwrap_or_else(|never| match never {}).map(Either::Right);
            }
        };

        if request.headers().contains_key(idempotency::IDEMPOTENCY_KEY) {
            self.api.control.note_ignored_idempotency_key(request.uri().path());
        }

        let eof = request.extensions().get::<Eof>().cloned();
        let hold = Hold::of(request.headers());
        let fallback = Fallback::of(request.uri());
        let is_lookup = !many && request.uri().query() == Some("lookup");
        let response = match body::read(request).await {
            Ok(body) if is_lookup => checks::look_up(&self.api, &body, hold, eof.as_ref()).await,
            Ok(body) if idempotent_checks::may_have_key(&body) => {
                checks::outlasting_caller(Arc::clone(&self.api), body.to_vec(), many, hold, fallback).await
            }
            Ok(body) if many => checks::many(&self.api, &body, hold, fallback, eof.as_ref()).await,
            Ok(body) => checks::one(&self.api, &body, hold, fallback, eof.as_ref()).await,
            Err(problem) => Err(problem),
        };
        response.unwrap_or_else(Problem::whole).map(|body| Either::Left(Full::new(body)))
    }

    /// Handles a gateway's request, and discards its body without waiting for it. The body may never arrive: some gateways
    /// forward the `Content-Length` of a body that they keep.
    async fn respond_to_gateway<B>(&self, request: allow::GatewayRequest<'_>, parts: &Parts, body: B) -> Response<Bytes>
    where
        B: hyper::body::Body<Data = Bytes> + Send + Unpin + 'static,
    {
        // HTTP/2 would buffer the body while the request waits
        let mut body = (!body.is_end_stream()).then_some(body);
        if let Some(body) = body.take_if(|_| parts.version == Version::HTTP_2) {
            body::discard_beside(&parts.headers, body);
        }

        let response = allow::respond(&self.api, request, parts.extensions.get::<Eof>()).await;
        let mut response = response.unwrap_or_else(Problem::whole);

        // HTTP/1 could not tell the next request from the body
        if let Some(body) = body {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            body::discard_beside(&parts.headers, body);
        }
        response
    }

    /// Serves a connection that the node has no room to keep. Over HTTP/1, it ends with the first response.
    async fn serve_spare<S>(
        self: Arc<Self>,
        stream: S,
        remote: Remote,
        shutdown: watch::Receiver<bool>,
        timeouts: Timeouts,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let respond = move |request: Request<_>| {
            let closes = request.version() < Version::HTTP_2;
            let response = self.clone().respond(request, remote);
            async move {
                let mut response = response.await;
                if closes {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                response
            }
        };
        connection::serve(respond, None, stream, shutdown, timeouts).await;
    }

    fn check_host<B>(&self, request: &Request<B>) -> Result<(), Problem> {
        host::check(request.version(), request.headers())?;
        let access = &self.api.access;
        // a foreign page has no token
        if access.is_guarded() { Ok(()) } else { foreign_page::check(request.uri(), request.headers(), access.hosts()) }
    }
}

impl Protocol for Arc<Http> {
    const HAS_PROBES: bool = true;

    async fn serve<S>(self, stream: S, remote: Remote, shutdown: watch::Receiver<bool>, timeouts: Timeouts)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        if remote.is_spare {
            // boxed, because a task is as large as everything that it may hold at once
            return Box::pin(self.serve_spare(stream, remote, shutdown, timeouts)).await;
        }
        let handlers = connection::Handlers { api: &self.api, router: &self.router, remote };
        let respond = |request| self.clone().respond(request, remote);
        connection::serve(respond, Some(&handlers), stream, shutdown, timeouts).await;
    }
}

/// Runs work that takes milliseconds on a blocking thread, so that it doesn't delay checks.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Problem> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|e| Problem::new(Kind::Unavailable, format!("the daemon could not finish this: {e}; try again")))
}
