//! Saves the levels of keys for a snapshot, and restores them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Cursor, Table};
use crate::cluster::wire::saved::{SavedKey, SavedLapse};
use crate::metering::Numbered;
use crate::model::algorithm::usage::{self, Used};
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now, WallNanos};

impl Table {
    /// Passes the usage of the next keys from `cursor` on, at most `most` of them, to `save`. Returns false at the end
    /// of the table. Metered keys are left out unless `with_metered` is true.
    pub(crate) fn save(
        &self,
        cursor: &mut Cursor,
        most: usize,
        with_metered: bool,
        now: Now,
        mut save: impl FnMut(KeyId, &Arc<Rule>, Used, Option<SavedLapse>),
    ) -> bool {
        let Some(mut shard) = self.lock_shard(cursor.shard()) else { return false };
        for index in cursor.advance(shard.len(), most) {
            let entry = shard.at(index, now);
            // A metered key saves its own level, and not a central store's. The store's level includes the grants of
            // silent peers, which would be counted a second time when those peers report them.
            let gauge = if entry.rule().is_metered() { entry.level() } else { entry.known() };
            // Leave out the tokens that count against the running quota but are billed in another period's row. A
            // restore would put them into the running period.
            let level =
                gauge.level(entry.rule(), entry.rule().whole(), now) + entry.periods().foreign(entry.running(), now);
            let is_left_to_log = entry.rule().is_metered() && !with_metered;
            // the level of a concurrency limit is not saved, because it follows from the leases
            let is_wanted = !entry.rule().is_concurrency() && !is_left_to_log;
            if !level.covers(entry.rule().whole()) && is_wanted {
                let lapse = if entry.stored().is_some() { None } else { entry.lapse() };
                let lapse = lapse.map(|lapse| SavedLapse { tokens: lapse.tokens, after: lapse.at.since(now.at) });
                save(entry.key(), entry.rule(), usage::used(gauge, entry.rule(), now, level), lapse);
            }
        }
        true
    }

    /// Restores the `state` that a key had when the wall clock showed `saved`. Returns false if the key is full again, or if
    /// its usage belongs to another kind of algorithm than `rule`.
    ///
    /// Returns true without a change if the key's usage has been restored from a log of usage that is at least as new.
    pub(crate) fn restore(&self, key: KeyId, rule: &Arc<Rule>, state: &SavedKey, saved: WallNanos, now: Now) -> bool {
        let passed = Nanos(now.wall).since(Nanos(saved));
        let used = match state.used {
            Used::Bucket(full_in) => Used::Bucket(Nanos(full_in).since(passed).0),
            window @ Used::Window(..) => window,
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
        let level = usage::gauge_for(rule, at, used).filter(|level| level.level(rule, rule.whole(), at) < rule.whole());
        let Some(level) = level else { return false };
        if rule.is_metered()
            && let Some(entry) = shard.find_untouched(key)
            && entry.rule().has_same_parts(rule)
        {
            if entry.part() > level.uses().0 {
                return true;
            }
            // The snapshot's level already includes the ended stays in the running row. This empty edit marks them as
            // carried before the level is replaced, so that they are not added again.
            entry.metered().edit_periods(then, |_, _| {});
        }

        if shard.entry(key).is_none_or(|entry| *entry.level() != level) {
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
