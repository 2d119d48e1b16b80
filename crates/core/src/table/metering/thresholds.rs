//! Finds the metered keys that may have reached a threshold of their limit, see [`Limit::notify_at`].
//!
//! A key is examined when its change is saved, so a check pays nothing for that.

use super::MeteredKeys;
use crate::metering::{Denial, Ended, LATE_USAGE_MAX};
use crate::model::key::KeyId;
use crate::model::limit::{Limit, Rule};
use crate::model::time::Now;
use crate::table::{Entry, Flag, Shard, Table};

impl Shard {
    /// Whether a recent row of `entry` may have reached its limit's lowest threshold. This is faster than listing the rows.
    fn is_near_threshold(&self, entry: &Entry, now: Now) -> bool {
        let limit = self.catalog.limits.find(entry.rule().limit());
        let Some(&percent) = limit.and_then(Limit::notify_at).and_then(<[u16]>::first) else { return false };
        if entry.has(Flag::Stale) || !entry.level().is_current(entry.rule(), now) {
            return true;
        }

        let is_recent = |stay: &&Ended| stay.period().ends.saturating_add(LATE_USAGE_MAX.0) > now.wall;
        let included_by = |rule: &Rule| rule.included().unwrap_or(u64::MAX);
        let mut used = u128::from(entry.missing(now).ceil());
        let mut included = included_by(entry.rule());
        for stay in entry.periods().ended().iter().filter(is_recent) {
            used += u128::from(stay.used().ceil());
            included = included.min(included_by(stay.rule()));
        }
        100 * used >= u128::from(percent) * u128::from(included) || !entry.periods().moves().is_empty()
    }
}

impl MeteredKeys<'_> {
    /// Lists a key for [`Table::take_denials`], because a request with that `cost` has just been denied.
    pub(crate) fn note_denial(&mut self, key: KeyId, cost: u64) {
        let shard = &mut *self.shard;
        let Some(entry) = shard.entry(key) else { return };
        let percents = shard.catalog.limits.find(entry.rule().limit()).and_then(Limit::notify_at);
        if !percents.is_some_and(|percents| percents.contains(&100)) {
            return;
        }

        // the list must not grow without bound while nobody takes it
        let denial = Denial { period: entry.running().period(), cost };
        if shard.metering.denials.len() < shard.entries_max {
            shard.metering.denials.entry(key).or_insert(denial).merge(denial);
        }
    }

    /// Lists a key that has changed for [`Table::take_near_thresholds`], if it may have reached a threshold.
    pub(super) fn note_if_near_threshold(&mut self, key: KeyId, now: Now) {
        let shard = &mut *self.shard;
        if !shard.entry(key).is_some_and(|entry| shard.is_near_threshold(entry, now)) {
            return;
        }

        // the list must not grow without bound while nobody takes it
        if shard.metering.near_thresholds.len() >= 2 * shard.entries_max {
            let near = shard.entries.all().iter().filter(|entry| shard.is_near_threshold(entry, now));
            shard.metering.near_thresholds = near.map(Entry::key).collect();
        } else {
            shard.metering.near_thresholds.push(key);
        }
    }
}

impl Table {
    pub(crate) fn take_near_thresholds(&self) -> Vec<KeyId> {
        self.each_shard().flat_map(|mut shard| std::mem::take(&mut shard.metering.near_thresholds)).collect()
    }

    pub(crate) fn take_denials(&self) -> Vec<(KeyId, Denial)> {
        self.each_shard().flat_map(|mut shard| std::mem::take(&mut shard.metering.denials)).collect()
    }

    /// Passes the up-to-date entry of `id` to `read`.
    pub(crate) fn read_current<T>(&self, id: KeyId, now: Now, read: impl FnOnce(&Entry) -> T) -> Option<T> {
        let mut shard = self.lock(id);
        shard.current(id, now)?;
        shard.entry(id).map(read)
    }

    /// The same, if the entry may have reached a threshold.
    pub(crate) fn read_if_near_threshold<T>(&self, id: KeyId, now: Now, read: impl FnOnce(&Entry) -> T) -> Option<T> {
        let mut shard = self.lock(id);
        shard.current(id, now)?;
        shard.entry(id).filter(|entry| shard.is_near_threshold(entry, now)).map(read)
    }
}
