//! `/v1/allow/{rule}`: a yes or no for gateways, which often can send little more than the client's own request.
//!
//! The gateway's request describes the client's request, and only the rule decides what that means. Clients control the
//! query, the body and most headers of the gateway's request, so none of these can set a limit, a cost or a response.

use std::borrow::Cow;

use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderMap, HeaderValue, Method, Response};
use bytes::Bytes;
use spillgate_core::decision::Check;
use spillgate_core::limit::Limits;
use spillgate_core::records::{self, Subject};
use spillgate_core::time::Nanos;
use spillgate_gateways::{Forwarded, GatewayRule, Listed, UNKNOWN_ADDRESS, Unavailable};
use tokio::time::timeout;

use crate::api::answer::{self, Answer, LimitKind};
use crate::api::decide::reached;
use crate::api::problem::Problem;
use crate::api::request::{CheckRequest, Limit, Mode, shorten};
use crate::api::server::cork::Eof;
use crate::api::server::listen::Remote;
use crate::api::server::rights::Need;
use crate::api::unavailable::require_decisions;
use crate::api::{Api, Readiness};

/// The path before the rule's name. Some gateways append the client's path after the name.
pub const PATH: &str = "/v1/allow/";

/// Decides a request that a gateway describes in its headers.
///
/// The `[[rule]]` of that name says which limits and keys apply. A denial has the header `Spillgate-Denied`, and
/// the rule's `deny_body`.
// `asked` is the part of the request's target after `PATH`. `Http` calls this function without the router.
#[utoipa::path(method(get, put, post, delete, options, head, patch, trace), path = "/v1/allow/{rule}",
    operation_id = "allow",
    params(
        ("X-Forwarded-For" = Option<String>, Header, nullable = false),
        ("X-Forwarded-Method" = Option<String>, Header, nullable = false),
        ("X-Forwarded-Uri" = Option<String>, Header, nullable = false),
        ("X-Forwarded-Host" = Option<String>, Header, nullable = false),
        ("X-Original-Method" = Option<String>, Header, nullable = false),
        ("X-Original-URL" = Option<String>, Header, nullable = false),
        ("Origin" = Option<String>, Header, nullable = false),
        ("Access-Control-Request-Method" = Option<String>, Header, nullable = false)),
    responses((status = 200, description = "Allowed."), (status = 404),
        (status = "4XX", description = "Denied, with the rule's `deny_status`."),
        (status = "5XX", description = "Denied, with the rule's `deny_status`.")))]
pub async fn answer(
    api: &Api,
    remote: Remote,
    method: &Method,
    headers: &HeaderMap,
    authority: Option<&str>,
    asked: &[u8],
    eof: Option<&Eof>,
) -> Result<Response<Bytes>, Problem> {
    let (name, rest) = asked.split_at(asked.iter().position(|byte| b"/?#".contains(byte)).unwrap_or(asked.len()));
    // a query is the client's only after the client's path
    let path = if rest.starts_with(b"/") { rest } else { &[] };
    let name = &*String::from_utf8_lossy(name);
    let gateways = api.control.gateways();
    let rule = gateways.rules.get(name);
    // a public rule needs no token, so the client's own `Authorization` header is not a wrong one
    if !rule.is_some_and(|rule| rule.public) {
        api.access.require(Need::Application, remote, headers)?;
    }
    let Some(rule) = rule else {
        api.control.note_unknown_rule(&shorten(name));
        return Err(Problem::unknown_rule(name, &gateways.rules));
    };
    let client = Forwarded::new(method, headers, authority, path, &rule.addressing);
    api.control.observe_client(name, rule, &client);

    let listed = rule.listed(&client);
    let limits = api.driver.limits();
    let wanted = match listed.map_or_else(|| checks_of(api, &limits, rule, &client), |_| Ok(Vec::new())) {
        Ok(wanted) => wanted,
        Err(Refusal::MissingLimit) => return Ok(undecided(rule, headers)),
        Err(Refusal::TooManyKeys) => return Ok(rule.denial.response(headers)),
    };
    let needs_address = !rule.addresses.is_empty() || wanted.iter().any(|check| check.key == UNKNOWN_ADDRESS);
    if needs_address && client.address().is_none() && api.control.note_unknown_address(name) {
        let told = headers.get_all("x-forwarded-for").iter().next_back().map(HeaderValue::as_bytes).unwrap_or_default();
        tracing::warn!(
            rule = name,
            x_forwarded_for = ?String::from_utf8_lossy(&told[told.len().saturating_sub(128)..]),
            "the client's address is unknown, so such clients share one key and are on no list: let the gateway write \
             it into X-Forwarded-For"
        );
    }
    if let Some(listed) = listed {
        api.control.count_listed(name, listed);
    }
    Ok(match listed {
        Some(Listed::Exempt) => Response::default(),
        Some(Listed::Denied) => rule.denial.response(headers),
        None => decide(api, &limits, rule, headers, &wanted, eof).await,
    })
}

