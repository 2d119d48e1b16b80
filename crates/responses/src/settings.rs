//! The responses about the settings of keys.

use serde::{Deserialize, Serialize};
use spillgate_core::internals::key_changes::Scheduled;
use spillgate_core::internals::records::{self, Kind, Records, Subject};
use spillgate_core::limit::{self, format_instant};
use spillgate_core::rate::Rate;
use spillgate_core::time::Now;
use utoipa::ToSchema;

use super::warnings::Warning;

/// The settings of a key. What is not set is absent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct KeySettings {
    /// The key.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schema(required)]
    pub key: String,
    /// One of the limit's plans.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// A rate of the key's own, like `500/s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<String>,
    /// The tokens in the key's full bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub burst: Option<u64>,
    /// How many tokens the key's leases may hold at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u64>,
    /// The time zone of the key's calendar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// The start of any one of the key's periods, in local time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub starts: Option<String>,
    /// When all settings of the key end, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// The change that waits for its time. At the end of a trial, that is the return to the former plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub scheduled: Option<ScheduledChange>,
    /// After a change, whether it is saved on this node's disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistent: Option<bool>,
    /// Effects of the change that may not be intended. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

impl KeySettings {
    /// The names of the settings: in JSON, as columns, and in the order of an export.
    pub const NAMES: [&str; 7] = ["plan", "rate", "burst", "concurrency", "timezone", "starts", "expires_at"];
}

/// The plan, or the rate, that a key gets at a later time. Without either, the key then has the limit's own rate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScheduledChange {
    /// When the change takes effect, in RFC 3339.
    #[schema(required)]
    pub from: String,
    /// One of the limit's plans.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// A rate of the key's own, like `500/s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<String>,
    /// The tokens in the key's full bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub burst: Option<u64>,
    /// How many tokens the key's leases may hold at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u64>,
}

/// A page of the keys that have settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct KeysPage {
    /// The settings of each key.
    pub keys: Vec<KeySettings>,
    /// Send this as `after` to get the next page. `null` on the last page.
    pub next: Option<String>,
}

/// The result of setting many keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct KeysSet {
    /// How many keys get settings.
    pub set: usize,
    /// How many of the keys had no settings before.
    pub new: usize,
    /// For how many more keys the node has room.
    pub room: usize,
    /// Whether the settings are saved on this node's disk. It is absent after a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistent: Option<bool>,
    /// With `remove_empty`: how many keys lose settings, because their items have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed: Option<usize>,
    /// The keys that keep an expiry or a scheduled change which their items don't name. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub temporary: Vec<String>,
    /// Effects of the change that may not be intended. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// The rate and the concurrency that the `rate` in a record stands for.
fn rate_or_concurrency(rate: Option<String>) -> (Option<String>, Option<u64>) {
    match rate.as_deref().and_then(|rate| rate.parse::<Rate>().ok()?.concurrency()) {
        Some(tokens) => (None, Some(tokens)),
        None => (rate, None),
    }
}

impl KeySettings {
    /// The settings of `key` that a record's `value` has.
    pub fn new(key: &str, value: &records::Value) -> Self {
        let limit::KeySettings { plan, rate, burst, timezone, starts } =
            limit::KeySettings::decode(&value.content).unwrap_or_default();
        let expires_at = value.ends.map(format_instant);
        let (rate, concurrency) = rate_or_concurrency(rate);
        Self { key: key.to_owned(), plan, rate, burst, concurrency, timezone, starts, expires_at, ..Self::default() }
    }

    /// The settings and the scheduled change of `key`. `None` if it has neither.
    pub fn find(all: &Records, limit: &str, key: &str, now: Now) -> Option<Self> {
        let scheduled = Scheduled::of(all, limit, key, now).map(ScheduledChange::from);
        let settings = match all.get(Subject { kind: Kind::Settings, limit, key }, now) {
            Some(value) => Self::new(key, &value),
            None if scheduled.is_some() => Self { key: key.to_owned(), ..Self::default() },
            None => return None,
        };
        Some(Self { scheduled, ..settings })
    }

    /// Describes the settings without the key, like `plan gold, starts 2026-03-17T00:00`.
    pub fn describe(&self) -> String {
        let named = Self::NAMES.into_iter().zip(self.values());
        let set = named.filter_map(|(name, value)| Some(format!("{name} {}", value?)));
        Vec::from_iter(set.chain(self.scheduled.as_ref().map(ScheduledChange::describe))).join(", ")
    }

    /// The values of the settings, in the order of [`Self::NAMES`].
    pub fn values(&self) -> [Option<String>; 7] {
        let Self { plan, rate, burst, concurrency, timezone, starts, expires_at, .. } = self.clone();
        [plan, rate, digits(burst), digits(concurrency), timezone, starts, expires_at]
    }
}

fn digits(number: Option<u64>) -> Option<String> {
    number.map(|number| number.to_string())
}

impl From<Scheduled> for ScheduledChange {
    fn from(Scheduled { at, settings }: Scheduled) -> Self {
        let (rate, concurrency) = rate_or_concurrency(settings.rate);
        Self { from: format_instant(at), plan: settings.plan, rate, burst: settings.burst, concurrency }
    }
}

impl ScheduledChange {
    /// The names of the columns in an export.
    pub const COLUMNS: [&str; 5] =
        ["scheduled_from", "scheduled_plan", "scheduled_rate", "scheduled_burst", "scheduled_concurrency"];

    /// The values in the order of [`Self::COLUMNS`].
    pub fn values(&self) -> [Option<String>; 5] {
        let Self { from, plan, rate, burst, concurrency } = self.clone();
        [Some(from), plan, rate, digits(burst), digits(concurrency)]
    }

    /// Like `then plan free from 2026-04-17T00:00:00Z`.
    pub fn describe(&self) -> String {
        let named = KeySettings::NAMES.into_iter().zip(self.values().into_iter().skip(1));
        let set = Vec::from_iter(named.filter_map(|(name, value)| Some(format!("{name} {}", value?))));
        let change = if set.is_empty() { "no plan".to_owned() } else { set.join(" and ") };
        format!("then {change} from {}", self.from)
    }
}
