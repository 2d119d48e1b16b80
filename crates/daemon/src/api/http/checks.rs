//! Handles checks, from the body to the response.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Request, Response};
use bytes::Bytes;
use spillgate_core::decision::Decision;
use spillgate_core::limit::COST_MAX;
use spillgate_core::limit::Origin;
use spillgate_core::time::Nanos;
use spillgate_responses as responses;
use utoipa::{IntoParams, ToSchema};

use super::idempotency::replayed_if;
use super::idempotent_checks::{Name, Turns};
use super::{HandlerResult, Shared};
use crate::api::Api;
use crate::api::decide::FirstResult;
use crate::api::gate::Operation;
use crate::api::hold::Hold;
use crate::api::problem::Problem;
use crate::api::render::{self, Decided};
use crate::api::request::{self, Batch, CheckRequest, Mode, Target};
use crate::api::server::body;
use crate::api::server::cork::Eof;
use crate::api::unavailable::{Fallback, unavailable};
use crate::queries::Freshness;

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

/// The query of a check.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes what `Fallback` reads")]
struct Query {
    /// A node without a share then decides provisionally, instead of responding with status 503. It has no value:
    /// `?gateway`. Send it only after a 503, if you would otherwise let the request pass.
    #[param(nullable = false)]
    gateway: Option<String>,
}

/// Handles the check in `body`. At `eof` the client may have disconnected, and the wait that it asked for ends.
pub async fn one(
    api: &Api,
    body: &[u8],
    hold: Hold,
    fallback: Fallback,
    eof: Option<&Eof>,
) -> Result<Response<Bytes>, Problem> {
    let (wanted, id) = request::check_with_id(body)?;
    match id {
        Some(id) => Box::pin(one_with_id(api, wanted, &id, hold, fallback)).await,
        None => decide_one(api, wanted, hold, fallback, eof)
            .await
            .map(|(wanted, decision)| respond(api, &wanted, &decision)),
    }
}

/// Handles an operator's peek. Unlike an application's, it does not say which plan the key's next charge has.
pub async fn look_up(api: &Api, body: &[u8], hold: Hold, eof: Option<&Eof>) -> Result<Response<Bytes>, Problem> {
    let wanted = request::check(body)?;
    let table = api.driver.node().table();
    let last_peek = table.last_peek(wanted.limit.as_ref().name(), &wanted.key);

    let response = one(api, body, hold, Fallback::Error, eof).await;
    table.restore_peek(last_peek);
    response
}

/// The response with a final decision.
fn respond(api: &Api, wanted: &CheckRequest<'_>, decision: &Decision) -> Response<Bytes> {
    render::one(Decided { limit: wanted.limit.as_ref(), key: &wanted.key, decision }, |limit| api.kind_of(limit))
}

/// Like [`decide`], with a `fallback`.
async fn decide_one<'b>(
    api: &Api,
    wanted: CheckRequest<'b>,
    hold: Hold,
    fallback: Fallback,
    eof: Option<&Eof>,
) -> Result<(CheckRequest<'b>, Decision), Problem> {
    match fallback {
        Fallback::Error => decide(api, wanted, hold, None, eof).await,
        Fallback::Provisional => Box::pin(decide_for_gateway(api, wanted, hold, eof)).await,
    }
}

/// Like [`decide`], but a node without a share decides provisionally.
async fn decide_for_gateway<'b>(
    api: &Api,
    mut wanted: CheckRequest<'b>,
    hold: Hold,
    eof: Option<&Eof>,
) -> Result<(CheckRequest<'b>, Decision), Problem> {
    if api.skips_wait(Fallback::Provisional) {
        wanted.wait = Nanos::ZERO;
    }

    let decision = api.check_or_fall_back(&wanted, hold, Fallback::Provisional, eof).await?;
    conclude(api, wanted, decision)
}

