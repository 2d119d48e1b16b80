//! Handles one fast-path request, and knows which keys it uses.

use std::mem;
use std::ops::ControlFlow::{self, Break, Continue};

use axum::Router;
use axum::body::Body;
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH};
use axum::http::{HeaderValue, Method, Request, Response, Uri};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use spillgate_core::decision::Decision;
use spillgate_core::lease::{Change, LeaseId};
use spillgate_core::limit::CAPACITY_MAX;
use tower::ServiceExt as _;

use super::reader::{FastRequest, Kind, RESET};
use crate::api::Api;
use crate::api::decide::FirstResult;
use crate::api::http::connection::wire::Writer;
use crate::api::http::idempotency::IDEMPOTENCY_KEY;
use crate::api::http::{checks, leases};
use crate::api::pipeline::KeyUse;
use crate::api::problem::Problem;
use crate::api::render::Decided;
use crate::api::request::{self, CheckRequest, Limit};
use crate::api::server::cork::Eof;
use crate::api::server::listen::Remote;
use crate::api::server::rights::Need;
use crate::api::unavailable::Fallback;

/// What handles the fast-path requests of one connection.
#[derive(Clone, Copy)]
pub struct Handlers<'a> {
    pub api: &'a Api,
    pub router: &'a Router,
    /// The other end of the connection.
    pub remote: Remote,
}

