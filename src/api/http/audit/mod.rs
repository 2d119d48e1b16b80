//! Logs the requests for changes, and adds those that succeed to the journal.

mod action;

use std::sync::Arc;

use axum::RequestPartsExt as _;
use axum::extract::{MatchedPath, RawPathParams};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use spillgate_core::decision::{LimitRef, Refunded};
use spillgate_core::limit::{Limits, Origin};

use self::action::Action;
use super::parameters::{self, strip_top_up};
use crate::api::Api;
use crate::api::incidents::network_bans;
use crate::api::server::listen::Remote;
use crate::api::server::rights::{Need, Rights};
use crate::config::limit_difference;
use crate::responses::ChangeRow;

/// The routes that are logged although an application may use them.
pub const LOGGED: [&str; 3] = ["/v1/reset", "/v1/ban", REFUND];
/// This route is only logged if its handler notes a [`Subject`].
const REFUND: &str = "/v1/refund";
/// The router does not know this route, see [`strip_top_up`].
const TOP_UP: &str = "/v1/usage/{name}/{key}/extra";

/// The limit and the key that a request has changed. A handler that reads them from the body adds this to the
/// extensions of its response, for the log.
#[derive(Clone, Debug)]
pub struct Subject {
    origin: Origin,
    limit: Option<String>,
    key: Option<String>,
}

impl Subject {
    /// Adds `limit` and `key` to `response`.
    pub fn note<B>(limit: LimitRef<'_>, key: &str, mut response: Response<B>) -> Response<B> {
        response.extensions_mut().insert(Self {
            origin: limit.origin(),
            limit: Some(limit.name().to_owned()),
            key: Some(key.to_owned()),
        });
        response
    }
}

/// In the extensions of a response: how many keys an import has changed.
#[derive(Clone, Copy)]
pub struct Imported(pub usize);

impl Imported {
    pub fn note(self, mut response: Response) -> Response {
        response.extensions_mut().insert(self);
        response
    }
}

/// In the extensions of a response: the caller is an application, whatever rights it has.
#[derive(Clone, Copy)]
pub struct Routine;

/// A request for a change. It is logged when it is dropped, so also if the caller leaves before the response.
pub struct Change<'a> {
    api: &'a Api,
    method: Method,
    /// With placeholders, because the path itself may have a secret key in it.
    route: Option<String>,
    subject: Subject,
    remote: Remote,
    rights: Rights,
    status: Option<StatusCode>,
    /// `None` if the journal gets no row from here.
    action: Option<Action>,
    row: ChangeRow,
    /// The name that the caller has given.
    user: Option<String>,
    limits_before: Arc<Limits>,
}

impl<'a> Change<'a> {
    pub async fn of(api: &'a Api, parts: &mut Parts, remote: Remote, rights: Rights) -> Self {
        let parameters = parts.extract::<RawPathParams>().await.ok();
        let find = |names: &[&str]| {
            let found = parameters.iter().flatten().find(|(name, _)| names.contains(name));
            found.map(|(_, value)| value.to_owned())
        };
        let mut subject = Subject { origin: Origin::Configured, limit: find(&["limit", "name"]), key: find(&["key"]) };
        let route = match subject.key.as_mut().is_some_and(|key| strip_top_up(&parts.uri, key)) {
            true => Some(TOP_UP.to_owned()),
            false => parts.extensions.get::<MatchedPath>().map(|route| route.as_str().to_owned()),
        };

        let action = route.as_deref().and_then(|route| Action::of(&parts.method, route));
        let user = parameters::user(&parts.uri);
        let row = ChangeRow {
            before: action.and_then(|action| action.value(api, subject.limit.as_deref(), subject.key.as_deref())),
            by: caller(user.as_deref(), remote, rights),
            routine: !rights.allow(Need::Admin) || ["/v1/ban", REFUND].contains(&parts.uri.path()),
            ..ChangeRow::default()
        };
        Self {
            api,
            method: parts.method.clone(),
            route,
            subject,
            remote,
            rights,
            status: None,
            action,
            row,
            user,
            limits_before: api.driver.limits(),
        }
    }

