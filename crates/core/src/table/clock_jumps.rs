//! Keeps the usage of windows that the clock has left by a jump, in case it comes back.
//!
//! For example, the clock jumps from March to June, and is corrected an hour later. The key then gets its usage of
//! March back, plus what it has used during that hour. A metered key keeps its periods itself, see `entry/metering/clock.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{EntryIndex, Shard};
use crate::cluster::clock::Jump;
use crate::model::algorithm::{CLOCK_TOLERANCE, Gauge};
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::{self, Rule};
use crate::model::time::{Instant, Nanos, Now};

/// The most periods that are kept for one key.
const PERIODS_MAX: usize = 4;
/// How often the periods that have ended are dropped.
const EXPIRE_EVERY: Nanos = Nanos::from_secs(60);
/// For how long after a jump of the clock no ended period of a metered key is dropped for its age.
const DISTRUSTED_FOR: Nanos = Nanos::from_secs(86_400);

/// The level that a key had when the clock left its period.
#[derive(Debug)]
struct LeftPeriod {
    rule: Arc<Rule>,
    level: Gauge,
    /// How much of the usage in the key's entry is already included in `level`. `catch_up` adds only the rest.
    included: Amount,
    /// When the period would have ended without the jump.
    until: Instant,
}

impl LeftPeriod {
    /// Whether the clock is in this period again.
    fn counts_at(&self, now: Now) -> bool {
        now.at < self.until && self.level.counts_at(&self.rule, now)
    }

    /// Adds what the key has used since the last call. `used` is the key's present usage.
    fn catch_up(&mut self, used: Amount) {
        let part = self.level.uses().0;
        if let Some(tokens) = self.level.used_in(part) {
            *tokens += (used - self.included).max(Amount::ZERO);
        }
        self.included = used;
    }
}

/// The periods that the clock has left, by key, the oldest first.
#[derive(Debug, Default)]
pub(super) struct LeftPeriods {
    by_key: BTreeMap<KeyId, Vec<LeftPeriod>>,
    /// Each metered key with the period that it was in under the wrong time. `leave_periods` fills this list when a
    /// jump undoes an earlier one, and `return_to_periods` empties it.
    wrong: Vec<(KeyId, limit::Period)>,
    /// When the ended periods were last dropped.
    expired: Instant,
    /// Until this instant the clock may be wrong, so no metered usage is dropped for its age.
    distrusted_until: Instant,
}

impl LeftPeriods {
    /// Notes that the clock has jumped, or may have since the table was saved.
    pub const fn distrust(&mut self, now: Instant) {
        self.distrusted_until = now.plus(DISTRUSTED_FOR);
    }

    /// Whether the clock is trusted enough to drop old periods.
    pub fn is_trusted(&self, now: Instant) -> bool {
        now >= self.distrusted_until
    }

    /// Drops the periods that would have ended by now, unless that was done recently.
    pub fn expire(&mut self, now: Instant) {
        if now.since(self.expired) < EXPIRE_EVERY {
            return;
        }
        self.expired = now;
        self.by_key.retain(|_, periods| {
            periods.retain(|period| now < period.until);
            !periods.is_empty()
        });
    }
}

impl Shard {
    /// Moves a metered key's usage in future periods into the running period, because it was counted under a wrong
    /// clock.
    ///
    /// This waits until the present time can be trusted: the clock has not jumped for a day, and this process has run
    /// that long.
    pub(super) fn move_future_rows(&mut self, index: EntryIndex, now: Now) {
        let entry = &mut self.entries[index];
        let is_clock_trusted = self.left_periods.is_trusted(now.at) && now.at.since_start() >= DISTRUSTED_FOR;
        if !is_clock_trusted || !entry.rule().is_metered() {
            return;
        }
        let used = entry.missing(now);
        let soon = now.wall.saturating_add(CLOCK_TOLERANCE.0);
        let is_future = |row: limit::Period| row.starts > soon;
        if is_future(entry.running().period()) {
            entry.move_back(now);
        }
        let may_move_rows = entry.running().period().includes(now.wall) && !entry.periods().is_ordinary(now);
        if may_move_rows
            && entry.metered().edit_periods(now, |periods, running| periods.move_rows(running, is_future, now))
        {
            entry.metered().follow_carried(used, now);
            self.announce_name(index);
            self.note_unsaved(index);
        }
    }