/// Why a request is denied without a check.
enum Refusal {
    MissingLimit,
    TooManyKeys,
}

/// The checks that `rule` makes of a client's request.
fn checks_of<'r>(
    api: &Api,
    limits: &'r Limits,
    rule: &'r GatewayRule,
    client: &Forwarded<'_>,
) -> Result<Vec<CheckRequest<'r>>, Refusal> {
    let is_known = |limit: &str, key: &str| {
        let has = |kind| api.driver.node().records().get(Subject { kind, limit, key }, api.driver.now()).is_some();
        has(records::Kind::Settings) || has(records::Kind::Ban)
    };
    let mut wanted = Vec::new();
    for counted in rule.limits.iter().filter(|counted| counted.applies(client)) {
        let name = counted.limit.as_str();
        let limit = match limits.find(name) {
            Some(limit) => limit,
            None if rule.unavailable == Unavailable::Deny => return Err(Refusal::MissingLimit),
            None => continue,
        };
        let keys = match rule.keys(counted, client, |key| is_known(name, key)) {
            Ok(keys) => keys,
            Err(_) if limit.rule().spec().enforce => return Err(Refusal::TooManyKeys),
            Err(_) => continue,
        };
        let plan = counted.plan_of(limit, client);
        let reserve = &limit.rule().spec().reserve;
        let priority = counted.priority_of(limit, client).map_or("normal", |index| &reserve[index].priority);
        wanted.extend(keys.into_iter().map(|key| CheckRequest {
            limit: plan.clone().map_or(Limit::Named(name.into()), |plan| Limit::Plan(name.into(), plan.into())),
            key: Cow::Owned(key),
            cost: counted.cost,
            wait: Nanos::ZERO,
            priority: Cow::Borrowed(priority),
        }));
    }
    Ok(wanted)
}

async fn decide(
    api: &Api,
    limits: &Limits,
    rule: &GatewayRule,
    headers: &HeaderMap,
    wanted: &[CheckRequest<'_>],
    eof: Option<&Eof>,
) -> Response<Bytes> {
    let readiness = api.control.readiness();
    // a node that waits for Redis can grant, but knows only its own counts
    let awaits_store = readiness == Readiness::Joining && api.driver.store_status().is_awaited;
    if readiness == Readiness::Draining || awaits_store && rule.unavailable == Unavailable::Deny {
        return undecided(rule, headers);
    }
    let checks: Vec<Check<'_>> = wanted.iter().map(CheckRequest::check).collect();
    let decisions = match wanted {
        [] => return Response::default(),
        [one] => api.check(one, eof).await.ok().map(|decision| vec![decision]),
        _ => api.checks(&checks, Mode::All, |_| Nanos::ZERO, eof).await.ok(),
    };
    // the limit has been deleted, or the node is unavailable
    let Some(mut decisions) = decisions else { return undecided(rule, headers) };
    if require_decisions(&mut decisions, Mode::All).is_err() {
        return undecided(rule, headers);
    }
    let allowed = decisions.iter().all(|decision| decision.allowed);
    let mut response = if allowed { Response::default() } else { rule.denial.response(headers) };
    // clients must not notice a dry run
    let enforced =
        checks.iter().zip(&decisions).filter(|(check, _)| LimitKind::of(check.limit, limits) != LimitKind::DryRun);
    let answers: Vec<_> =
        enforced.map(|(check, decision)| Answer { limit: check.limit, key: check.key, decision }).collect();
    let Some(delay) = answers.iter().map(|answer| answer.decision.delay).max() else { return response };
    answer::describe_all(response.headers_mut(), &answers, Mode::All, |limit| LimitKind::of(limit, limits));
    if allowed && rule.delays && delay > Nanos::ZERO {
        // ends early if the gateway has given up
        let _ = timeout(delay.into(), reached(eof)).await;
    }
    response
}

/// The response that the rule has for requests that can't be decided.
fn undecided(rule: &GatewayRule, headers: &HeaderMap) -> Response<Bytes> {
    match rule.unavailable {
        Unavailable::Allow => Response::default(),
        Unavailable::Deny => {
            let mut response = rule.denial.response(headers);
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            response
        }
    }
}
