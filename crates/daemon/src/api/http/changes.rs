//! Handles the requests that change a count without a check: charges, refunds and resets.

use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::Request;
use axum::response::{IntoResponse as _, Response};
use spillgate_core::decision::{self, Decision, LimitRef};
use spillgate_core::internals::bans::Author;
use spillgate_core::lease::IdempotentRequest;
use spillgate_core::limit::CAPACITY_MAX;
use spillgate_responses::{self as responses, Refunded, Warning};

use super::audit::Note;
use super::idempotency::{Headers, idempotency_key, rejection, replayed_if};
use super::{HandlerResult, Shared, bans};
use crate::api::Api;
use crate::api::gate::Operation;
use crate::api::problem::{Kind, Problem};
use crate::api::render::{self, Decided};
use crate::api::request::{self, Limit, Target};
use crate::api::server::body;
use crate::api::server::rights::{Need, Rights};
use crate::driver::Turn;
use crate::queries::Freshness;

/// The turn of a request, if it has an `idempotency_key`.
async fn take_turn<'a>(
    api: &'a Api,
    idempotency_key: Option<&'a str>,
    Target { limit, key, cost }: &'a Target<'_>,
    is_refund: bool,
) -> Result<Option<Turn<'a>>, Problem> {
    let Some(idempotency_key) = idempotency_key else { return Ok(None) };
    api.admit(Operation::Lease)?;
    let turn = api
        .driver
        .take_turn(IdempotentRequest {
            idempotency_key,
            limit: limit.as_ref(),
            key,
            cost: *cost,
            is_refund,
            batch: None,
        })
        .await;
    turn.map(Some).map_err(|error| rejection(api, error))
}

/// Takes the whole cost of work that is done, even if the key has fewer tokens left.
#[utoipa::path(post, path = "/v1/charge", request_body = request::RefundBody<'_>, params(Headers),
    responses((status = 200, body = responses::Decision), (status = 404), (status = 503)))]
pub async fn charge(State(api): Shared, request: Request<Body>) -> HandlerResult {
    let id = idempotency_key(request.headers());
    let body = body::read(request).await?;
    let id = id?;
    let target = request::tokens(&body, CAPACITY_MAX)?;

    let turn = take_turn(&api, id.as_deref(), &target, false).await?;
    let Target { limit, key, cost } = &target;
    let done = turn.as_ref().and_then(|turn| turn.done);
    let charged = api.driver.charge(limit.as_ref(), key, if done.is_some() { 0 } else { *cost }).await;
    if let Some(turn) = turn {
        turn.end(charged.is_ok().then_some(*cost));
    }
    let (decision, left) = charged.map_err(|error| api.problem(&error))?;
    api.keeper.record_charge(limit.as_ref(), key, &decision);

    let decided = Decided { limit: limit.as_ref(), key, decision: &Decision { cost: *cost, ..decision } };
    Ok(replayed_if(done.is_some(), render::charged(decided, left, |limit| api.kind_of(limit)).map(Body::from)))
}

/// Gives tokens back to a key.
///
/// Under a limit with `protect_usage`, this needs an administrator's access token.
#[utoipa::path(post, path = "/v1/refund", request_body = request::RefundBody<'_>, params(Headers),
    responses((status = 200, body = Refunded), (status = 404), (status = 503)))]
pub async fn refund(State(api): Shared, Extension(rights): Extension<Rights>, request: Request<Body>) -> HandlerResult {
    let id = idempotency_key(request.headers());
    let body = body::read(request).await?;
    let id = id?;
    let target = request::tokens(&body, CAPACITY_MAX)?;
    let limit = target.limit.as_ref();
    let response = give_back(&api, rights, id.as_deref(), &target).await;
    let is_metered = api.configured(limit, |limit| limit.rule().is_metered());
    if is_metered { Ok(Note::subject(limit, &target.key, response.into_response())) } else { response }
}

async fn give_back(api: &Api, rights: Rights, idempotency_key: Option<&str>, target: &Target<'_>) -> HandlerResult {
    let limit = target.limit.as_ref();
    let key = &target.key;
    api.reject_if_protected(limit, rights)?;

    let turn = take_turn(api, idempotency_key, target, true).await?;
    let done = turn.as_ref().and_then(|turn| turn.done);
    let refunded = match turn {
        Some(_) => api.driver.refund_known(limit, key, if done.is_some() { 0 } else { target.cost }).await,
        None => api.driver.refund(limit, key, target.cost).await,
    };
    if let Some(turn) = turn {
        turn.end(refunded.as_ref().ok().map(|refunded| refunded.refunded));
    }

    let mut refunded = refunded.map_err(|error| api.problem(&error))?;
    refunded.refunded = done.unwrap_or(refunded.refunded);
    Ok(replayed_if(done.is_some(), respond(api, limit, key, refunded, api.key_warnings(limit, key))))
}

