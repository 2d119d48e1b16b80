//! What a change has done that its author may not have meant.

use std::fmt;

use serde::{Deserialize, Serialize};
use spillgate_gateways::is_mistyped_network;
use spillgate_text::{keys_have, printable};
use utoipa::ToSchema;

const OTHER_KEY: &str = "other-key";
const NO_PATTERN: &str = "a * in a key is no pattern, so this reaches only the key with exactly this text; for addresses, \
    ban a network like 203.0.113.0/24; for keys with one prefix, give the limit an override like \"trial:*\"";
const MASKED: &str = "this is only the end of a secret key, so it reaches nobody; give the whole key, or ban it with \
    --handle and the handle that `spillgate denials` shows";
const NO_NETWORK: &str = "this is neither an address nor a network, so it reaches only the key with exactly this text; \
    write a network like 203.0.113.0/24 or 2001:db8::/48";

/// A warning in the response to a change. The change has been made all the same.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Warning {
    /// `burst-dropped`, `calendar-changed`, `expired`, `not-restored`,
    /// `orphaned-keys`, `other-key`, `unprotected` or `unreached`. A later version may have more.
    pub r#type: String,
    /// What has happened, in words.
    pub detail: String,
    /// If the request has a list: the index of the first item that causes this type of warning.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<usize>,
    /// If the request has a list: how many items cause it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items: Option<usize>,
}

impl Warning {
    fn new(kind: &str, detail: String) -> Self {
        Self { r#type: kind.to_owned(), detail, ..Self::default() }
    }

    /// A limit has `protect_usage`, but the node has no access tokens.
    pub fn unprotected(limit: &str) -> Self {
        let detail = format!(
            "protect_usage of limit {limit:?} has no effect on a node without access tokens: the application can reset \
             and refund; set admin_token_file in [http]"
        );
        Self::new("unprotected", detail)
    }

    /// A new rate or plan has replaced the key's own `burst`.
    pub fn burst_dropped(burst: u64) -> Self {
        Self::new(
            "burst-dropped",
            format!("the key no longer has its burst of {burst}; to keep a burst, give it together with the rate"),
        )
    }

    /// The change does not reach some nodes or requests.
    pub fn unreached(detail: String) -> Self {
        Self::new("unreached", detail)
    }

    /// The requests that the caller may mean are counted under another key.
    pub fn other_key(detail: String) -> Self {
        Self::new(OTHER_KEY, detail)
    }

    /// A change stays at the node that has made it.
    pub fn unshared() -> Self {
        Self::unreached(
            "this applies to this node only: without [cluster], repeat it at each node that shares the store"
                .to_owned(),
        )
    }

    /// Warns if `key` seems to stand for other keys than the one with exactly this text.
    pub fn of_spelling(key: &str) -> Option<Self> {
        let detail = if key.contains('…') || key.starts_with("...") {
            MASKED
        } else if key.contains('*') {
            NO_PATTERN
        } else if is_mistyped_network(key) {
            NO_NETWORK
        } else {
            return None;
        };
        Some(Self::other_key(detail.to_owned()))
    }

    /// Bans are set under a name that applications no longer send.
    pub fn unsent(limit: &str) -> Self {
        Self::unreached(format!(
            "applications seem to have stopped sending the limit {limit:?}, and bans stay with that name: see `spillgate limit list`"
        ))
    }

    /// Whether the detail has a key in it.
    pub fn names_key(&self) -> bool {
        self.r#type == OTHER_KEY
    }

    /// New settings of a key expire, and its `earlier` ones don't return then.
    pub fn not_restored(earlier: &str) -> Self {
        let detail = format!("at expires_at, all settings of the key end: its earlier {earlier} will not apply again");
        Self::new("not-restored", detail)
    }

    /// New settings of a key have ended already.
    pub fn expired(at: &str) -> Self {
        Self::new("expired", format!("expires_at {at} has passed, so the key has no settings now"))
    }

    /// New settings of a key lack the members of its calendar that are `dropped`.
    pub fn calendar_changed(dropped: &str) -> Self {
        let detail = format!(
            "the new settings lack the key's {dropped}, so its periods have moved; to keep them, give all settings, use PATCH, or leave their columns out of an import"
        );
        Self::new("calendar-changed", detail)
    }

    /// Adds this warning to `all`, which keeps the first of each type, and counts the items.
    pub fn add_to(self, all: &mut Vec<Self>) {
        match all.iter_mut().find(|known| known.r#type == self.r#type) {
            Some(known) => known.items = Some(known.items.unwrap_or(1) + self.items.unwrap_or(1)),
            None => all.push(self),
        }
    }
}

/// Keys whose limit or plan does not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Orphans {
    /// The limit's name.
    pub limit: String,
    /// The plan that the limit lacks. `null` if the limit itself is missing.
    pub plan: Option<String>,
    /// How many keys have settings under that limit, or with that plan.
    pub with_settings: usize,
    /// How many keys have metered usage under that limit. It is 0 for a plan.
    pub with_usage: usize,
}

impl fmt::Display for Orphans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = printable(&self.limit);
        if let Some(plan) = self.plan.as_deref().map(printable) {
            let have = keys_have(self.with_settings);
            return write!(
                f,
                "the limit {limit} has no plan {plan}, but {have} it: the limit's own rate applies instead"
            );
        }
        let counts = [(self.with_settings, "settings"), (self.with_usage, "metered usage")];
        let counts =
            counts.iter().filter(|(keys, _)| *keys > 0).map(|(keys, what)| format!("{} {what}", keys_have(*keys)));
        write!(f, "the limit {limit} does not exist, but {} under it", counts.collect::<Vec<_>>().join(" and "))
    }
}

impl From<Orphans> for Warning {
    fn from(orphans: Orphans) -> Self {
        Self::new("orphaned-keys", orphans.to_string())
    }
}