impl Handlers<'_> {
    /// Whether the request is handled here. It begins the `unhandled` bytes that have been read.
    ///
    /// hyper rejects a wrong token, and closes the connection of a node that leaves. It gets the last of the pipelined
    /// requests for that, or their client would need a new connection for each.
    pub(super) fn take(&self, request: &FastRequest<'_>, unhandled: usize) -> bool {
        let closes = request.bytes == unhandled && self.api.control.is_leaving();
        !closes && self.api.access.of_header(self.remote, request.authorization).allow(Need::Application)
    }

    /// The keys that the request uses, or `None` if it does not name them. An invalid request uses none.
    pub(super) fn key_uses(&self, request: &FastRequest<'_>) -> Option<Vec<KeyUse>> {
        let alone = |limit: &Limit<'_>, key: &str| vec![KeyUse::alone(limit.as_ref().name(), key)];
        let uses = match request.kind {
            Kind::One => request::check_with_id(request.body).map(|(wanted, id)| match id {
                Some(_) => alone(&wanted.limit, &wanted.key),
                None => vec![KeyUse::of_check(self.api, &wanted)],
            }),
            Kind::Many => request::batch(request.body).map(|batch| match batch.idempotency_key {
                Some(_) => batch.checks.iter().flat_map(|wanted| alone(&wanted.limit, &wanted.key)).collect(),
                None => KeyUse::of_batch(self.api, &batch),
            }),
            Kind::Lease => {
                request::lease(request.body, LeaseId(0)).map(|(wanted, _)| alone(&wanted.limit, &wanted.key))
            }
            Kind::Routed(RESET) => request::reset(request.body).map(|target| alone(&target.limit, &target.key)),
            Kind::Routed(_) => {
                request::tokens(request.body, CAPACITY_MAX).map(|target| alone(&target.limit, &target.key))
            }
            Kind::Change(..) | Kind::Settle(_) => return None,
        };
        Some(uses.unwrap_or_default())
    }

    /// Appends the response to `output` if the request is a check that is decided at once. Such a check needs no
    /// future. Any other request continues with [`Self::respond`], which gets the result as `first`.
    pub(super) fn respond_at_once(
        &self,
        request: &FastRequest<'_>,
        writer: &mut Writer,
        output: &mut Vec<u8>,
    ) -> ControlFlow<(), Option<FirstResult>> {
        if request.kind != Kind::One || request.idempotency_key.is_some() || !self.api.driver.decides_alone() {
            return Continue(None);
        }
        let wanted = request::check_with_id(request.body);
        if wanted.as_ref().is_ok_and(|(wanted, id)| id.is_some() || checks::needs_resolving(self.api, wanted)) {
            return Continue(None);
        }

        let next = wanted.and_then(|(wanted, _)| match self.api.begin_check(&wanted, request.hold)? {
            FirstResult::Decided(decision) => {
                self.api.keeper.record(&wanted.check(), &decision);
                self.api.reject_too_large(wanted.limit.as_ref(), &decision)?;
                self.write_decision(&wanted, &decision, writer, output);
                Ok(Break(()))
            }
            open @ FirstResult::Open(..) => Ok(Continue(Some(open))),
        });
        next.unwrap_or_else(|problem| {
            writer.whole(&problem.whole(), output);
            Break(())
        })
    }

    fn write_decision(
        &self,
        wanted: &CheckRequest<'_>,
        decision: &Decision,
        writer: &mut Writer,
        output: &mut Vec<u8>,
    ) {
        let decided = Decided { limit: wanted.limit.as_ref(), key: &wanted.key, decision };
        writer.one(decided, |limit| self.api.kind_of(limit), output);
    }

    /// Appends the response to `output`, and returns that. `first` is the first result of a check that has begun.
    pub(super) async fn respond(
        &self,
        request: &FastRequest<'_>,
        first: Option<FirstResult>,
        eof: &Eof,
        writer: &mut Writer,
        mut output: Vec<u8>,
    ) -> Vec<u8> {
        let api = self.api;
        if request.idempotency_key.is_some() && matches!(request.kind, Kind::One | Kind::Many) {
            api.control.note_ignored_idempotency_key(if request.kind == Kind::One {
                "/v1/check"
            } else {
                "/v1/checks"
            });
        }

        let response = match request.kind {
            Kind::One => match request::check_with_id(request.body) {
                Ok((wanted, None)) => match checks::decide(api, wanted, request.hold, first, Some(eof)).await {
                    Ok((wanted, decision)) => {
                        self.write_decision(&wanted, &decision, writer, &mut output);
                        return output;
                    }
                    Err(problem) => Err(problem),
                },
                Ok((wanted, Some(id))) => {
                    Box::pin(checks::one_with_id(api, wanted, &id, request.hold, Fallback::Error)).await
                }
                Err(problem) => Err(problem),
            },
            Kind::Many => checks::many(api, request.body, request.hold, Fallback::Error, Some(eof)).await,
            // boxed, because a connection's task is as large as the largest of these
            Kind::Lease if request.idempotency_key.is_some() => {
                Ok(Box::pin(self.route("/v1/leases", request, eof)).await)
            }
            Kind::Lease => Box::pin(leases::take(api, request.body, None, Some(eof))).await,
            Kind::Change(id, change) => Box::pin(leases::change(api, id, change)).await,
            Kind::Settle(id) => match request::settlement(request.body) {
                Ok(cost) => Box::pin(leases::change(api, id, Change::Settle(cost))).await,
                Err(problem) => Err(problem),
            },
            Kind::Routed(path) => Ok(Box::pin(self.route(path, request, eof)).await),
        };

        writer.whole(&response.unwrap_or_else(Problem::whole), &mut output);
        output
    }

    /// Lets the router respond, which also logs the request if it has to be logged.
    async fn route(&self, path: &'static str, plain: &FastRequest<'_>, eof: &Eof) -> Response<Bytes> {
        let mut request = Request::new(Body::from(plain.body.to_vec()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(path);
        request.extensions_mut().insert(self.remote);
        request.extensions_mut().insert(eof.clone());
        request.extensions_mut().insert(plain.hold);
        for (name, value) in [(AUTHORIZATION, plain.authorization), (IDEMPOTENCY_KEY, plain.idempotency_key)] {
            if let Some(value) = value.and_then(|value| HeaderValue::from_bytes(value).ok()) {
                request.headers_mut().insert(name, value);
            }
        }
        let mut response = self.router.clone().oneshot(request).await.unwrap_or_else(|never| match never {});
        // the writer adds it
        response.headers_mut().remove(CONTENT_LENGTH);
        // the body is in memory, so reading it can't fail
        let body = mem::take(response.body_mut()).collect().await.unwrap_or_default();
        response.map(|_| body.to_bytes())
    }
}
