//! The responses about metered usage.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a key has used in one period, at all nodes together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct UsageRow {
    pub key: String,
    /// The plan that the key had at the end of the period, or has now.
    pub plan: Option<String>,
    pub starts_at: String,
    pub ends_at: String,
    pub used: u64,
    /// The tokens of the key's rate, without `extra`. `null` if the rate is unlimited.
    pub capacity: Option<u64>,
    /// The tokens of the period's top-up.
    pub extra: u64,
    /// Whether the period has ended, every member has reported beyond its end, and none of its leases is held.
    pub r#final: bool,
}

/// A page of the usage under a limit.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct UsagePage {
    pub usage: Vec<UsageRow>,
    /// `after` for the next page, at any node. `null` on the last one.
    pub next: Option<String>,
    /// How many keys are missing from this page because the node lacks their text. With `sort`, how many are missing from
    /// all pages.
    pub unnamed_keys: u64,
    /// The tokens that are missing from the limit's usage because the node's table was full.
    pub forgotten_tokens: u64,
}

/// The periods of one key, the newest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct UsagePeriods {
    pub usage: Vec<UsageRow>,
}

/// The result of importing the usage of many keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct UsageRaised {
    /// How many keys had less usage before.
    pub raised: usize,
    pub unchanged: usize,
}
