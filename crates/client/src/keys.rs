//! Settings for single keys, and bans.

use std::time::Duration;

use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::masking::{debug_with_masked_key, without_key};
use crate::message::fitting;
use crate::transport::Lane;
use crate::{Check, Client, Error};

/// How much longer than a check these requests may take. They can be large, and the daemon writes them to its disk. One that
/// begins a new period also waits for up to two seconds.
const EXTRA_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of one key. `None` selects what the plan or the limit has.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySettings {
    /// The key.
    pub key: String,
    /// The name of one of the limit's plans.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// A rate of the key's own, like `100/s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<String>,
    /// The tokens that its full bucket holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub burst: Option<u64>,
    /// The tokens that it may hold at once, under a limit on concurrency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u64>,
    /// The time zone of its calendar, like `Europe/Berlin`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// Any start of one of its periods, in local time, like `2026-01-31T00:00`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub starts: Option<String>,
    /// When the settings end, in RFC 3339. In [`Client::update_key`] with a plan or a rate, when the former one returns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// The change that waits for its time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled: Option<ScheduledChange>,
    /// Only for [`Client::update_key`]: when the plan or the rate takes effect. That is a time in RFC 3339, or
    /// `period-end`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

debug_with_masked_key!(KeySettings { key; plan, rate, burst, concurrency, timezone, starts, expires_at, scheduled, from });

/// The plan, or the rate, that a key gets at a later time. Without either, the key then has the limit's own rate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledChange {
    /// When the change takes effect, in RFC 3339.
    pub from: String,
    /// The plan from then on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// The key's own rate from then on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<String>,
    /// Its burst from then on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub burst: Option<u64>,
    /// Its concurrency from then on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u64>,
}

impl KeySettings {
    /// Creates empty settings. The key is treated as in [`Check::new`](crate::Check::new).
    #[must_use]
    pub fn new(key: &str) -> Self {
        Self { key: fitting(key), ..Self::default() }
    }
}

/// A page of the keys that have settings.
#[derive(Clone, Deserialize)]
pub struct KeyPage {
    /// The keys with their settings.
    pub keys: Vec<KeySettings>,
    /// The value of `after` for the next page; `None` on the last page.
    pub next: Option<String>,
}

debug_with_masked_key!(KeyPage { next; keys });

/// A key that is denied whatever tokens it has.
#[derive(Clone, Deserialize)]
pub struct Ban {
    /// The limit's name.
    pub limit: String,
    /// The key.
    pub key: String,
    /// When the ban ends, in RFC 3339.
    pub until: String,
    /// The time until then.
    pub ends_in_ms: u64,
}

debug_with_masked_key!(Ban { key; limit, until, ends_in_ms });

/// A page of bans.
#[derive(Clone, Deserialize)]
pub struct BanPage {
    /// The bans.
    pub bans: Vec<Ban>,
    /// The value of `after` for the next page; `None` on the last page.
    pub next: Option<String>,
}

debug_with_masked_key!(BanPage { next; bans });

impl Client {
    /// Replaces all settings of a key, on all nodes.
    pub async fn set_key(&self, limit: &str, settings: &KeySettings) -> Result<KeySettings, Error> {
        self.manage(Method::PUT, &key_path(limit, &self.prefix.before(&settings.key)), Some(json!(settings))).await
    }

    /// Changes the settings that are not `None`, and removes those that `unset` names, like `expires_at`. The key's other
    /// settings stay.
    pub async fn update_key(&self, limit: &str, settings: &KeySettings, unset: &[&str]) -> Result<KeySettings, Error> {
        let path = key_path(limit, &self.prefix.before(&settings.key));
        self.manage(Method::PATCH, &path, Some(patch(settings, unset))).await
    }

    /// Like [`Client::set_key`] for up to 10,000 keys and 1 MiB of JSON. Sets all of them or none.
    pub async fn set_keys(&self, limit: &str, keys: &[KeySettings]) -> Result<(), Error> {
        let path = format!("/v1/limits/{}/keys", escape(limit));
        self.manage(Method::POST, &path, Some(json!({ "keys": keys }))).await.map(|_: IgnoredAny| ())
    }

