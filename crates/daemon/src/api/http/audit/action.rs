//! Names the change that a route makes, and describes the value that it changes.

use axum::http::Method;
use spillgate_core::internals::records::{Kind, Subject};
use spillgate_core::limit::format_instant;
use spillgate_responses::KeySettings;

use crate::api::Api;
use crate::api::http::customer_view;

/// A route that is logged although an application may use it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ApplicationRoute {
    Reset,
    Ban,
    Refund,
}

impl ApplicationRoute {
    pub fn of(path: &str) -> Option<Self> {
        match path {
            "/v1/reset" => Some(Self::Reset),
            "/v1/ban" => Some(Self::Ban),
            "/v1/refund" => Some(Self::Refund),
            _ => None,
        }
    }

    /// Whether each caller counts as an application, whatever rights it has.
    pub fn is_routine(self) -> bool {
        self != Self::Reset
    }
}

/// A kind of change.
#[derive(Clone, Copy)]
pub struct Action {
    /// Named like its command.
    pub name: &'static str,
    target: Target,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Limit,
    Switch,
    Settings,
    Customer,
    Ban,
    Usage,
    Readiness,
    /// The handler describes the change.
    Other,
}

impl Action {
    /// `None` for a reload, which adds its own rows.
    pub fn of(method: &Method, route: &str) -> Option<Self> {
        let (name, target) = match (route, method == Method::DELETE) {
            ("/v1/limits/{name}", false) => ("limit set", Target::Limit),
            ("/v1/limits/{name}", true) => ("limit delete", Target::Limit),
            ("/v1/limits/{name}/off", false) => ("limit off", Target::Switch),
            ("/v1/limits/{name}/off", true) => ("limit on", Target::Switch),
            ("/v1/limits/{name}/keys", _) => ("key import", Target::Other),
            ("/v1/limits/{name}/keys/{*key}", false) => ("key set", Target::Settings),
            ("/v1/limits/{name}/keys/{*key}", true) => ("key delete", Target::Settings),
            ("/v1/customers", _) => ("customer import", Target::Other),
            ("/v1/customers/{*key}", _) => ("customer set", Target::Customer),
            ("/v1/bans/{limit}/{*key}" | "/v1/bans/{limit}" | "/v1/ban", false) => ("ban set", Target::Ban),
            ("/v1/bans/{limit}/{*key}" | "/v1/bans/{limit}", true) => ("ban delete", Target::Ban),
            ("/v1/usage/{name}", _) => ("usage import", Target::Other),
            ("/v1/usage/{name}/{*key}", _) => ("usage raise", Target::Usage),
            ("/v1/usage/{name}/{key}/extra", _) => ("usage extra", Target::Usage),
            ("/v1/reset", _) => ("reset", Target::Other),
            ("/v1/refund", _) => ("refund", Target::Other),
            ("/v1/drain", _) => ("drain", Target::Readiness),
            _ => return None,
        };
        Some(Self { name, target })
    }

    /// A limit has no [`Self::value`], because its description depends on what has changed.
    pub fn is_about_limit(self) -> bool {
        self.target == Target::Limit
    }

    /// Whether the action sets or deletes a limit, or switches it off or on.
    pub fn affects_all_keys(self) -> bool {
        matches!(self.target, Target::Limit | Target::Switch)
    }

    pub fn is_about_customer(self) -> bool {
        self.target == Target::Customer
    }

    pub fn is_about_ban(self) -> bool {
        self.target == Target::Ban
    }

    /// The present value of what the action changes, in words and without the key. `None` if there is none.
    pub fn value(self, api: &Api, limit: Option<&str>, key: Option<&str>) -> Option<String> {
        match self.target {
            Target::Switch => Some(switch(api, limit?)),
            Target::Settings => settings(api, limit?, key?),
            Target::Customer => customer_view::settings(api, key?).map(|settings| settings.describe()),
            Target::Ban => ban(api, limit?, key?),
            Target::Usage => {
                let row = api.driver.node().metering().running(limit?, key?, None, api.driver.now()).ok()?;
                Some(format!("{} used, {} extra", row.used, row.extra))
            }
            Target::Readiness => Some(api.control.readiness().as_str().to_owned()),
            Target::Limit | Target::Other => None,
        }
    }

    /// If the action changes the settings of a metered key, what the key has used in the running period.
    pub fn used(self, api: &Api, limit: Option<&str>, key: Option<&str>) -> Option<u64> {
        if self.target != Target::Settings {
            return None;
        }
        Some(api.driver.node().metering().running(limit?, key?, None, api.driver.now()).ok()?.used)
    }
}

fn switch(api: &Api, limit: &str) -> String {
    let all = api.driver.node().records().switched_off(api.driver.now());
    match all.iter().find(|off| off.limit == limit).map(|off| off.until) {
        None => "on".to_owned(),
        Some(None) => "off".to_owned(),
        Some(Some(until)) => format!("off until {}", format_instant(until)),
    }
}

fn settings(api: &Api, limit: &str, key: &str) -> Option<String> {
    KeySettings::find(api.driver.node().records(), limit, key, api.driver.now()).map(|settings| settings.describe())
}

fn ban(api: &Api, limit: &str, key: &str) -> Option<String> {
    let subjects = [Kind::NetworkBan, Kind::Ban, Kind::InlineBan].map(|kind| Subject { kind, limit, key });
    let ban = subjects.into_iter().find_map(|subject| api.driver.node().records().get(subject, api.driver.now()))?;
    Some(format!("banned until {}", format_instant(ban.ends?)))
}
