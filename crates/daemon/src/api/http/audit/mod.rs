//! Logs the requests for changes, and adds those that succeed to the journal.
//!
//! [`Audit::begin`] describes a request before its handler runs. The handler may add a [`Note`] to its response.
//! [`Audit::end`] then writes the row of the journal and the line of the log.

mod action;
mod note;

use std::sync::Arc;

use axum::RequestPartsExt as _;
use axum::extract::{MatchedPath, RawPathParams};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use spillgate_config::limit_difference;
use spillgate_core::limit::{Limits, Origin};
use spillgate_gateways::without_known_forms;
use spillgate_responses::ChangeRow;

use self::action::Action;
pub use self::action::ApplicationRoute;
pub use self::note::Note;
use self::note::Subject;
use super::parameters::{self, strip_top_up};
use crate::api::server::listen::Remote;
use crate::api::server::rights::{Credential, Need, Rights};
use crate::api::{Api, network_bans};

/// The router does not know this route, see [`strip_top_up`].
const TOP_UP: &str = "/v1/usage/{name}/{key}/extra";

/// The audit of one request. It is empty once the change is recorded.
pub struct Audit<'a>(Option<Change<'a>>);

impl<'a> Audit<'a> {
    /// Call this before the handler, which changes the values that the journal shows.
    pub async fn begin(api: &'a Api, parts: &mut Parts, remote: Remote, rights: Rights) -> Self {
        Self(Some(Change::of(api, parts, remote, rights).await))
    }

    /// Records the change, with the status and the note of its `response`.
    pub fn end(mut self, response: &mut Response) {
        if let Some(mut change) = self.0.take() {
            change.status = Some(response.status());
            change.add(response.extensions_mut().remove().unwrap_or_default());
            change.record();
        }
    }
}

/// If the caller leaves, the server drops the request before its end. The change may have been made.
impl Drop for Audit<'_> {
    fn drop(&mut self) {
        if let Some(change) = self.0.take() {
            change.record();
        }
    }
}

/// A request for a change.
struct Change<'a> {
    api: &'a Api,
    method: Method,
    /// With placeholders, because the path itself may have a secret key in it.
    route: Option<String>,
    application_route: Option<ApplicationRoute>,
    subject: Subject,
    remote: Remote,
    rights: Rights,
    /// `None` if the caller has left before the response.
    status: Option<StatusCode>,
    /// `None` if the journal gets no row from here.
    action: Option<Action>,
    row: ChangeRow,
    /// The name that the caller has given.
    user: Option<String>,
    limits_before: Arc<Limits>,
}

impl<'a> Change<'a> {
    async fn of(api: &'a Api, parts: &mut Parts, remote: Remote, rights: Rights) -> Self {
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
        let application_route = ApplicationRoute::of(parts.uri.path());
        let user = parameters::user(&parts.uri);
        let row = ChangeRow {
            before: action.and_then(|action| action.value(api, subject.limit.as_deref(), subject.key.as_deref())),
            used: action.and_then(|action| action.used(api, subject.limit.as_deref(), subject.key.as_deref())),
            by: caller(user.as_deref(), remote, rights),
            routine: !rights.allow(Need::Admin) || application_route.is_some_and(ApplicationRoute::is_routine),
            ..ChangeRow::default()
        };
        Self {
            api,
            method: parts.method.clone(),
            route,
            application_route,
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

    /// Takes in what the handler has noted.
    fn add(&mut self, note: Note) {
        if let Some(subject) = note.subject {
            self.subject = subject;
        }

        self.row.keys = note.imported;
        self.row.routine |= note.is_routine;
        if let Some([before, after]) = note.usage {
            self.row.before = Some(format!("{before} used"));
            self.row.after = Some(format!("{after} used"));
        }
    }

    /// The key, or only its end if it is secret.
    fn shown_key(&self) -> Option<String> {
        let Subject { origin, limit, key } = &self.subject;
        let limit = limit.as_deref().unwrap_or_default();
        let key = key.as_deref()?;
        if self.action.is_some_and(Action::is_about_customer) {
            let limits = self.api.driver.limits();
            return Some(self.api.shown_under_all(limits.with_plans().map(|limit| limit.rule().limit()), key));
        }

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
        Some(if is_network { key.to_owned() } else { self.api.secret_keys.shown_key(limit, origin, key).into_owned() })
    }

    /// What the action changes, before and after it.
    fn values(&self, action: Action) -> [Option<String>; 2] {
        let Subject { limit, key, .. } = &self.subject;
        if let Some(name) = limit
            && action.is_about_limit()
        {
            let limits = self.api.driver.limits();
            let both = [self.limits_before.find(name), limits.find(name)];
            return limit_difference(both, self.api.secret_keys.is_marked_secret(name), self.api.driver.on_partition());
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

    /// Writes the row of the journal, if something has changed, and the line of the log.
    fn record(self) {
        // the handler of a refund notes a subject only under a metered limit
        if self.application_route == Some(ApplicationRoute::Refund) && self.subject.limit.is_none() {
            return;
        }

        let row = self.finished_row();
        if let Some(row) = &row {
            self.add_to_journal(row.clone());
        }
        self.log(row.as_ref());
    }

    fn add_to_journal(&self, row: ChangeRow) {
        // a ban must be listed before the change that lifts it
        self.api.keeper.record_automatic_bans();
        self.api.journal.changes.add(row, self.api.driver.now());

        if self.action.is_some_and(Action::affects_all_keys) {
            self.api.journal.clients.forget_outcomes();
        }
    }

    fn log(&self, row: Option<&ChangeRow>) {
        let route = self.route.as_deref().unwrap_or_default();
        let callers = if self.row.routine { " by applications" } else { "" };
        if !self.api.journal.changes.may_log(&format!("{route}{callers}")) {
            return;
        }

        // a caller may have sent a key in place of the name
        let limit = self.subject.limit.as_deref().map(without_known_forms);
        let key = self.shown_key();
        tracing::info!(
            method = self.method.as_str(),
            route = self.route.as_deref(),
            limit = limit.as_deref(),
            key = key.as_deref(),
            status = self.status.map(|status| status.as_u16()),
            address = %self.remote,
            token = self.rights.credential().as_str(),
            by = self.user.as_deref(),
            before = row.and_then(|row| row.before.as_deref()),
            after = row.and_then(|row| row.after.as_deref()),
            "a change was requested"
        );
    }
}

/// Describes the caller, like `alice, admin token, 10.0.0.5`.
fn caller(user: Option<&str>, remote: Remote, rights: Rights) -> String {
    let name = user.map(|name| format!("{name}, ")).unwrap_or_default();
    let address = remote.address.map_or("unix".to_owned(), |address| address.ip().to_canonical().to_string());

    match rights.credential() {
        Credential::None => format!("{name}no token, {address}"),
        Credential::Certificate => format!("{name}certificate, {address}"),
        token => format!("{name}{} token, {address}", token.as_str()),
    }
}
