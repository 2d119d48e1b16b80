//! Handles checks, from the body to the response.

use axum::body::Body;
use axum::extract::State;
use axum::http::{Request, Response};
use bytes::Bytes;
use spillgate_core::decision::Decision;
use spillgate_core::limit::COST_MAX;
use spillgate_core::limit::Origin;
use spillgate_core::time::Nanos;
use utoipa::{IntoParams, ToSchema};

use super::{HandlerResult, Shared};
use crate::api::Api;
use crate::api::decide::FirstResult;
use crate::api::gate::Operation;
use crate::api::hold::Hold;
use crate::api::incidents::Freshness;
use crate::api::problem::Problem;
use crate::api::render::{self, Decided};
use crate::api::request::{self, CheckRequest, Target};
use crate::api::server::body;
use crate::api::server::cork::Eof;
use crate::responses;

/// The decisions of a batch, in the order of its checks.
#[derive(ToSchema)]
#[expect(dead_code, reason = "it only describes what `render::many` writes")]
struct Decisions {
    /// Whether all checks are allowed.
    allowed: bool,
    /// One decision for each check.
    results: Vec<responses::Decision>,
}

/// A decision, and the count of its key.
#[derive(ToSchema)]
#[expect(dead_code, reason = "it only describes what `render::counted` writes")]
struct DecisionAndCount {
    #[serde(flatten)]
    decision: responses::Decision,
    /// The key's count. It can exceed the capacity.
    used: u64,
    /// Present and `false` if the request is denied although its key has the tokens. Its cost is not counted then.
    #[schema(nullable = false)]
    counted: Option<bool>,
}

/// The headers of a check.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "it only describes what `Hold` reads")]
struct Headers {
    /// With `never`, a check that would wait for peers gets status 409, and counts nothing. With `waited=120`, the
    /// longest wait is that many milliseconds shorter.
    #[param(rename = "Spillgate-Hold", nullable = false)]
    hold: Option<String>,
}

/// Handles the check in `body`. At `eof` the client may have disconnected, and the wait that it asked for ends.
pub async fn one(api: &Api, body: &[u8], hold: Hold, eof: Option<&Eof>) -> Result<Response<Bytes>, Problem> {
    let (wanted, decision) = decide(api, body, hold, None, eof).await?;
    Ok(respond(api, &wanted, &decision))
}

/// Like [`one`], for a check with the query `gateway`. The plugins of gateways ask so, because they have no other node.
pub async fn one_for_gateway(
    api: &Api,
    body: &[u8],
    hold: Hold,
    eof: Option<&Eof>,
) -> Result<Response<Bytes>, Problem> {
    let first = api.begin_check(&request::check(body)?, hold)?;

    let (wanted, decision) = decide(api, body, hold, Some(first), eof).await?;
    Ok(respond(api, &wanted, &decision))
}

fn respond(api: &Api, wanted: &CheckRequest<'_>, decision: &Decision) -> Response<Bytes> {
    let decided = Decided { limit: wanted.limit.as_ref(), key: &wanted.key, decision };
    render::one(decided, |limit| api.kind_of(limit))
}

/// Reads and decides the check in `body`. `first` is its first result, if it has begun. `eof` works as in [`one`].
pub(super) async fn decide<'b>(
    api: &Api,
    body: &'b [u8],
    hold: Hold,
    first: Option<FirstResult>,
    eof: Option<&Eof>,
) -> Result<(CheckRequest<'b>, Decision), Problem> {
    let mut wanted = request::check(body)?;
    if needs_resolving(api, &wanted) {
        api.admit(Operation::Check)?;
        // boxed, because a connection's task is as large as the largest future in it
        wanted.limit = Box::pin(api.resolve(wanted.limit.as_ref().name(), &wanted.key, Freshness::Cached)).await?;
    }

    let decision = api.finish_check(&wanted, first.map_or_else(|| api.begin_check(&wanted, hold), Ok)?, eof).await?;
    api.record(&wanted.check(), &decision);
    api.reject_too_large(wanted.limit.as_ref(), &decision)?;
    Ok((wanted, decision))
}

