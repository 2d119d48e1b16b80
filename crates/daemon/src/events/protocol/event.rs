//! What has happened, and the event that tells of it.

use std::collections::BTreeSet;

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use serde_json::json;
use spillgate_config::{KEY_BANNED, KEY_UNBANNED, USAGE_THRESHOLD, WebhookSection};
use spillgate_core::internals::records::Record;
use spillgate_core::limit::{Limits, format_instant};
use spillgate_core::metering::Row;

/// Names an event, a webhook, or the delivery of an event to a webhook. It is the same at all nodes and in all versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Id(#[serde(with = "hex")] [u8; 16]);

impl Id {
    /// The id of what this text and these numbers describe.
    pub fn of(text: &str, numbers: &[u64]) -> Self {
        let mut hash = Context::new(&SHA256);
        numbers.iter().for_each(|number| hash.update(&number.to_be_bytes()));
        hash.update(text.as_bytes());
        Self(*hash.finish().as_ref().first_chunk().expect("the hash has 32 bytes"))
    }

    /// The id of this event's delivery to a `webhook`.
    pub fn at(self, webhook: Self) -> Self {
        Self(std::array::from_fn(|index| self.0[index] ^ webhook.0[index]))
    }

    /// The value of the header `webhook-id`.
    pub fn text(self) -> String {
        format!("evt_{}", hex::encode(self.0))
    }
}

/// What a node watches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// The bans that are set or lifted.
    Bans,
    /// A limit, and a percentage of its keys' included tokens.
    Threshold(String, u16),
}

impl Topic {
    /// What a node with these `limits` and `webhooks` watches.
    pub fn all(limits: &Limits, webhooks: &[WebhookSection]) -> BTreeSet<Self> {
        let mut topics = BTreeSet::from_iter(wants_bans(webhooks).then_some(Self::Bans));
        for (name, limit) in limits.iter() {
            let percents = limit.notify_at().unwrap_or_default();
            topics.extend(percents.iter().map(|percent| Self::Threshold(name.to_owned(), *percent)));
        }
        topics
    }

    pub const fn is_threshold(&self) -> bool {
        matches!(self, Self::Threshold(..))
    }
}

/// Whether a webhook gets events about bans. Otherwise there are none, because the log has all bans anyway.
pub fn wants_bans(webhooks: &[WebhookSection]) -> bool {
    webhooks.iter().flat_map(|webhook| &webhook.types).any(|own| [KEY_BANNED, KEY_UNBANNED].contains(own))
}

/// A key that can be banned: its handle, and whether requests define its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BannedKey(pub u64, pub bool);

/// A ban that the node has seen. The record that lifts it says nothing about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownBan {
    pub key: BannedKey,
    /// In milliseconds since the Unix epoch.
    pub ends: u64,
    /// The same for the longest of the bans that it has replaced, or for itself. A receiver may still have such a ban.
    pub last_end: u64,
    /// Whether the network that the key names is banned with it.
    pub is_network: bool,
}

/// A threshold that a key has reached, or a change of its ban.
pub struct Occurrence {
    pub id: Id,
    pub limit: String,
    /// The whole key, even if it is secret.
    pub key: String,
    pub handle: u64,
    /// Until when a node could find it again, in milliseconds since the Unix epoch.
    pub found_until: u64,
    pub cause: Cause,
}

pub enum Cause {
    /// A row without its open estimates, and the percentage that it has reached.
    Threshold(Row, u16),
    /// The same row, if it is nearly used up and a request was denied. That counts as 100 %.
    Denial(Row),
    Ban(Record, KnownBan),
    Unban(KnownBan),
}

impl Occurrence {
    /// `None` unless a threshold was reached.
    pub const fn percent(&self) -> Option<u16> {
        match self.cause {
            Cause::Threshold(_, percent) => Some(percent),
            Cause::Denial(_) => Some(100),
            Cause::Ban(..) | Cause::Unban(_) => None,
        }
    }

    /// The usage with which a threshold was reached.
    pub const fn used_mut(&mut self) -> Option<&mut u64> {
        match &mut self.cause {
            Cause::Threshold(row, _) | Cause::Denial(row) => Some(&mut row.used),
            Cause::Ban(..) | Cause::Unban(_) => None,
        }
    }

    pub fn topic(&self) -> Topic {
        self.percent().map_or(Topic::Bans, |percent| Topic::Threshold(self.limit.clone(), percent))
    }

    pub const fn event_type(&self) -> &'static str {
        match self.cause {
            Cause::Threshold(..) | Cause::Denial(_) => USAGE_THRESHOLD,
            Cause::Ban(..) => KEY_BANNED,
            Cause::Unban(_) => KEY_UNBANNED,
        }
    }
}

/// The disk has the fields under these names. Times are milliseconds since the Unix epoch.
#[derive(Debug, Serialize, Deserialize)]
pub struct Event {
    /// The same at every node that finds the event.
    pub id: Id,
    /// Such as `key.banned`.
    pub r#type: Box<str>,
    /// When this node has found it.
    pub at: u64,
    /// See `Occurrence::found_until`.
    pub found_until: u64,
    /// The key whose ban it sets or lifts. The next such event of that key makes this one untrue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub banned_key: Option<BannedKey>,
    /// When the ban that it sets ends, and all bans that it replaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ends: Option<u64>,
    /// Whether only a denial has reached its threshold, so that no node finds it in the counts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_denial: bool,
    /// The body of its requests.
    pub body: Box<str>,
}

impl Event {
    /// An event with a body as Standard Webhooks recommends it.
    pub fn new(id: Id, r#type: &str, data: &serde_json::Value, at: u64, found_until: u64) -> Self {
        let body = json!({"type": r#type, "timestamp": format_instant(at), "data": data}).to_string().into();
        Self { id, r#type: r#type.into(), at, found_until, banned_key: None, ends: None, is_denial: false, body }
    }

    pub(super) fn is_threshold(&self) -> bool {
        *self.r#type == *USAGE_THRESHOLD
    }
}
