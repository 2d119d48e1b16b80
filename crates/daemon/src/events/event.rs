//! What has happened, and the event that tells of it.

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use serde_json::json;
use spillgate_config::{KEY_BANNED, USAGE_THRESHOLD};
use spillgate_core::internals::records::Record;
use spillgate_core::limit::format_instant;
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
    Bans,
    /// A limit, and a percentage of its keys' capacity.
    Threshold(String, u8),
}

/// A threshold that a key has reached, or a ban.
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
    /// A row, and the percentage that it has reached.
    Threshold(Row, u8),
    Ban(Record),
}

impl Occurrence {
    pub fn topic(&self) -> Topic {
        match self.cause {
            Cause::Threshold(_, percent) => Topic::Threshold(self.limit.clone(), percent),
            Cause::Ban(_) => Topic::Bans,
        }
    }

    pub const fn event_type(&self) -> &'static str {
        match self.cause {
            Cause::Threshold(..) => USAGE_THRESHOLD,
            Cause::Ban(_) => KEY_BANNED,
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
    /// The body of its requests.
    pub body: Box<str>,
}

impl Event {
    /// An event with a body as Standard Webhooks recommends it.
    pub fn new(id: Id, r#type: &str, data: &serde_json::Value, at: u64, found_until: u64) -> Self {
        let body = json!({"type": r#type, "timestamp": format_instant(at), "data": data}).to_string().into();
        Self { id, r#type: r#type.into(), at, found_until, body }
    }
}
