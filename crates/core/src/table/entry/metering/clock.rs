//! Follows a clock that jumps, for a metered key. [`crate::metering`] defines *stay*, *row* and *move*.
//!
//! Tokens remain in the period in which they were counted, even if that period now lies in the future. A node can't
//! tell whether the clock was wrong before a jump or is wrong after it. If it moved the tokens into a wrong period in
//! the past, their row could be dropped for its age. So tokens only move once the node knows which time is right.

use super::MeteredKey;
use crate::model::algorithm::Gauge;
use crate::model::limit::Period;
use crate::model::time::Now;

impl MeteredKey<'_> {
    /// Whether the clock was set back, and has taken the key into a period that already had usage.
    pub(crate) fn is_reopened(&self) -> bool {
        self.entry.shared.as_ref().is_some_and(|shared| shared.is_reopened)
    }

    pub(super) fn set_reopened(&mut self, is_reopened: bool) {
        // a key that has had usage in the period has a history, and so a shared state
        if let Some(shared) = &mut self.entry.shared {
            shared.is_reopened = is_reopened;
        }
    }

    /// Ends the running stay after the clock was set back, and begins one in the earlier period that the clock now
    /// shows.
    ///
    /// The tokens used so far remain in the later period's row, but count against the quota until the earlier period
    /// ends.
    pub(crate) fn enter_earlier_period(&mut self, now: Now) {
        let used = self.entry.missing(now);
        let left = self.entry.periods().row_of(self.entry.running()).period();
        self.end_period();
        self.entry.level = Gauge::full(&self.entry.rule, self.entry.rule.whole(), now);
        self.entry.slice.move_back(&self.entry.rule, now);
        if let Some(cold) = self.entry.cold_if_any() {
            cold.division.drop_level();
        }
        self.entry.forget_stored();
        self.set_reopened(self.entry.periods().has_row(self.entry.running().period()));
        self.edit_periods(now, |periods, _| periods.carry(left));
        if self.entry.periods().is_moved_away(self.entry.running()) {
            self.begin_stay(self.entry.periods().next_stay(0), now);
        }
        self.follow_carried(used, now);
    }

    /// Resumes the period that the clock has returned to after a wrong jump. Returns whether any row has moved, which
    /// the peers have to hear of.
    ///
    /// `wrong` is the period that the key was in meanwhile. The tokens that were used in it move to the running period.
    /// If the key was reset in it, that reset now clears the running period's earlier usage.
    ///
    /// For example, a monthly key has used 40 tokens in March. The clock jumps to July, the key uses 5 more, and the
    /// clock is corrected. July is `wrong`, and March's row (its billed usage) now has 45 tokens. If the key was reset
    /// in July before it used the 5, the row has only those.
    pub fn follow_return(&mut self, wrong: Period, now: Now) -> bool {
        self.entry.move_back(now);
        if !self.entry.rule.is_metered() || wrong.includes(now.wall) {
            return false;
        }

        // Re-enter the right period, and repeat a reset that was meant for it.
        self.enter_period(0, now);
        let was_reset_meanwhile = self.entry.reset().last().was_made_in(wrong);
        if was_reset_meanwhile {
            self.end_stay();
            self.edit_periods(now, |periods, running| periods.clear_row(running.period()));
        }

        // Bill the wrong period's usage in the right one, and keep the larger of their top-ups.
        let has_moved = self.edit_periods(now, |periods, running| periods.move_rows(running, |row| row == wrong, now));
        let top_up = self.entry.rule.extra().max(self.entry.periods().extra(self.entry.running().period()));
        self.entry.convert(self.entry.rule.with_extra(top_up), now);

        // The slice was filled when the clock left this period, so rebuild it from the level.
        self.entry.restore(self.entry.level.clone(), now);
        has_moved
    }
}
