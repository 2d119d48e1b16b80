//! The records that say what a metered key had used when its plan changed.
//!
//! A key has one record for each period with such a change. Several nodes may note the same change, and the best note
//! stays: the one that was made soonest, and then the one that knows the most usage.

use std::cmp::Reverse;

use bincode::{Decode, Encode};

use super::{Kind, Record, Records, Subject, Value, decode, encode};
use crate::model::time::{Now, WallNanos};

/// The most bytes of a record's list, which is room for about 80 changes. The oldest ones are left out.
const LIST_BYTES_MAX: usize = 1984;

/// The end of the time that a key has had one plan.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct PlanChange {
    /// When the plan changed, in milliseconds since the Unix epoch.
    pub at: u64,
    /// How many whole seconds later the node has read the usage.
    pub delay: u64,
    /// The usage of the period until then.
    pub used: u64,
    /// The stored plan that has ended.
    pub plan: Option<String>,
    /// The tokens that its price has covered. `None` if they were unlimited.
    pub included: Option<u64>,
    /// Whether a refund or a reset has lowered the usage to `used`. The plan then goes on.
    pub is_drop: bool,
}

/// Names a key's period, which is given by its start and its end.
fn key_of(key: &str, [starts, ends]: [WallNanos; 2]) -> String {
    format!("{:x} {:x} {key}", starts / 1_000_000, ends / 1_000_000)
}

/// Returns a record with the changes of two records of one name. `None` if the `later` record has them already.
pub(super) fn merge(earlier_value: &Value, later: &Record, later_value: &Value) -> Option<Record> {
    let newest: Vec<PlanChange> = decode(&later_value.content).unwrap_or_default();
    let mut both: Vec<PlanChange> = decode(&earlier_value.content).unwrap_or_default();
    both.extend_from_slice(&newest);
    both.sort_by_cached_key(|one| (one.at, one.delay, Reverse(one.used), one.clone()));
    both.dedup_by_key(|one| one.at);

    while encode(&both).len() > LIST_BYTES_MAX {
        both.remove(0);
    }
    if both == newest {
        return None;
    }

    let kept_until = later_value.kept_until.max(earlier_value.kept_until);
    let value = Value { version: later_value.version + 1, ends: kept_until, kept_until, content: encode(&both) };
    Some(Record { name: later.name.clone(), value: encode(&value).into() })
}

impl Records {
    /// The changes of a key's plan that were noted in a `period`, the oldest first.
    pub(crate) fn plan_changes(&self, limit: &str, key: &str, period: [WallNanos; 2]) -> Vec<PlanChange> {
        let value = self.current(Subject { kind: Kind::PlanChanges, limit, key: &key_of(key, period) });
        value.and_then(|value| decode(&value.content).ok()).unwrap_or_default()
    }

    /// Adds a `change` to a key's period, and keeps it until that millisecond. Returns the record if it has changed.
    pub(crate) fn note_plan_change(
        &self,
        limit: &str,
        key: &str,
        period: [WallNanos; 2],
        change: PlanChange,
        kept_until: u64,
        now: Now,
    ) -> Option<Record> {
        let name = Subject { kind: Kind::PlanChanges, limit, key: &key_of(key, period) }.name();
        let kept_until = Some(kept_until.min(super::record::TIME_MAX));

        // nodes that note the same get the same record
        let value = Value { version: change.at, ends: kept_until, kept_until, content: encode(&vec![change]) };
        self.merge(vec![Record { name, value: encode(&value).into() }], now).updates.pop()
    }
}