    /// Keeps the `level` that a key had at the time `before` a jump, if the time `after` the jump is in another part of
    /// the window.
    ///
    /// Tokens that have not expired at `after` also remain in the key's entry. They are noted as included, so that they
    /// are not added twice if the clock returns.
    ///
    /// Nothing is kept for a full key, for a concurrency limit, or if periods are kept for `entries_max` keys already.
    pub fn keep_period(&mut self, key: KeyId, rule: &Arc<Rule>, level: &Gauge, before: Now, after: Now) {
        let whole = rule.whole();
        let is_left = level.is_current(rule, before) && !level.is_current(rule, after);
        let until = after.at.plus(level.wait_for(rule, whole, before, whole));
        let is_full = until == after.at;
        let leaves_usage = is_left && !rule.is_concurrency() && !is_full;
        let has_room = self.left_periods.by_key.len() < self.entries_max;
        if !leaves_usage || !has_room {
            return;
        }
        let periods = self.left_periods.by_key.entry(key).or_default();
        periods.drain(..periods.len().saturating_sub(PERIODS_MAX - 1));
        let included = whole - level.level(rule, whole, after);
        periods.push(LeftPeriod { rule: Arc::clone(rule), level: level.clone(), included, until });
    }

    /// Forgets the usage that was kept for a key in case the clock returns, for example because the key is reset.
    pub fn forget_periods(&mut self, key: KeyId) {
        self.left_periods.by_key.remove(&key);
    }

    /// Keeps the usage of the periods that the clock leaves by a jump. Must be called before any entry is brought up to
    /// date with the time `after`.
    pub fn leave_periods(&mut self, jump: Jump, before: Now, after: Now) {
        self.left_periods.distrust(after.at);
        for index in self.indices() {
            let entry = self.at(index, before);
            let key = entry.key();
            let rule = Arc::clone(entry.rule());
            let level = entry.level().clone();
            // A period that was reopened is not treated as wrong, because it also has tokens that were rightly counted
            // in it before the clock was set back.
            let wrong = if entry.metered().is_reopened() { None } else { entry.metered_period() };

            let mut is_return = jump.is_return;
            for period in self.left_periods.by_key.get_mut(&key).into_iter().flatten() {
                is_return |= period.counts_at(after);
                period.catch_up(rule.whole() - level.level(&rule, rule.whole(), before));
                period.included = rule.whole() - level.level(&rule, rule.whole(), after);
            }

            if is_return
                && let Some(wrong) = wrong
                && !wrong.includes(after.wall)
            {
                self.left_periods.wrong.push((key, wrong));
            }
            if !jump.is_return {
                self.keep_period(key, &rule, &level, before, after);
            }
        }
    }

    /// Gives the keys their earlier usage back if the clock has returned to their periods. Must be called after a jump,
    /// once no thread will use the time from before the jump any more.
    pub fn return_to_periods(&mut self, jump: Jump, now: Now) {
        self.entries.wake_all();
        self.note_all_unsaved();
        for (key, wrong) in std::mem::take(&mut self.left_periods.wrong) {
            let Some(index) = self.index_of(key) else { continue };
            if self.at(index, now).metered().follow_return(wrong, now) {
                self.announce_name(index);
            }
            self.note_unsaved(index);
        }

        if jump.moves_back {
            for index in self.indices() {
                self.at(index, now).move_back(now);
            }
        }

        for (key, mut periods) in std::mem::take(&mut self.left_periods.by_key) {
            let Some(found) = periods.iter().position(|period| period.counts_at(now)) else {
                self.left_periods.by_key.insert(key, periods);
                continue;
            };
            let mut period = periods.swap_remove(found);
            let index = self.index_of(key).unwrap_or_else(|| self.insert(key, Arc::clone(&period.rule), now));
            let entry = self.at(index, now);
            period.catch_up(entry.missing(now));
            entry.return_to(&period.rule, period.level, now);
            self.note_unsaved(index);
        }
    }
}
