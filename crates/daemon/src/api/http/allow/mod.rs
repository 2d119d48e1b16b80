//! `/v1/allow/{rule}`: a yes or no for gateways, which often can send little more than the client's own request.
//! `/v1/report/{rule}/{status}` takes the same request again, after the response.
//!
//! The gateway's request describes the client's request, and only the rule decides what that means. Clients control the
//! query, the body and most headers of the gateway's request, so none of these can set a limit, a cost or a response.

mod journal;
mod report;
mod visit;

use std::borrow::Cow;

use axum::http::header::USER_AGENT;
use axum::http::{HeaderMap, HeaderValue, Method, Response};
use bytes::Bytes;
use spillgate_gateways::{Effect, Forwarded, GatewayRule, Gateways, Listed, parse_status};

use self::visit::Visit;
use crate::api::Api;
use crate::api::problem::{Kind, Problem};
use crate::api::request::shorten;
use crate::api::server::cork::Eof;
use crate::api::server::listen::Remote;
use crate::api::server::rights::Need;
use crate::journal::Visitor;

/// The routes for gateways. `Http` serves them without the router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Allow,
    Report,
}

impl Route {
    pub const ALL: [Self; 2] = [Self::Allow, Self::Report];

    /// The path before the rule's name.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Allow => "/v1/allow/",
            Self::Report => "/v1/report/",
        }
    }

    /// The route of a request's target, and the part of the target after the route's path.
    pub fn of(target: &[u8]) -> Option<(Self, &[u8])> {
        Self::ALL.into_iter().find_map(|route| Some((route, target.strip_prefix(route.path().as_bytes())?)))
    }
}

/// A gateway's request.
#[derive(Clone, Copy)]
pub struct GatewayRequest<'r> {
    pub route: Route,
    /// The target after the route's path.
    pub asked: &'r [u8],
    pub method: &'r Method,
    pub headers: &'r HeaderMap,
    pub authority: Option<&'r str>,
    pub remote: Remote,
}

/// Handles a request for one of the [`Route`]s.
pub async fn respond(api: &Api, request: GatewayRequest<'_>, eof: Option<&Eof>) -> Result<Response<Bytes>, Problem> {
    match request.route {
        Route::Allow => allow(api, request, eof).await,
        Route::Report => Box::pin(report(api, request)).await,
    }
}

impl<'r> GatewayRequest<'r> {
    /// The rule's name, and the path that follows it. Some gateways append the client's path after the name.
    fn name_and_path(&self) -> (Cow<'r, str>, &'r [u8]) {
        let asked = self.asked;
        let (name, rest) = asked.split_at(asked.iter().position(|byte| b"/?#".contains(byte)).unwrap_or(asked.len()));
        // a query is the client's only after the client's path
        (String::from_utf8_lossy(name), if rest.starts_with(b"/") { rest } else { &[] })
    }

    /// The rule of that name, if the gateway may use it.
    fn rule<'g>(&self, api: &Api, gateways: &'g Gateways, name: &str) -> Result<&'g GatewayRule, Problem> {
        let rule = gateways.rules.get(name);
        // a public rule needs no token, so the client's own `Authorization` header is not a wrong one
        if !rule.is_some_and(|rule| rule.public)
            && let Err(rejection) = api.access.require(Need::Application, self.remote, self.headers)
        {
            if rule.is_some() {
                api.journal.rules.add(name, &Effect { is_error: true, ..Effect::default() });
            }
            return Err(rejection);
        }

        rule.ok_or_else(|| {
            api.control.note_unknown_rule(&shorten(name));
            Problem::unknown_rule(name, &gateways.rules)
        })
    }

    /// The headers without the gateway's access token, which all clients would otherwise share as their key.
    fn client_headers(&self, api: &Api, name: &str, rule: &GatewayRule) -> Cow<'r, HeaderMap> {
        let may_see_own_token = api.access.has_tokens() && rule.reads_authorization();
        let Some(headers) = may_see_own_token.then(|| api.access.without_own_token(self.headers)).flatten() else {
            return Cow::Borrowed(self.headers);
        };

        api.control.note_own_token(name);
        Cow::Owned(headers)
    }
}

/// Decides a request that a gateway describes in its headers.
///
/// The `[[rule]]` of that name says which limits and keys apply. A denial has the header `Spillgate-Denied`, and
/// the rule's `deny_body`. If an entry with `status` matches an allowed request, the header `Spillgate-Report` lists the
/// statuses to report.
#[utoipa::path(method(get, put, post, delete, options, head, patch, trace), path = "/v1/allow/{rule}",
    operation_id = "allow",
    params(
        ("X-Forwarded-For" = Option<String>, Header, nullable = false),
        ("X-Forwarded-Method" = Option<String>, Header, nullable = false),
        ("X-Forwarded-Uri" = Option<String>, Header, nullable = false),
        ("X-Forwarded-Host" = Option<String>, Header, nullable = false),
        ("X-Original-Method" = Option<String>, Header, nullable = false),
        ("X-Original-URL" = Option<String>, Header, nullable = false),
        ("Spillgate-Reports" = Option<String>, Header, nullable = false),
        ("Origin" = Option<String>, Header, nullable = false),
        ("Access-Control-Request-Method" = Option<String>, Header, nullable = false)),
    responses((status = 200, description = "Allowed."), (status = 404),
        (status = "4XX", description = "Denied, with the rule's `deny_status`."),
        (status = "5XX", description = "Denied, with the rule's `deny_status`.")))]
pub async fn allow(api: &Api, request: GatewayRequest<'_>, eof: Option<&Eof>) -> Result<Response<Bytes>, Problem> {
    let (name, path) = request.name_and_path();
    let name = &*name;
    let gateways = api.control.gateways();
    let rule = request.rule(api, &gateways, name)?;
    let headers = &*request.client_headers(api, name, rule);

    let client = Forwarded::new(request.method, headers, request.authority, path, &rule.addressing);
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

/// Counts a request after its response, under the rule's entries with that `status`.
///
/// The headers must describe the client's request as they did for `/v1/allow/{rule}`. An entry takes at most the tokens
/// that its key has.
#[utoipa::path(method(get, put, post, delete, options, head, patch, trace), path = "/v1/report/{rule}/{status}",
    operation_id = "report",
    params(("Spillgate-Reports" = String, Header, pattern = "^1$")),
    responses((status = 200, description = "Counted."), (status = 400), (status = 404), (status = 503)))]
pub async fn report(api: &Api, request: GatewayRequest<'_>) -> Result<Response<Bytes>, Problem> {
    let (name, path) = request.name_and_path();
    let name = &*name;
    let gateways = api.control.gateways();
    let rule = request.rule(api, &gateways, name)?;

    let status = String::from_utf8_lossy(path.get(1..).unwrap_or_default());
    let status = status.split('?').next().and_then(parse_status).ok_or_else(|| {
        Problem::new(
            Kind::Malformed,
            format!("the path must end in a status from 100 to 599, like /v1/report/{name}/404"),
        )
    })?;
    if !report::is_from_reporting_gateway(request.headers) {
        return Err(Problem::new(
            Kind::Forbidden,
            "a report needs the header `Spillgate-Reports: 1`, which web pages can't send",
        ));
    }

    let headers = &*request.client_headers(api, name, rule);
    let client = Forwarded::new(request.method, headers, request.authority, &[], &rule.addressing);
    let limits = api.driver.limits();
    Visit { api, name, rule, gateways: &gateways, limits: &limits, headers, client: &client }
        .count_report(status)
        .await?;
    Ok(Response::default())
}
