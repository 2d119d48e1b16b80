//! Finds the stays in which a lease was charged above its estimate, and whether a reset has cancelled them.

use std::sync::Arc;

use super::registry::Lease;
use crate::cluster::wire::Cancellation;
use crate::crdt::Counted;
use crate::metering::{Numbered, Periods};
use crate::model::key::fnv;
use crate::model::limit::{Period, Rule};
use crate::model::time::{Nanos, Now};
use crate::table::{Entry, EntryIndex, Shard, Table};

/// Returns the hash that identifies a stay in the bookings of a lease. `None` unless the stay is metered.
pub(super) fn hash_of(stay: Numbered<'_>) -> Option<u64> {
    let Period { starts, ends } = stay.metered_period()?;
    Some(fnv(0, [starts, ends, stay.rule.stay().0].into_iter().flat_map(u64::to_le_bytes)))
}

/// Whether a reset has cancelled the tokens that the lease's next booking would refund in `stay`, in the entry at `index`.
pub(super) fn is_cancelled(shard: &mut Shard, index: EntryIndex, lease: &Lease, stay: Numbered<'_>, now: Now) -> bool {
    let cancelled_until = shard.at(index, now).cancelled_until(stay.rule, stay.part, now);
    let key = shard.at(index, now).key();
    let is_charge_cancelled = |entry: &Entry| is_charge_cancelled(shard, entry.periods(), lease);
    lease.record.is_cancelled(cancelled_until) || shard.entry(key).is_some_and(is_charge_cancelled)
}

/// Whether the key was reset after the lease's grant, and no longer has a stay that got a cost above the estimate.
pub(super) fn is_charge_cancelled(shard: &Shard, periods: &Periods, lease: &Lease) -> bool {
    let record = &lease.record;
    let is_later = |one: &Cancellation| !one.stays.is_empty() && Nanos::from_millis(one.mark).0 > record.granted;
    let granted_in = Numbered { rule: &lease.rule, part: record.part };
    let was_reset = periods.is_cancelled(granted_in) || periods.cancellations().iter().any(is_later);
    if !was_reset || record.overrun().is_none() {
        return false;
    }
    let stays = shard.stays_of_key(lease.key, &lease.rule).filter(|stay| !periods.is_cancelled(*stay));
    record.is_charged_outside(&Vec::from_iter(stays.filter_map(hash_of)))
}

/// A stay of a lease's key that has `tokens` above the lease's estimate.
pub(super) struct ChargedStay {
    pub rule: Arc<Rule>,
    pub part: u64,
    pub tokens: u64,
}

pub(super) fn charged_stay(shard: &Shard, lease: &Lease) -> Option<ChargedStay> {
    shard.stays_of_key(lease.key, &lease.rule).find_map(|stay| {
        let tokens = lease.record.charged_in(hash_of(stay)?);
        (tokens > 0).then(|| ChargedStay { rule: Arc::clone(stay.rule), part: stay.part, tokens })
    })
}

/// The part of a lease's unbooked tokens that goes to one stay.
pub(super) fn next_booking(table: &Table, lease: &Lease, now: Now) -> Counted {
    let mut unbooked = lease.unbooked(now.at);
    if lease.record.overrun().is_some()
        && let Some(stay) = charged_stay(&table.lock(lease.key), lease)
    {
        unbooked.refunded = unbooked.refunded.min(stay.tokens);
    }
    unbooked
}