    /// Returns the settings of a key, or `None` if it has none. An unknown limit is an error.
    pub async fn key(&self, limit: &str, key: &str) -> Result<Option<KeySettings>, Error> {
        match self.manage(Method::GET, &key_path(limit, &self.prefix.before(key)), None).await {
            Err(Error::Refused { status: StatusCode::NOT_FOUND, detail }) if is_about_key(&detail) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Removes the settings of a key, on all nodes.
    pub async fn delete_key(&self, limit: &str, key: &str) -> Result<(), Error> {
        self.manage(Method::DELETE, &key_path(limit, &self.prefix.before(key)), None).await
    }

    /// Lists up to `n` keys that have settings; at most 10,000.
    pub async fn keys(&self, limit: &str, after: Option<&str>, n: usize) -> Result<KeyPage, Error> {
        let path = format!("/v1/limits/{}/keys?n={n}{}", escape(limit), parameter("after", after));
        self.manage(Method::GET, &path, None).await
    }

    /// Denies a key on all nodes for `duration`.
    pub async fn ban(&self, limit: &str, key: &str, duration: Duration) -> Result<Ban, Error> {
        let body = json!({ "for": format!("{}ms", duration.as_millis()) });
        let ban: Ban = self.manage(Method::PUT, &ban_path(limit, &self.prefix.before(key)), Some(body)).await?;
        self.locally(|local| local.ban(&Check::new(limit, key), ban.ends_in_ms));
        Ok(ban)
    }

    /// Lifts the ban of a key, on all nodes.
    pub async fn unban(&self, limit: &str, key: &str) -> Result<(), Error> {
        self.locally(|local| local.forget(&Check::new(limit, key)));
        self.manage(Method::DELETE, &ban_path(limit, &self.prefix.before(key)), None).await
    }

    /// Lists up to `n` bans, of one limit or of all.
    pub async fn bans(&self, limit: Option<&str>, after: Option<&str>, n: usize) -> Result<BanPage, Error> {
        let path = format!("/v1/bans?n={n}{}{}", parameter("limit", limit), parameter("after", after));
        self.manage(Method::GET, &path, None).await
    }

    pub(crate) async fn manage<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<T, Error> {
        match self.send(method, path, body.as_ref(), self.extended_timing(Lane::Alone, EXTRA_TIMEOUT)).await {
            Ok((content, _)) => Ok(content),
            Err(Error::Refused { status, detail }) => Err(Error::Refused { status, detail: without_key(detail, path) }),
            Err(Error::Unavailable(cause)) => Err(Error::Unavailable(without_key(cause, path))),
            Err(other) => Err(other),
        }
    }
}

/// The body of a request that makes a `change`, and removes the settings that `unset` names.
pub(crate) fn patch(change: &impl Serialize, unset: &[&str]) -> Value {
    let mut patch = json!(change);
    for name in unset {
        patch[name] = Value::Null;
    }
    patch
}

/// Whether a problem of status 404 says that the key has no settings.
fn is_about_key(problem: &str) -> bool {
    serde_json::from_str(problem).is_ok_and(|problem: Value| problem["type"] == "urn:spillgate:problem:no-settings")
}

pub(crate) fn escape(text: &str) -> PercentEncode<'_> {
    utf8_percent_encode(text, NON_ALPHANUMERIC)
}

pub(crate) fn parameter(name: &str, value: Option<&str>) -> String {
    value.map(|value| format!("&{name}={}", escape(value))).unwrap_or_default()
}

fn key_path(limit: &str, key: &str) -> String {
    format!("/v1/limits/{}/keys/{}", escape(limit), escape(key))
}

fn ban_path(limit: &str, key: &str) -> String {
    format!("/v1/bans/{}/{}", escape(limit), escape(key))
}