/// Decides a check. `first` is its first result, if it has begun. `eof` works as in [`one`].
pub(super) async fn decide<'b>(
    api: &Api,
    mut wanted: CheckRequest<'b>,
    hold: Hold,
    first: Option<FirstResult>,
    eof: Option<&Eof>,
) -> Result<(CheckRequest<'b>, Decision), Problem> {
    if needs_resolving(api, &wanted) {
        api.admit(Operation::Check)?;
        // boxed, because a connection's task is as large as the largest future in it
        wanted.limit = Box::pin(api.resolve(wanted.limit.as_ref().name(), &wanted.key, Freshness::Cached)).await?;
    }

    let decision = api.finish_check(&wanted, first.map_or_else(|| api.begin_check(&wanted, hold), Ok)?, eof).await?;
    conclude(api, wanted, decision)
}

/// Records the final decision on a check. A cost that can never be granted is an error.
#[inline]
fn conclude<'b>(
    api: &Api,
    wanted: CheckRequest<'b>,
    decision: Decision,
) -> Result<(CheckRequest<'b>, Decision), Problem> {
    api.keeper.record(&wanted.check(), &decision);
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
pub async fn many(
    api: &Api,
    body: &[u8],
    hold: Hold,
    fallback: Fallback,
    eof: Option<&Eof>,
) -> Result<Response<Bytes>, Problem> {
    let mut batch = request::batch(body)?;
    if let Some(id) = batch.idempotency_key.take() {
        return Box::pin(many_with_id(api, batch, &id, hold, fallback)).await;
    }

    let decisions = decide_batch(api, &batch, hold, fallback, eof).await?;
    Ok(respond_to_batch(api, &batch, &decisions))
}

/// Decides the checks of a batch.
async fn decide_batch(
    api: &Api,
    batch: &Batch<'_>,
    hold: Hold,
    fallback: Fallback,
    eof: Option<&Eof>,
) -> Result<Vec<Decision>, Problem> {
    let hold = api.hold_for(fallback, hold);
    let skips_wait = api.skips_wait(fallback);
    let wait = |i: usize| if skips_wait { Nanos::ZERO } else { batch.checks[i].wait };
    let asked: Vec<_> = batch.checks.iter().map(CheckRequest::check).collect();
    if hold == Hold::Never && batch.checks.iter().all(|wanted| wanted.wait == Nanos::ZERO) {
        api.reject_if_waiting(&asked)?;
    }

    let mut decisions =
        api.checks(&asked, batch.mode, wait, hold.waited(), eof).await.map_err(|e| api.problem_of_item(&e))?;
    api.fall_back_for_batch(fallback, &asked, &mut decisions, batch.mode);
    api.require_decisions(&mut decisions, batch.mode)?;
    asked.iter().zip(&decisions).for_each(|(check, decision)| api.keeper.record(check, decision));
    Ok(decisions)
}

/// The response with the final `decisions` of a batch.
fn respond_to_batch(api: &Api, batch: &Batch<'_>, decisions: &[Decision]) -> Response<Bytes> {
    let results = batch.checks.iter().zip(decisions);
    let results = results.map(|(asked, decision)| Decided { limit: asked.limit.as_ref(), key: &asked.key, decision });
    render::many(&Vec::from_iter(results), batch.mode, |limit| api.kind_of(limit))
}

/// Handles a check or a batch with an idempotency key to its end, even if the caller leaves. The tokens of a dropped check
/// could be counted, and its key not.
pub(super) async fn outlasting_caller(
    api: Arc<Api>,
    body: Vec<u8>,
    is_batch: bool,
    hold: Hold,
    fallback: Fallback,
) -> Result<Response<Bytes>, Problem> {
    let handling = async move {
        match is_batch {
            true => many(&api, &body, hold, fallback, None).await,
            false => one(&api, &body, hold, fallback, None).await,
        }
    };
    tokio::spawn(handling).await.unwrap_or_else(|_| Err(unavailable()))
}

/// Handles a check with an idempotency key.
pub(super) async fn one_with_id(
    api: &Api,
    mut wanted: CheckRequest<'_>,
    id: &str,
    hold: Hold,
    fallback: Fallback,
) -> Result<Response<Bytes>, Problem> {
    let name = Name::of(id, None)?;
    let _guard = api.driver.lock_idempotency_key(&name.id).await;
    let turns = Turns::take(api, &name, std::slice::from_mut(&mut wanted), Mode::Each, fallback)?;

    let (wanted, mut decision) = decide_one(api, wanted, hold, fallback, None).await?;
    turns.end(api, std::slice::from_ref(&wanted), std::slice::from_mut(&mut decision));
    Ok(replayed_if(turns.is_replay(), respond(api, &wanted, &decision)))
}

/// Handles a batch with an idempotency key.
async fn many_with_id(
    api: &Api,
    mut batch: Batch<'_>,
    id: &str,
    hold: Hold,
    fallback: Fallback,
) -> Result<Response<Bytes>, Problem> {
    let name = Name::of(id, Some(&batch))?;
    let _guard = api.driver.lock_idempotency_key(&name.id).await;
    let turns = Turns::take(api, &name, &mut batch.checks, batch.mode, fallback)?;

    let mut decisions = decide_batch(api, &batch, hold, fallback, None).await?;
    turns.end(api, &batch.checks, &mut decisions);
    Ok(replayed_if(turns.is_replay(), respond_to_batch(api, &batch, &decisions)))
}

/// Decides one check.
#[utoipa::path(post, path = "/v1/check", request_body = request::CheckBody<'_>, params(Query, Headers),
    responses((status = 200, body = responses::Decision), (status = 404), (status = 409), (status = 503)))]