/// Whether the check is a peek under a name that is not configured. An operator peeks so under a limit that requests
/// define.
#[inline]
pub(super) fn needs_resolving(api: &Api, wanted: &CheckRequest<'_>) -> bool {
    let limit = wanted.limit.as_ref();
    wanted.cost == 0 && limit.origin() == Origin::Configured && !api.configured(limit, |_| true)
}

/// Handles the batch of checks in `body`; `eof` works as in [`one`].
pub async fn many(api: &Api, body: &[u8], hold: Hold, eof: Option<&Eof>) -> Result<Response<Bytes>, Problem> {
    let batch = request::batch(body)?;
    let wait = |i: usize| batch.checks[i].wait;
    let asked: Vec<_> = batch.checks.iter().map(CheckRequest::check).collect();
    if hold == Hold::Never && batch.checks.iter().all(|wanted| wanted.wait == Nanos::ZERO) {
        api.reject_if_waiting(&asked)?;
    }

    let mut decisions =
        api.checks(&asked, batch.mode, wait, hold.waited(), eof).await.map_err(|e| api.problem_of_item(&e))?;
    api.require_decisions(&mut decisions, batch.mode)?;
    let results = asked.iter().zip(&decisions);
    results.clone().for_each(|(check, decision)| api.record(check, decision));

    let results: Vec<_> =
        results.map(|(asked, decision)| Decided { limit: asked.limit, key: asked.key, decision }).collect();
    Ok(render::many(&results, batch.mode, |limit| api.kind_of(limit)))
}

/// Decides one check.
#[utoipa::path(post, path = "/v1/check", request_body = request::CheckBody<'_>, params(Headers),
    responses((status = 200, body = responses::Decision), (status = 404), (status = 409), (status = 503)))]
pub async fn check(State(api): Shared, request: Request<Body>) -> HandlerResult {
    let hold = Hold::of(request.headers());
    let body = body::read(request).await?;
    one(&api, &body, hold, None).await.map(|r| r.map(Body::from))
}

/// Decides several checks.
#[utoipa::path(post, path = "/v1/checks", request_body = request::BatchBody<'_>, params(Headers),
    responses((status = 200, body = Decisions), (status = 404), (status = 409), (status = 503)))]
pub async fn check_batch(State(api): Shared, request: Request<Body>) -> HandlerResult {
    let hold = Hold::of(request.headers());
    let body = body::read(request).await?;
    many(&api, &body, hold, None).await.map(|r| r.map(Body::from))
}

/// Decides a check, and counts its cost even if the key lacks the tokens, unless the key is banned.
#[utoipa::path(post, path = "/v1/count", request_body = request::RefundBody<'_>, params(Headers),
    responses((status = 200, body = DecisionAndCount), (status = 404), (status = 409), (status = 503)))]
pub async fn count(State(api): Shared, request: Request<Body>) -> HandlerResult {
    // the fast path's reader has parsed the header already
    let hold = request.extensions().get().copied().unwrap_or_else(|| Hold::of(request.headers()));
    let body = body::read(request).await?;
    let Target { limit, key, cost } = request::tokens(&body, COST_MAX)?;
    let wanted = CheckRequest { limit, key, cost, wait: Nanos::ZERO, priority: "normal".into() };

    let mut decision = api.finish_check(&wanted, api.begin_check(&wanted, hold)?, None).await?;
    let countable = api.countable(&wanted.check(), decision);
    if let Some(denial) = countable.filter(|decision| decision.reason.is_some() && cost > 0) {
        decision = api.driver.count_denied(&wanted.check(), &denial).await.map_err(|e| api.problem(&e))?;
    }
    let decision = api.conclude_count(&wanted.check(), decision);

    let decided = Decided { limit: wanted.limit.as_ref(), key: &wanted.key, decision: &decision };
    Ok(render::counted(decided, countable.is_some(), |limit| api.kind_of(limit)).map(Body::from))
}
