//! The responses about limits.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::warnings::Warning;
use crate::schemas;

/// The limits in force.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Limits {
    /// One item for each limit.
    pub limits: Vec<Limit>,
    /// The limits that are switched off, whatever their `enforce` says. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub off: Vec<OffLimit>,
}

/// A limit with all its settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Limit {
    /// The name that requests use.
    pub name: String,
    #[schema(schema_with = schemas::any_algorithm)]
    pub algorithm: String,
    /// Tokens per period, like `100/s`.
    pub rate: String,
    /// The tokens in a full bucket. `null` unless the limit is a bucket that refills.
    pub burst: Option<u64>,
    /// The most tokens that a key can have.
    pub capacity: u64,
    /// The time in which a key gets its whole capacity back. 0 for a concurrency limit.
    pub window_ms: u64,
    /// How many tokens leases may hold at once. `null` for a limit with a rate.
    pub concurrency: Option<u64>,
    #[schema(schema_with = schemas::accuracy)]
    pub accuracy: String,
    /// A fraction of the capacity. `null` unless the accuracy is `bounded`.
    pub max_overshoot: Option<f64>,
    /// How long a response may wait for tokens from other nodes.
    pub confirm_wait_ms: f64,
    /// Whether the limit sets no `confirm_wait`. A request whose key has the tokens may then wait for longer than
    /// `confirm_wait_ms`: for several round trips between the nodes, and for 900 ms at most.
    pub confirm_wait_adapts: bool,
    /// What a node does while peers are silent: `share`, `continue` or `deny`.
    pub on_partition: String,
    /// The same as `on_partition`, but absent if the limit itself sets that. A limit that is sent back with two equal
    /// values goes on following the cluster's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inherited_on_partition: Option<String>,
    /// `false` for a dry run, which allows every request.
    pub enforce: bool,
    /// Whether the limit's keys are secrets. It is absent unless the limit itself sets `secret`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<bool>,
    /// Whether resets and refunds need an administrator's access token. It is absent unless the limit sets `protect_usage`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protect_usage: Option<bool>,
    /// The percentages of a key's included tokens at which its usage causes an event. It is absent unless the limit sets them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<u32>>)]
    pub notify_at: Option<Vec<u16>>,
    /// The tokens of a period that the price covers. It is absent unless the limit sets `included`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub included: Option<u64>,
    /// The longest delay that a leaky bucket asks for. `null` if the limit sets none.
    pub max_delay_ms: Option<u64>,
    /// How long a lease lasts unless it is renewed.
    pub lease_ttl_ms: u64,
    /// For each priority, the fraction of the capacity that its requests must leave.
    pub reserve: BTreeMap<String, f64>,
    /// The time zone of the calendar. `null` unless the limit is a calendar window.
    pub timezone: Option<String>,
    /// The local time at which one period starts. `null` unless the limit is a calendar window.
    pub starts: Option<String>,
    /// How many ended periods of each key are kept. It is absent unless the limit sets `history`. The default is 1 for
    /// a calendar window, and else 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<u8>,
    /// When a key is banned for its denials. `null` means never.
    pub ban: Option<BanRule>,
    /// The keys and prefixes that have another rate.
    pub overrides: Vec<Override>,
    /// The limit's plans.
    pub plans: Vec<Plan>,
    /// `api` if the limit was set through the API, else `file`.
    #[schema(schema_with = schemas::limit_source)]
    pub source: String,
    /// `true` if `source` is `file`, but the limit comes from `--limit` or `SPILLGATE_LIMIT`. Otherwise it is absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_flag: bool,
    /// When the limit was set through the API. `null` for a limit of the configuration file.
    #[schema(format = DateTime)]
    pub changed_at: Option<String>,
    /// Who has set the limit through the API. `null` for a limit of the configuration file.
    pub changed_by: Option<String>,
}

/// After how many denials a key is banned, and for how long.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BanRule {
    /// The number of denials within one period of the rate.
    pub after: u64,
    /// How long a key's first ban lasts, like `15m`.
    pub r#for: String,
    /// If bans grow, how long the following ones last. The last time repeats.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub then: Option<Vec<String>>,
    /// If bans grow, after how long without a ban a key begins with the first time again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forget: Option<String>,
}

/// The rate of a key, or of the keys with a prefix.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Override {
    /// The key, or a prefix that ends in `*`.
    pub key: String,
    #[serde(flatten)]
    pub rate: Rate,
}

/// A named rate that a request or the settings of a key can choose.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Plan {
    /// The plan's name.
    pub name: String,
    /// The tokens of a period that the plan's price covers. It is absent unless the plan has `included`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub included: Option<u64>,
    #[serde(flatten)]
    pub rate: Rate,
}

/// What an override or a plan grants.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Rate {
    /// Tokens per period, like `100/s`.
    pub rate: String,
    /// The tokens in a full bucket. `null` unless the limit is a bucket that refills.
    pub burst: Option<u64>,
    /// The most tokens that a key can have.
    pub capacity: u64,
    /// The time in which a key gets its whole capacity back. 0 for a concurrency limit.
    pub window_ms: u64,
    /// How many tokens leases may hold at once. `null` for a limit with a rate.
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
    /// Effects of the change that may not be intended. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// A limit that has just been deleted.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DeletedLimit {
    /// The name of the deleted limit.
    pub deleted: String,
    /// The limit of the configuration file, which is in force again. `null` if the file has none of that name.
    pub limit: Option<Limit>,
    /// Effects of the change that may not be intended. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

impl Limit {
    /// Whether the limit keeps usage for billing.
    #[must_use]
    pub fn is_metered(&self) -> bool {
        self.history.map_or(self.algorithm == "calendar-window", |history| history > 0)
    }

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

/// A limit that is switched off.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OffLimit {
    /// The limit's name.
    pub limit: String,
    /// Whether the limit is one that requests define.
    pub inline: bool,
    /// When it was switched off, in RFC 3339.
    pub since: String,
    /// When it is on again by itself.
    pub until: Option<String>,
}

/// The result of switching a limit off or on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Switched {
    /// The limit's name.
    pub limit: String,
    /// Whether it is off now.
    pub off: bool,
    /// When it is on again by itself, in RFC 3339.
    pub until: Option<String>,
    /// Whether the change is saved on this node's disk.
    pub persistent: bool,
    /// What the change does not reach.
    pub warnings: Vec<Warning>,
}
