//! The responses about keys: their state, their settings and their bans.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::warnings::Warning;
use crate::schemas;

/// The state of a key on this node. `null` means unknown, or unbounded.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Key {
    pub limit: String,
    pub key: String,
    pub algorithm: String,
    pub accuracy: String,
    pub rate: String,
    pub capacity: u64,
    pub level: f64,
    pub unacked: f64,
    pub allowance: Option<f64>,
    pub weight: Option<f64>,
    pub demand: f64,
    pub bound: Option<f64>,
    pub window: Option<u64>,
    /// Why this node last denied a request.
    #[schema(schema_with = schemas::reason)]
    pub last_denied: Option<String>,
    /// How long ago this node last denied a request, to the second.
    pub last_denied_age_ms: Option<u64>,
    pub replicas: Vec<Replica>,
    pub plan: Option<String>,
    pub used: u64,
    pub resets_at: Option<String>,
    pub banned_until: Option<String>,
    /// How many requests with `wait_ms` wait for the key at this node.
    pub waiting: usize,
}

/// What one run of a node has granted a key.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Replica {
    pub node: String,
    pub incarnation: u64,
    pub granted: u64,
    pub refunded: u64,
    /// Tokens granted since the key came into the node's table.
    pub recent: u32,
    pub demand: f64,
    pub age_ms: f64,
}

/// The busiest keys, busiest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Top {
    pub by: String,
    pub keys: Vec<TopKey>,
}

/// A key in the list of the busiest.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TopKey {
    pub limit: String,
    pub key: String,
    /// Whether `key` is only the end of a secret key. It is absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secret: bool,
    pub granted: u64,
    pub denied: u64,
    /// Tokens asked for each second. It is absent unless the list is sorted by it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub demand: Option<f64>,
    /// How many requests with `wait_ms` wait for the key at this node. It is absent if none does.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waiting: usize,
}

const fn is_zero(number: &usize) -> bool {
    *number == 0
}

/// The settings of a key. What is not set is absent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct KeySettings {
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schema(required)]
    pub key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub burst: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub starts: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// After a change, whether it is saved on this node's disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistent: Option<bool>,
    /// What the change has done that may not be meant. It is absent if there is nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// A page of the keys that have settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct KeysPage {
    pub keys: Vec<KeySettings>,
    /// `after` for the next page. `null` on the last one.
    pub next: Option<String>,
}

/// The result of setting many keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct KeysSet {
    pub set: usize,
    /// How many of the keys had no settings before.
    pub new: usize,
    /// For how many more keys the node has room.
    pub room: usize,
    /// Whether the settings are saved on this node's disk. It is absent after a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistent: Option<bool>,
    /// With `remove_empty`: how many keys lose their settings, because their items have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed: Option<usize>,
    /// What the change has done that may not be meant. It is absent if there is nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// A key that all nodes refuse.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Ban {
    pub limit: String,
    /// Whether requests define the limit.
    pub inline: bool,
    pub key: String,
    pub until: String,
    pub ends_in_ms: u64,
    /// After a change, whether it is saved on this node's disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistent: Option<bool>,
}

/// A page of the bans in force.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BansPage {
    pub bans: Vec<Ban>,
    /// `after` for the next page. `null` on the last one.
    pub next: Option<String>,
}
