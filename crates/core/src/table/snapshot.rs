//! Saves the levels of keys for a snapshot, and restores them.

use std::sync::Arc;

use super::{Entry, EntryIndex, Flag, Shard, Table, Timing};
use crate::cluster::stored::{Numbers, schema};
use crate::metering::Numbered;
use crate::model::algorithm::usage::{self, Used};
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::RuledKey;
use crate::model::time::{Nanos, Now, WallNanos};

impl Shard {
    /// Notes that any entry may have changed.
    pub(super) fn note_all_unsaved(&mut self) {
        self.has_changed = true;
        for index in self.indices() {
            self.entries[index].set(Flag::UnsavedLevel, true);
        }
    }

    /// Notes that the entry at `index` is about to adopt a central store's level, which is no change of its metered usage.
    pub fn note_adopted_level(&mut self, index: EntryIndex) {
        self.entries[index].set(Flag::UnsavedLevel, true);
        self.has_changed |= !self.entries[index].rule().is_metered();
    }

    /// Notes for the snapshot's next round that the entry at `index` is about to be removed.
    pub(super) fn note_removed_level(&mut self, index: EntryIndex) {
        if self.entries[index].has(Flag::InSnapshot) {
            self.removed_levels.push(self.entries[index].key());
        }
    }

    /// Takes at most so many of the removed entries of which the snapshot still has a state.
    pub(crate) fn take_removed_levels(&mut self, most: usize) -> Vec<KeyId> {
        let taken = self.removed_levels.split_off(self.removed_levels.len().saturating_sub(most));
        if self.removed_levels.is_empty() {
            self.removed_levels.shrink_to_fit();
        }

        // a new entry of such a key may be saved already, and must follow the removal
        for key in &taken {
            if let Some(entry) = self.find_untouched(*key) {
                entry.set(Flag::UnsavedLevel, true);
            }
        }
        taken
    }
}

impl Table {
    /// Restores the `state` that a key had when the wall clock showed `saved`. Returns false if the key is full again, or if
    /// its usage belongs to another kind of algorithm than `rule`.
    ///
    /// Returns true without a change if the key's usage has been restored from a log of usage that is at least as new.
    ///
    /// If the key `has_other_window`, it is restored even if it is full. It would otherwise begin this window with the usage
    /// of the other one.
    pub(crate) fn restore(
        &self,
        RuledKey { key, rule }: RuledKey<'_>,
        state: &schema::Level,
        has_other_window: bool,
        saved: WallNanos,
        now: Now,
    ) -> bool {
        let passed = Nanos(now.wall).since(Nanos(saved));
        let used = match state.used() {
            Used::Bucket(full_in) => Used::Bucket(Nanos(full_in).since(passed).0),
            window @ Used::Window { .. } => window,
        };

        let mut shard = self.lock(key);
        let then = Now { wall: saved, ..now };
        // The log of usage has been restored, and is at least as new as this snapshot. So it has the last word, even on
        // a metered key that it lacks.
        let is_covered_by_log = rule.is_metered() || shard.entry(key).is_some_and(|entry| entry.rule().is_metered());
        if is_covered_by_log && self.has_usage_from(saved) {
            return true;
        }

        if let Some(level) = usage::gauge_for(rule, then, used) {
            // The clock may be wrong when the node starts. Keep the saved period's usage, in case a correction takes
            // the clock back into that period.
            shard.keep_period(key, rule, &level, then, now);
        }

        // A metered key is restored as of the time of the snapshot. If its period is over by now, the next use of the
        // entry ends that period and keeps its usage for billing.
        let at = if rule.is_metered() { then } else { now };
        let Some(level) = usage::gauge_for(rule, at, used) else { return false };
        if level.level(rule, rule.whole(), at) >= rule.whole() && !has_other_window {
            return false;
        }

        if rule.is_metered()
            && let Some(entry) = shard.find_untouched(key)
            && entry.rule().has_same_parts(rule)
        {
            if entry.part() > level.uses().0 {
                return true;
            }
            // The snapshot's level already includes the ended stays in the running row. They are marked as carried
            // before the level is replaced, so that they are not added again.
            entry.metered().update_carried(Timing::Open, then);
        }

        if shard.entry(key).is_none_or(|entry| has_other_window || *entry.level() != level) {
            // a snapshot names no stay
            let stay = Numbered { rule, part: level.uses().0 };
            let rule = shard.entry(key).map_or_else(|| Arc::clone(rule), |entry| entry.periods().skip_cancelled(stay));
            if !rule.is_metered() && shard.metered().would_evict_row(key) {
                return false;
            }

            let restore = |shard: &mut Shard| {
                let entry = shard.entry_under(key, &rule, at);
                entry.restore(level, at);
                if let Some(schema::Lapse { millionths, after }) = state.lapse {
                    let tokens = Amount::from_millionths(millionths.cast_signed());
                    entry.restore_lapse(tokens, Nanos(after).since(passed), now);
                }
            };
            if rule.is_metered() { shard.with_room_for_row(restore) } else { restore(&mut shard) }
        }
        true
    }
}

impl Entry {
    /// The usage under each of the key's windows, the latest last. Empty if the key has all its tokens, and no other window.
    pub(crate) fn saved_levels(&self, numbers: &mut Numbers, now: Now) -> Vec<schema::Level> {
        // the level of a concurrency limit follows from the leases
        if self.rule().is_concurrency() {
            return Vec::new();
        }

        let parked = self.under_parked_windows(now).filter_map(|parked| parked.saved_level(numbers, now));
        let mut levels = Vec::from_iter(parked);
        levels.extend(self.saved_level(numbers, now));
        levels
    }

    fn saved_level(&self, numbers: &mut Numbers, now: Now) -> Option<schema::Level> {
        let rule = self.rule();
        // A metered key saves its own level, and not a central store's. The store's level includes the grants of silent
        // peers, which would be counted a second time when those peers report them.
        let gauge = if rule.is_metered() { self.level() } else { self.known() };
        // Leave out the tokens that count against the running quota but are billed in another period's row. A restore
        // would put them into the running period.
        let level = gauge.level(rule, rule.whole(), now) + self.periods().foreign(self.running(), now);
        if level.covers(rule.whole()) && !self.has_parked() {
            return None;
        }

        let lapse = if self.stored().is_some() { None } else { self.lapse() };
        let lapse = lapse.map(|lapse| schema::Lapse::new(lapse.tokens, lapse.at.since(now.at)));
        Some(schema::Level::new(numbers.rule(rule), usage::used(gauge, rule, now, level), lapse))
    }
}
