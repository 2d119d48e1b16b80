//! `/v1/allow/{rule}`: a yes or no for gateways, which often can send little more than the client's own request.
//!
//! The gateway's request describes the client's request, and only the rule decides what that means. Clients control the
//! query, the body and most headers of the gateway's request, so none of these can set a limit, a cost or a response.

mod journal;
mod visit;

use axum::http::header::USER_AGENT;
use axum::http::{HeaderMap, HeaderValue, Method, Response};
use bytes::Bytes;
use spillgate_gateways::{Effect, Forwarded, Listed};

use self::visit::Visit;
use crate::api::Api;
use crate::api::problem::Problem;
use crate::api::request::shorten;
use crate::api::server::cork::Eof;
use crate::api::server::listen::Remote;
use crate::api::server::rights::Need;
use crate::journal::Visitor;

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
pub async fn respond(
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
    if !rule.is_some_and(|rule| rule.public)
        && let Err(rejection) = api.access.require(Need::Application, remote, headers)
    {
        if rule.is_some() {
            api.journal.rules.add(name, &Effect { is_error: true, ..Effect::default() });
        }
        return Err(rejection);
    }
    let Some(rule) = rule else {
        api.control.note_unknown_rule(&shorten(name));
        return Err(Problem::unknown_rule(name, &gateways.rules));
    };

    // All clients would share the key of the gateway's access token.
    let may_see_own_token = api.access.is_guarded() && rule.reads_authorization();
    let without_own_token = may_see_own_token.then(|| api.access.without_own_token(headers)).flatten();
    if without_own_token.is_some() {
        api.control.note_own_token(name);
    }
    let headers = without_own_token.as_ref().unwrap_or(headers);

    let client = Forwarded::new(method, headers, authority, path, &rule.addressing);
    api.control.observe_client(name, rule, &client);

    let mut effect = Effect { listed: rule.listed(&client), ..Effect::default() };
    let limits = api.driver.limits();
    let visit = Visit { api, name, rule, gateways: &gateways, limits: &limits, headers, client: &client };
    let (response, is_typical) = match effect.listed {
        Some(listed) => (visit.respond_by_list(listed), listed == Listed::Denied),
        None => visit.respond_by_limits(&mut effect, eof).await,
    };
    api.journal.rules.add(name, &effect);

    let is_denied = !response.status().is_success();
    api.journal.clients.add(|| Visitor {
        rule: name,
        address: client.address(),
        user_agent: headers.get(USER_AGENT).map(HeaderValue::as_bytes).unwrap_or_default(),
        is_denied: is_typical.then_some(is_denied),
    });
    Ok(response)
}
