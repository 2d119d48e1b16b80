//! Finds the thresholds that rows have reached, and the bans.

use std::collections::BTreeSet;

use spillgate_config::{KEY_BANNED, USAGE_THRESHOLD};
use spillgate_core::internals::key::KeyId;
use spillgate_core::internals::records::{Kind, Record, Subject};
use spillgate_core::limit::Origin;
use spillgate_core::metering::{Import, LATE_USAGE_MAX, Row};
use spillgate_core::node::Knowledge;
use spillgate_core::time::{Nanos, Now};

use super::event::{Cause, Id, Occurrence, Topic};
use crate::driver::Driver;

/// A node that hears of a ban later than this leaves it to the nodes that have seen it in time.
const BAN_AGE_MS_MAX: u64 = 3_600_000;
/// No row is kept for more periods.
const PERIODS_KEPT_MAX: u64 = 36;

/// The run of the node's table. `None` while the node joins, and lacks counts, settings or bans.
pub fn complete_run(driver: &Driver) -> Option<u64> {
    let node = driver.node();
    let has_joined = node.summary().knowledge >= Knowledge::Counts && !node.only_joins();
    if has_joined { node.origin().map(|origin| origin.run) } else { None }
}

/// The thresholds among `topics` that the rows of a count have reached.
pub fn of_count(driver: &Driver, id: KeyId, topics: &BTreeSet<Topic>, now: Now) -> Vec<Occurrence> {
    let Some(count) = driver.node().metering().rows_near_threshold(id, now) else { return Vec::new() };
    count.rows.iter().flat_map(|row| of_row(driver, &count.limit, &count.key, row, topics, now)).collect()
}

/// The thresholds that a key has reached by an import.
pub(super) fn of_import(
    driver: &Driver,
    limit: &str,
    import: &Import<'_>,
    topics: &BTreeSet<Topic>,
    now: Now,
) -> Vec<Occurrence> {
    let Ok(row) = driver.node().metering().running(limit, import.key, import.plan, now) else { return Vec::new() };
    of_row(driver, limit, import.key, &Row { used: row.used.min(import.used), ..row }, topics, now)
}

fn of_row(driver: &Driver, limit: &str, key: &str, row: &Row, topics: &BTreeSet<Topic>, now: Now) -> Vec<Occurrence> {
    let length = row.period.ends.saturating_sub(row.period.starts);
    let found_until = row.period.ends.saturating_add(LATE_USAGE_MAX.0.min(length.saturating_mul(PERIODS_KEPT_MAX)));
    let capacity = row.capacity.unwrap_or(0) + row.extra;
    if capacity == 0 || found_until <= now.wall {
        return Vec::new();
    }

    let reached = (100 * u128::from(row.used) / u128::from(capacity)).min(100) as u8;
    let [first, last] = [0, reached].map(|percent| Topic::Threshold(limit.to_owned(), percent));
    let handle = driver.node().table().handle(limit, Origin::Configured, key);

    let occurrence = |topic: &Topic| {
        let Topic::Threshold(_, percent) = *topic else { return None };
        Some(Occurrence {
            id: Id::of(USAGE_THRESHOLD, &[handle, row.period.starts, row.period.ends, capacity, percent.into()]),
            limit: limit.to_owned(),
            key: key.to_owned(),
            handle,
            found_until: Nanos(found_until).as_millis_ceil(),
            cause: Cause::Threshold(row.clone(), percent),
        })
    };
    topics.range(first..=last).filter_map(occurrence).collect()
}

/// The ban in `record`. `None` if it lifts a ban, or is old.
pub fn of_ban(driver: &Driver, record: Record, now: Now) -> Option<Occurrence> {
    let Subject { kind, limit, key } = record.subject()?;
    let value = record.value().ok()?;
    let ends = value.ends.filter(|ends| *ends > 0)?;
    let found_until = Some(value.made_at() + BAN_AGE_MS_MAX).filter(|until| *until > now.wall_millis())?;

    let handle = driver.node().table().handle(limit, Origin::Configured, key);
    let id = Id::of(KEY_BANNED, &[handle, u64::from(kind == Kind::InlineBan), value.made_at(), ends]);
    Some(Occurrence {
        id,
        limit: limit.to_owned(),
        key: key.to_owned(),
        handle,
        found_until,
        cause: Cause::Ban(record),
    })
}

/// The records of all keys that are banned.
pub fn bans_in_force(driver: &Driver, now: Now) -> Vec<Record> {
    let of_kind = |kind| {
        let first = Subject { kind, limit: "", key: "" };
        Vec::from_iter(driver.node().records().list(first, |subject| subject.kind == kind, now))
    };
    [Kind::Ban, Kind::InlineBan].into_iter().flat_map(of_kind).collect()
}
