//! Saves the levels of keys for a snapshot, and restores them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Cursor, Entry, Table, Timing};
use crate::cluster::wire::saved::{KEYS_MAX, PartBuilder, SavedKey, SavedLapse};
use crate::metering::Numbered;
use crate::model::algorithm::usage::{self, Used};
use crate::model::limit::{PARKED_MAX, RuledKey};
use crate::model::time::{Nanos, Now, WallNanos};

impl Table {
    /// Adds the usage of the next keys from `cursor` on to an empty `part`. Returns false at the end of the table. Metered
    /// keys are left out unless `with_metered` is true.
    pub(crate) fn save(&self, cursor: &mut Cursor, part: &mut PartBuilder, with_metered: bool, now: Now) -> bool {
        let number = cursor.shard();
        let Some(mut shard) = self.lock_shard(number) else { return false };

        let mut room = KEYS_MAX;
        while room > PARKED_MAX && cursor.shard() == number {
            let Some(index) = cursor.advance(shard.len(), 1).next() else { break };
            let entry = shard.at(index, now);
            room -= 1;

            let is_left_to_log = entry.rule().is_metered() && !with_metered;
            // the level of a concurrency limit is not saved, because it follows from the leases
            if is_left_to_log || entry.rule().is_concurrency() {
                continue;
            }

            for parked in entry.under_parked_windows(now) {
                save_entry(&parked, part, now);
                room -= 1;
            }
            save_entry(entry, part, now);
        }
        true
    }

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
        state: &SavedKey,
        has_other_window: bool,
        saved: WallNanos,
        now: Now,
    ) -> bool {
        let passed = Nanos(now.wall).since(Nanos(saved));
        let used = match state.used {
            Used::Bucket(full_in) => Used::Bucket(Nanos(full_in).since(passed).0),
            window @ Used::Window { .. } => window,
        };

        let mut shard = self.lock(key);
        let then = Now { wall: saved, ..now };
        // The log of usage has been restored, and is at least as new as this snapshot. So it has the last word, even on
        // a metered key that it lacks.
        let is_covered_by_log = rule.is_metered() || shard.index_of(key).is_some();
        if is_covered_by_log && saved <= self.usage_saved.load(Relaxed) {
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
            let entry = shard.entry_under(key, &rule, at);
            entry.restore(level, at);
            if let Some(lapse) = state.lapse() {
                entry.restore_lapse(lapse.tokens, lapse.after.since(passed), now);
            }
        }
        true
    }
}

/// Adds the usage of `entry` to `part`, unless the key has all its tokens and no other window.
fn save_entry(entry: &Entry, part: &mut PartBuilder, now: Now) {
    let rule = entry.rule();
    // A metered key saves its own level, and not a central store's. The store's level includes the grants of silent peers,
    // which would be counted a second time when those peers report them.
    let gauge = if rule.is_metered() { entry.level() } else { entry.known() };
    // Leave out the tokens that count against the running quota but are billed in another period's row. A restore would
    // put them into the running period.
    let level = gauge.level(rule, rule.whole(), now) + entry.periods().foreign(entry.running(), now);
    if level.covers(rule.whole()) && !entry.has_parked() {
        return;
    }

    let lapse = if entry.stored().is_some() { None } else { entry.lapse() };
    let lapse = lapse.map(|lapse| SavedLapse { tokens: lapse.tokens, after: lapse.at.since(now.at) });
    part.add_key(entry.key(), rule, usage::used(gauge, rule, now, level), lapse);
}