    /// Takes in what the handler has noted in its `response`.
    pub fn end(&mut self, response: &mut Response) {
        self.status = Some(response.status());
        let notes = response.extensions_mut();
        if let Some(subject) = notes.remove() {
            self.subject = subject;
        }

        self.row.keys = notes.get().map(|Imported(keys)| *keys);
        self.row.routine |= notes.get::<Routine>().is_some();
        if let Some(Refunded { refunded, remaining, .. }) = notes.get() {
            self.row.before = Some(format!("{} left", remaining.saturating_sub(*refunded)));
            self.row.after = Some(format!("{remaining} left"));
        }
    }

    /// The key, or only its end if it is secret.
    fn shown_key(&self) -> Option<String> {
        let Subject { origin, limit, key } = &self.subject;
        let limit = limit.as_deref().unwrap_or_default();
        let key = key.as_deref()?;

        // a ban under a name that is not configured only succeeds if requests define it
        let is_ban = self.method == Method::PUT
            && self.action.is_some_and(Action::is_about_ban)
            && self.status == Some(StatusCode::OK);
        let origin = if is_ban || self.api.driver.node().table().inline_rule_of(limit, key).is_some() {
            Origin::Inline
        } else {
            *origin
        };
        let is_network = self.action.is_some_and(Action::is_about_ban) && network_bans::named_by(key).is_some();
        Some(if is_network { key.to_owned() } else { self.api.shown_key(limit, origin, key).into_owned() })
    }

    /// What the action changes, before and after it.
    fn values(&self, action: Action) -> [Option<String>; 2] {
        let Subject { limit, key, .. } = &self.subject;
        if let Some(name) = limit
            && action.is_about_limit()
        {
            let limits = self.api.driver.limits();
            let both = [self.limits_before.find(name), limits.find(name)];
            return limit_difference(both, self.api.is_marked_secret(name), self.api.driver.on_partition());
        }

        let after = self.row.after.clone().or_else(|| action.value(self.api, limit.as_deref(), key.as_deref()));
        [self.row.before.clone(), after]
    }

    /// The row for the journal, if something has changed.
    fn finished_row(&self) -> Option<ChangeRow> {
        let action = self.action?;
        let [before, after] = self.values(action);

        // a caller that has left may have made its change
        let is_made = self.status.map_or(after != before, |status| status.is_success());
        (is_made && self.row.keys != Some(0)).then(|| ChangeRow {
            action: action.name.to_owned(),
            limit: self.subject.limit.clone(),
            key: self.shown_key(),
            before,
            after,
            ..self.row.clone()
        })
    }
}

/// Describes the caller, like `alice, admin token, 10.0.0.5`.
fn caller(user: Option<&str>, remote: Remote, rights: Rights) -> String {
    let name = user.map(|name| format!("{name}, ")).unwrap_or_default();
    let address = remote.address.map_or("unix".to_owned(), |address| address.ip().to_canonical().to_string());

    match rights.kind() {
        "none" => format!("{name}no token, {address}"),
        "certificate" => format!("{name}certificate, {address}"),
        kind => format!("{name}{kind} token, {address}"),
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        let limit = self.subject.limit.as_deref();
        if limit.is_none() && self.route.as_deref() == Some(REFUND) {
            return;
        }

        let row = self.finished_row();
        let journal = &self.api.journal;
        if let Some(row) = &row {
            // a ban must be listed before the change that lifts it
            self.api.record_automatic_bans();
            journal.changes.add(row.clone(), self.api.driver.now());
        }
        if row.as_ref().is_some_and(|row| row.action.starts_with("limit")) {
            journal.clients.forget_outcomes();
        }

        let route = self.route.as_deref().unwrap_or_default();
        if !journal.changes.may_log(&format!("{route}{}", if self.row.routine { " by applications" } else { "" })) {
            return;
        }
        let key = self.shown_key();
        tracing::info!(
            method = self.method.as_str(),
            route = self.route.as_deref(),
            limit,
            key = key.as_deref(),
            status = self.status.map(|status| status.as_u16()),
            address = %self.remote,
            token = self.rights.kind(),
            by = self.user.as_deref(),
            before = row.as_ref().and_then(|row| row.before.as_deref()),
            after = row.as_ref().and_then(|row| row.after.as_deref()),
            "a change was requested"
        );
    }
}
