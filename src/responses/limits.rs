//! The responses about limits.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::warnings::Warning;
use crate::schemas;

/// The limits in force.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Limits {
    pub limits: Vec<Limit>,
}

/// A limit with all its settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Limit {
    pub name: String,
    #[schema(schema_with = schemas::any_algorithm)]
    pub algorithm: String,
    pub rate: String,
    /// `null` unless the limit is a bucket that refills.
    pub burst: Option<u64>,
    pub capacity: u64,
    pub window_ms: u64,
    pub concurrency: Option<u64>,
    #[schema(schema_with = schemas::accuracy)]
    pub accuracy: String,
    /// A fraction of the capacity. `null` unless the accuracy is `bounded`.
    pub max_overshoot: Option<f64>,
    pub confirm_wait_ms: f64,
    pub on_partition: String,
    pub enforce: bool,
    /// Only present if the limit itself says that its keys are secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<bool>,
    pub max_delay_ms: Option<u64>,
    pub lease_ttl_ms: u64,
    pub reserve: BTreeMap<String, f64>,
    /// `null` unless the limit is a calendar window.
    pub timezone: Option<String>,
    pub starts: Option<String>,
    /// How many ended periods of each key are kept. Only present if the limit itself says so. The default is 1 for a
    /// calendar window, and else 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<u8>,
    pub ban: Option<BanRule>,
    pub overrides: Vec<Override>,
    pub plans: Vec<Plan>,
    /// `api` if the limit was set through the API, else `file`.
    #[schema(schema_with = schemas::limit_source)]
    pub source: String,
    /// `null` unless the limit was set through the API.
    #[schema(format = DateTime)]
    pub changed_at: Option<String>,
    pub changed_by: Option<String>,
}

/// After how many refusals a key is banned, and for how long.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BanRule {
    pub after: u64,
    pub r#for: String,
}

/// The rate of a key, or of the keys with a prefix.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Override {
    pub key: String,
    #[serde(flatten)]
    pub rate: Rate,
}

/// A named rate that a request or the settings of a key can choose.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Plan {
    pub name: String,
    #[serde(flatten)]
    pub rate: Rate,
}

/// What an override or a plan grants.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Rate {
    pub rate: String,
    pub burst: Option<u64>,
    pub capacity: u64,
    pub window_ms: u64,
    pub concurrency: Option<u64>,
}

/// A limit that has just been set.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SetLimit {
    // `None` if another caller has deleted the limit meanwhile
    #[serde(flatten)]
    #[schema(value_type = Limit)]
    pub limit: Option<Limit>,
    /// Whether the limit is saved on this node's disk.
    pub persistent: bool,
    /// What the change has done that may not be meant. It is absent if there is nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// A limit that has just been deleted.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DeletedLimit {
    pub deleted: String,
    /// The limit of the configuration file, which is in force again.
    pub limit: Option<Limit>,
    /// What the change has done that may not be meant. It is absent if there is nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

impl Limit {
    /// Returns the plan of that name, whatever its case.
    pub fn plan(&self, name: &str) -> Option<&Plan> {
        self.plans.iter().find(|plan| plan.name.eq_ignore_ascii_case(name))
    }
}

impl Limits {
    /// Returns the limit of that name.
    pub fn find(&self, name: &str) -> Option<&Limit> {
        self.limits.iter().find(|limit| limit.name == name)
    }
}
