//! Saves the levels of keys for a snapshot, and restores them.

use std::sync::Arc;

use super::{Cursor, Table};
use crate::algorithm::usage::{self, Used};
use crate::key::KeyId;
use crate::limit::Rule;
use crate::time::{Nanos, Now};

impl Table {
    /// Passes the usage of the next keys from `cursor` on, at most `most` of them, to `save`. Returns false at the end
    /// of the table.
    pub(crate) fn save(
        &self,
        cursor: &mut Cursor,
        most: usize,
        now: Now,
        mut save: impl FnMut(KeyId, &Arc<Rule>, Used),
    ) -> bool {
        let Some(mut shard) = self.lock_shard(cursor.shard()) else { return false };
        for index in cursor.advance(shard.len(), most) {
            let entry = shard.at(index, now);
            let level = entry.levels(now).total;
            // the level of a concurrency limit follows from its leases
            if !level.covers(entry.rule.whole()) && !entry.rule.is_concurrency() {
                save(entry.key, &entry.rule, usage::used(entry.known(), &entry.rule, now, level));
            }
        }
        true
    }

    /// Restores what a key had `used` when the wall clock showed `saved`. Returns false if the key is full again.
    pub(crate) fn restore(&self, key: KeyId, rule: &Arc<Rule>, used: Used, saved: u64, now: Now) -> bool {
        let used = match used {
            Used::Bucket(full_in) => Used::Bucket(Nanos(full_in).since(Nanos(now.wall).since(Nanos(saved))).0),
            window @ Used::Window(..) => window,
        };
        let (mut shard, then) = (self.lock(key), Now { wall: saved, ..now });
        if let Some(level) = usage::meter_for(rule, then, used) {
            // the clock may be wrong at the start, and be set right later
            shard.keep_period(key, rule, &level, (then, now));
        }
        let level =
            usage::meter_for(rule, now, used).filter(|level| level.level(rule, rule.whole(), now) < rule.whole());
        level.map(|level| shard.entry_for(key, rule, now).restore(level, now)).is_some()
    }
}
