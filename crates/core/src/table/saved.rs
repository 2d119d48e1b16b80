//! Saves the levels of keys for a snapshot, and the usage of metered keys. Restores both.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Cursor, Entry, Flag, Shard, ShardIndex, Table};
use crate::algorithm::usage::{self, Reading, Used};
use crate::amount::Amount;
use crate::key::{KeyHash, KeyId};
use crate::limit::Rule;
use crate::metering::Ended;
use crate::time::{Nanos, Now};
use crate::wire::saved::{KEYS_MAX, PERIODS_MAX};
use crate::wire::usage::{SavedPeriod, SavedUsage, UsageBuilder, UsagePart};

impl Table {
    /// Passes the usage of the next keys from `cursor` on, at most `most` of them, to `save`. Returns false at the end
    /// of the table. Metered keys are left out unless `with_metered` is true.
    pub(crate) fn save(
        &self,
        cursor: &mut Cursor,
        (most, with_metered): (usize, bool),
        now: Now,
        mut save: impl FnMut(KeyId, &Arc<Rule>, Used),
    ) -> bool {
        let Some(mut shard) = self.lock_shard(cursor.shard()) else { return false };
        for index in cursor.advance(shard.len(), most) {
            let entry = shard.at(index, now);
            let level = entry.levels(now).total;
            // the level of a concurrency limit follows from its leases
            let is_wanted = !entry.rule.is_concurrency() && (with_metered || !entry.rule.is_metered());
            if !level.covers(entry.rule.whole()) && is_wanted {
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
        // the saved usage is newer, even if it lacks the key
        if (rule.is_metered() || shard.index_of(key).is_some()) && saved <= self.usage_saved.load(Relaxed) {
            return true;
        }
        if let Some(level) = usage::meter_for(rule, then, used) {
            // the clock may be wrong at the start, and be set right later
            shard.keep_period(key, rule, &level, (then, now));
        }
        // a metered period that has ended since is restored, and ends when its entry is next touched
        let at = if rule.is_metered() && saved < now.wall { then } else { now };
        let level = usage::meter_for(rule, at, used).filter(|level| level.level(rule, rule.whole(), at) < rule.whole());
        let Some(level) = level else { return false };
        if shard.entry(key).is_none_or(|entry| *entry.level() != level) {
            shard.entry_under(key, rule, now).restore(level, now);
        }
        true
    }

    /// Begins to track which metered keys change, for [`Self::take_unsaved`].
    pub(crate) fn track_usage(&self) {
        self.each_shard().for_each(|mut shard| shard.unsaved.is_tracked = true);
    }

    /// Passes the metered keys that have changed since they were last saved to `save`, as encoded parts.
    pub(crate) fn take_unsaved(&self, now: Now, mut save: impl FnMut(Vec<u8>)) {
        let mut builder = UsageBuilder::new(now.wall);
        for index in (0..).map(ShardIndex) {
            let Some(mut shard) = self.lock_shard(index) else { break };
            let (keys, gone) = (std::mem::take(&mut shard.unsaved.keys), std::mem::take(&mut shard.unsaved.gone));
            drop(shard);
            for some in gone.chunks(KEYS_MAX) {
                make_room(&mut builder, some.len(), &mut save);
                builder.part.gone.extend(some.iter().copied().map(KeyId::to_bytes));
            }
            for some in keys.chunks(KEYS_MAX) {
                make_room(&mut builder, some.len(), &mut save);
                let mut shard = self.lock(some[0]);
                for key in some {
                    let entry = shard.index_of(*key).map(|index| shard.at(index, now));
                    entry.and_then(|e| e.set(Flag::Unsaved, false).then_some(e)).inspect(|e| add(&mut builder, e, now));
                }
            }
        }
        if !builder.part.keys.is_empty() || !builder.part.gone.is_empty() {
            builder.part.forgotten = self.forgotten(now);
        }
        builder.finish().into_iter().for_each(save);
    }

    /// Adds the next metered keys from `cursor` on to a part. Returns false at the end of the table.
    pub(crate) fn save_usage(&self, cursor: &mut Cursor, builder: &mut UsageBuilder, now: Now) -> bool {
        let Some(mut shard) = self.lock_shard(cursor.shard()) else { return false };
        for index in cursor.advance(shard.len(), KEYS_MAX) {
            Some(shard.at(index, now)).filter(|entry| entry.is_billed()).inspect(|entry| add(builder, entry, now));
        }
        true
    }

    /// Restores the keys of a part, whose rules are `rules`. Returns the number of keys that had valid rules.
    pub(crate) fn restore_usage(&self, part: &UsagePart, rules: &[Option<Arc<Rule>>], now: Now) -> usize {
        self.usage_saved.fetch_max(part.wall, Relaxed);
        for key in part.gone.iter().copied().map(KeyId::from_bytes) {
            self.lock(key).discard(key);
        }
        part.forgotten.iter().for_each(|forgotten| self.restore_forgotten(forgotten, now));
        let rule_of = |period: &SavedPeriod| rules.get(usize::from(period.rule))?.as_ref();
        let restore = |saved: &SavedUsage| {
            let rule = rule_of(&saved.running)?;
            let ended = saved
                .ended
                .iter()
                .filter_map(|period| Some(Ended::new(Arc::clone(rule_of(period)?), period.part, period.used)));
            let key = KeyHash::from_bytes(saved.key).count(rule.count_tag());
            self.lock(key).restore_usage(
                (key, rule),
                saved,
                &ended.collect::<Vec<_>>(),
                (Now { wall: part.wall, ..now }, now),
            );
            Some(())
        };
        part.keys.iter().filter_map(restore).count()
    }
}

impl Shard {
    fn discard(&mut self, key: KeyId) {
        self.index_of(key).into_iter().for_each(|index| self.remove(index));
    }

    /// Replaces a key's entry with the state that was `saved` at the time `then`.
    fn restore_usage(
        &mut self,
        (key, rule): (KeyId, &Arc<Rule>),
        saved: &SavedUsage,
        ended: &[Ended],
        (then, now): (Now, Now),
    ) {
        let SavedPeriod { part, used, .. } = saved.running;
        let level = rule.is_metered().then(|| Reading { level: Amount::ZERO, part, uses: vec![used] }.meter(rule, now));
        self.discard(key);
        self.forget_periods(key);
        if let Some(level) = level.as_ref().filter(|level| !level.is_current(rule, now)) {
            // the clock may be wrong at the start, and be set right later
            self.left_periods.distrust(now.at);
            self.keep_period(key, rule, level, (then, now));
        }
        let is_tracked = std::mem::take(&mut self.unsaved.is_tracked);
        let entry = self.entry_under(key, rule, now);
        level.into_iter().for_each(|level| entry.restore(level, now));
        entry.edit_periods(|periods, running| periods.restore(running, ended));
        entry.restore_reset(saved.reset, now);
        saved.name.iter().for_each(|name| self.install_name(key, rule, name));
        self.unsaved.is_tracked = is_tracked;
    }
}

/// Passes a part to `save` and begins the next one, unless it has room for `keys` more.
fn make_room(builder: &mut UsageBuilder, keys: usize, save: impl FnMut(Vec<u8>)) {
    if builder.part.keys.len() + builder.part.gone.len() + keys > KEYS_MAX {
        let next = UsageBuilder::new(builder.part.wall);
        std::mem::replace(builder, next).finish().into_iter().for_each(save);
    }
}

/// Adds the state of a metered key to a part.
fn add(builder: &mut UsageBuilder, entry: &Entry, now: Now) {
    let mut period = |rule, part, used| SavedPeriod { rule: builder.number_rule(rule), part, used };
    let running = period(&entry.rule, entry.part(), entry.rule.whole() - entry.levels(now).total);
    let newest = entry.periods().ended().iter().rev().take(PERIODS_MAX);
    let ended = newest.map(|ended| period(ended.rule(), ended.part(), ended.used())).collect();
    let (key, reset) = (entry.key.key_hash(entry.rule.count_tag()).to_bytes(), entry.last_reset().mark);
    builder.part.keys.push(SavedUsage { key, name: entry.name(), reset, running, ended });
}