/// Gives a key its whole capacity back, and lifts its ban.
///
/// The name may be that of a limit that requests define. If the request defines its limit, an administrator's ban stays.
/// An administrator's access token is needed under a limit that is metered or has `protect_usage`, and for a key that an
/// administrator has banned.
#[utoipa::path(post, path = "/v1/reset", request_body = request::ResetBody<'_>,
    responses((status = 200, body = Refunded), (status = 404), (status = 503)))]
pub async fn reset(State(api): Shared, Extension(rights): Extension<Rights>, request: Request<Body>) -> HandlerResult {
    let body = body::read(request).await?;
    let Target { limit, key, .. } = request::reset(&body)?;

    let is_by_name = !matches!(limit, Limit::Inline(_));
    let limit = match &limit {
        Limit::Named(name) => match api.resolve(name, &key, Freshness::Cached).await {
            Ok(found) => found,
            Err(problem) => return Ok(Note::subject(limit.as_ref(), &key, problem.into_response())),
        },
        _ => limit,
    };
    let limit = limit.as_ref();
    let mut warnings = if is_by_name { api.resolved_key_warnings(limit, &key) } else { Vec::new() };

    let response = fill(&api, rights, limit, &key, is_by_name).await.map(|refunded| {
        warnings.extend(api.banned_network_warning(limit.name(), &key));
        let mut response = respond(&api, limit, &key, refunded, warnings);
        Note::of(&mut response).is_routine = !is_by_name;
        response
    });
    Ok(Note::subject(limit, &key, response.into_response()))
}

/// Resets a key. A store that defines its limit resets the key's companions by itself, but a caller by name does not.
async fn fill(
    api: &Api,
    rights: Rights,
    limit: LimitRef<'_>,
    key: &str,
    is_by_name: bool,
) -> Result<decision::Refunded, Problem> {
    let ban = api.driver.node().records().get(limit.ban_of(key), api.driver.now());
    let is_kept_out = ban.as_ref().is_some_and(|ban| ban.ban_author() != Some(Author::Program));
    let is_administrator = rights.allow(Need::Admin);

    api.reject_if_protected(limit, rights)?;
    if !is_administrator && api.configured(limit, |limit| limit.rule().is_metered()) {
        return Err(needs_administrator(&format!("limit {:?} is metered", limit.name())));
    }
    if !is_administrator && is_by_name && is_kept_out {
        return Err(needs_administrator("an administrator has banned this key"));
    }

    // stores reset a key after each login, and before each block
    let lifts_any_ban = is_administrator && (is_by_name || api.administrators_inline_ban(limit.name(), key).is_none());
    let by = if lifts_any_ban { Author::Administrator } else { Author::Program };
    let refunded = api.driver.reset(limit, key, by).await.map_err(|error| api.operator_problem(&error))?;

    let mut was_banned = ban.is_some();
    match limit {
        LimitRef::Inline(rule) if is_by_name => {
            api.reset_companions(rule, key, by).await.map_err(|error| api.operator_problem(&error))?
        }
        LimitRef::Named(name) if is_administrator && api.network_ban(name, key).is_some() => {
            bans::lift_network(api, name, key)?;
            was_banned = true;
        }
        LimitRef::Named(name) if is_administrator && is_kept_out => bans::lift_respelled(api, name, key)?,
        _ => {}
    }

    if was_banned {
        bans::save(api).await?;
    }
    Ok(refunded)
}

fn needs_administrator(cause: &str) -> Problem {
    Problem::new(Kind::Forbidden, format!("{cause}, so a reset needs an access token of admin_token_file"))
}

/// The response to a refund or a reset.
fn respond(
    api: &Api,
    limit: LimitRef<'_>,
    key: &str,
    refunded: decision::Refunded,
    warnings: Vec<Warning>,
) -> Response {
    // a key in debt has no tokens left, whatever it has used
    let known = || api.driver.node().usage(limit, key, api.driver.now()).map_or(0, |usage| usage.used);
    let used = match refunded.remaining {
        0 => known().max(refunded.capacity),
        remaining => refunded.capacity.saturating_sub(remaining),
    };

    let mut response = render::refunded(limit.name(), key, refunded, warnings);
    Note::of(&mut response).usage = Some([used.saturating_add(refunded.refunded), used]);
    response
}
