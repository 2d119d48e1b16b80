//! `/v1/allow/{rule}`: a yes or no for gateways, which often can send little more than the client's own request.
//!
//! The gateway's request describes the client's request, and only the rule decides what that means. Clients control the
//! query, the body and most headers of the gateway's request, so none of these can set a limit, a cost or a response.

use std::borrow::Cow;

use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderValue, Request, Response, StatusCode};
use bytes::Bytes;
use spillgate_core::decision::{Check, Decision, LimitRef, Reason};
use spillgate_core::time::Nanos;

use crate::api::answer::{self, Answer};
use crate::api::problem::Problem;
use crate::api::request::{CheckRequest, Limit, Mode};
use crate::api::server::cork::Eof;
use crate::api::server::token;
use crate::api::{Api, Readiness};
use crate::gateways::{Forwarded, GatewayRule, Unavailable};

/// The path before the rule's name. Some gateways append the client's path after the name.
pub const PATH: &str = "/v1/allow/";

/// Answers a gateway's request. `asked` is the part of the path after [`PATH`].
pub async fn answer<B>(api: &Api, request: &Request<B>, asked: &str) -> Result<Response<Bytes>, Problem> {
    let (name, path) = asked.split_at(asked.find('/').unwrap_or(asked.len()));
    let gateways = api.control.gateways();
    let rule = gateways.rules.get(name);
    // a public rule needs no token, so the client's own `Authorization` header is not a wrong one
    if !rule.is_some_and(|rule| rule.public)
        && let Some(token) = &api.token
        && !token.is_in(request.headers())
    {
        return Err(token::refusal(request.headers()));
    }
    let rule = rule.ok_or_else(|| Problem::unknown_rule(name, &gateways.rules))?;
    let authority = request.uri().authority().map(|a| a.as_str());
    let forwarded = Forwarded::new(request.method(), request.headers(), authority, path, rule.trusted_hops);
    Ok(decide(api, rule, &forwarded, request.extensions().get::<Eof>()).await)
}

async fn decide(api: &Api, rule: &GatewayRule, forwarded: &Forwarded<'_>, eof: Option<&Eof>) -> Response<Bytes> {
    let readiness = api.control.readiness();
    // a joining node knows only its own counts; that is enough to allow a request, unless the rule denies it when in
    // doubt
    if readiness == Readiness::Draining || readiness == Readiness::Joining && rule.unavailable == Unavailable::Deny {
        return undecided(rule);
    }
    let counted = rule.limits.iter().filter(|counted| counted.applies(forwarded));
    let wanted = counted.map(|counted| CheckRequest {
        limit: Limit::Named(Cow::Borrowed(&counted.limit)),
        key: Cow::Owned(counted.key.of(forwarded)),
        cost: counted.cost,
        wait: Nanos::ZERO,
        priority: Cow::Borrowed("normal"),
    });
    let wanted: Vec<CheckRequest<'_>> = wanted.collect();
    let checks: Vec<Check<'_>> = wanted.iter().map(CheckRequest::check).collect();
    let decisions = match wanted.as_slice() {
        [] => return with_status(StatusCode::OK),
        [one] => api.check(one, eof).await.ok().map(|decision| vec![decision]),
        _ => api.checks(&checks, Mode::All, |_| Nanos::ZERO, eof).await.ok(),
    };
    // the limit has been deleted, or the node has begun to drain
    let Some(decisions) = decisions else { return undecided(rule) };
    let allowed = decisions.iter().all(|decision| decision.allowed);
    if !allowed && readiness == Readiness::Joining && !decisions.iter().any(is_over_limit) {
        return undecided(rule);
    }
    let mut response = with_status(if allowed { StatusCode::OK } else { denied(rule) });
    let answers = checks.iter().zip(&decisions);
    let answers: Vec<_> =
        answers.map(|(check, decision)| Answer { limit: check.limit, key: check.key, decision }).collect();
    answer::describe_all(response.headers_mut(), &answers, Mode::All, |limit: LimitRef<'_>| api.is_windowed(limit));
    response
}

/// Whether this node's own counts are enough for a denial, whatever other nodes have counted.
fn is_over_limit(decision: &Decision) -> bool {
    matches!(decision.reason, Some(Reason::OverLimit | Reason::TooLarge))
}

fn denied(rule: &GatewayRule) -> StatusCode {
    StatusCode::from_u16(rule.deny_status).unwrap_or(StatusCode::TOO_MANY_REQUESTS)
}

/// The response that the rule has for requests that can't be decided.
fn undecided(rule: &GatewayRule) -> Response<Bytes> {
    match rule.unavailable {
        Unavailable::Allow => with_status(StatusCode::OK),
        Unavailable::Deny => {
            let mut response = with_status(denied(rule));
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            response
        }
    }
}

fn with_status(status: StatusCode) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status;
    response
}