pub async fn check(State(api): Shared, request: Request<Body>) -> HandlerResult {
    let hold = Hold::of(request.headers());
    let fallback = Fallback::of(request.uri());
    let body = body::read(request).await?;
    one(&api, &body, hold, fallback, None).await.map(|r| r.map(Body::from))
}

/// Decides several checks.
#[utoipa::path(post, path = "/v1/checks", request_body = request::BatchBody<'_>, params(Query, Headers),
    responses((status = 200, body = Decisions), (status = 404), (status = 409), (status = 503)))]
pub async fn check_batch(State(api): Shared, request: Request<Body>) -> HandlerResult {
    let hold = Hold::of(request.headers());
    let fallback = Fallback::of(request.uri());
    let body = body::read(request).await?;
    many(&api, &body, hold, fallback, None).await.map(|r| r.map(Body::from))
}

/// Decides a check, and counts its cost even if the key lacks the tokens, unless the key is banned.
#[utoipa::path(post, path = "/v1/count", request_body = request::RefundBody<'_>, params(Query, Headers),
    responses((status = 200, body = DecisionAndCount), (status = 404), (status = 409), (status = 503)))]
pub async fn count(State(api): Shared, request: Request<Body>) -> HandlerResult {
    // the fast path's reader has parsed the header already
    let hold = request.extensions().get().copied().unwrap_or_else(|| Hold::of(request.headers()));
    let fallback = Fallback::of(request.uri());
    let body = body::read(request).await?;
    let Target { limit, key, cost } = request::tokens(&body, COST_MAX)?;
    let wanted = CheckRequest { limit, key, cost, wait: Nanos::ZERO, priority: "normal".into() };
    let check = wanted.check();

    let exact = api.check_or_fall_back(&wanted, api.hold_for(fallback, hold), Fallback::Error, None).await;
    let is_provisional = exact.is_err();
    let mut decision = exact.or_else(|problem| api.fall_back(fallback, &check, problem))?;

    let countable = api.countable(&check, decision);
    if let Some(denial) = countable.filter(|decision| decision.reason.is_some() && cost > 0) {
        let counted = if is_provisional {
            api.driver.node().provisional().count_denied(&check, &denial, api.driver.now())
        } else {
            api.driver.count_denied(&check, &denial).await
        };
        decision = counted.map_err(|e| api.problem(&e))?;
    }
    let decision = api.conclude_count(&check, decision);

    let decided = Decided { limit: wanted.limit.as_ref(), key: &wanted.key, decision: &decision };
    Ok(render::counted(decided, countable.is_some(), |limit| api.kind_of(limit)).map(Body::from))
}
