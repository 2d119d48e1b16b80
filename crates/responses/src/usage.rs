//! The responses about metered usage.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use spillgate_core::limit::format_instant;
use spillgate_core::metering::{self, Row};
use spillgate_core::time::Nanos;
use utoipa::ToSchema;

/// What a key has used in one period, at all nodes together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsageRow {
    /// The key.
    pub key: String,
    /// The plan that the key had at the end of the period, or has now.
    pub plan: Option<String>,
    /// The start of the period, in RFC 3339.
    pub starts_at: String,
    /// The end of the period, in RFC 3339.
    pub ends_at: String,
    /// The tokens that were granted or charged, without those that were refunded.
    pub used: u64,
    /// The tokens of the key's rate, without `extra`. `null` if the rate is unlimited.
    pub capacity: Option<u64>,
    /// The tokens of the period's top-up.
    pub extra: u64,
    /// Whether the usage can't change any more. That is so once the period has ended, every node has sent its counts
    /// for it, and none of its leases is held.
    pub r#final: bool,
    /// The tokens that are no overage: those that the plan includes, and the top-up. After a downgrade, it is at least what
    /// the earlier plan has covered. `null` if they are unlimited.
    pub included: Option<u64>,
    /// The used tokens beyond `included`.
    #[schema(nullable = false)]
    pub overage: Option<u64>,
    /// What the key has used under each stored plan, the oldest first. The parts add up to `used`. The list is empty if only
    /// the key's requests have named its plans.
    #[serde(default)]
    pub plans: Vec<PlanUsage>,
}

/// What a key has used in one period while it had one plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlanUsage {
    /// The plan in the key's settings. `null` while they had none.
    pub plan: Option<String>,
    /// When the key got the plan, in RFC 3339. The first part has the start of the period.
    pub from: String,
    /// The tokens.
    pub used: u64,
}

/// A page of the usage under a limit.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UsagePage {
    /// One row for each key and period.
    // The export reads the rows apart from the other fields.
    #[serde(default)]
    pub usage: Vec<UsageRow>,
    /// Send this as `after` to any node to get the next page. `null` on the last page.
    pub next: Option<String>,
    /// How many keys are missing from this page because the node knows only their hash. With `sort`, how many are
    /// missing from all pages.
    pub unnamed_keys: u64,
    /// The tokens that may be missing from the selected periods because a node's table was full.
    pub forgotten_tokens: u64,
    /// Whether the usage of ended periods can still change: a row of this page is not final, or a node has yet to send its
    /// counts. Whole rows may then be missing. Ask for the page again in a moment.
    pub pending: bool,
}

/// The periods of one key, the newest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UsagePeriods {
    /// One row for each period.
    pub usage: Vec<UsageRow>,
}

/// The result of importing the usage of many keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UsageRaised {
    /// How many keys have more usage now.
    pub raised: usize,
    /// How many keys had at least that usage already. With `add`, how many had nothing to add, or had got it before.
    pub unchanged: usize,
}

impl UsageRow {
    /// The `row` of `key`.
    pub fn new(key: String, row: &Row) -> Self {
        Self::with_times(key, row, &mut BTreeMap::new())
    }

    /// Like [`Self::new`], for many rows. `times` keeps the texts of the wall-clock times, which most rows share.
    pub fn with_times(key: String, row: &Row, times: &mut BTreeMap<u64, String>) -> Self {
        let Row { used, capacity, extra, is_final, period, .. } = *row;
        let mut text_of =
            |wall| times.entry(wall).or_insert_with(|| format_instant(Nanos(wall).as_millis_ceil())).clone();
        let [starts_at, ends_at] = [period.starts, period.ends].map(&mut text_of);
        let part = |part: &metering::PlanUsage| PlanUsage {
            plan: part.plan.as_deref().map(str::to_owned),
            from: text_of(part.from),
            used: part.used,
        };

        Self {
            key,
            plan: row.plan.as_deref().map(str::to_owned),
            starts_at,
            ends_at,
            used,
            capacity,
            extra,
            r#final: is_final,
            included: row.included(),
            overage: Some(row.overage()),
            plans: row.parts.iter().map(part).collect(),
        }
    }
}
