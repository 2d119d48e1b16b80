//! Follows a clock that jumps, for a metered key.
//!
//! Tokens remain in the period in which they were counted, even if that period now lies ahead. A node can't tell whether
//! the clock was wrong before a jump or is wrong after it, and a row in the past may be dropped for its age. So tokens
//! only move once the node knows which time is right.

use super::{Entry, Flag};
use crate::algorithm::Meter;
use crate::limit::Period;
use crate::time::Now;

impl Entry {
    /// Ends the running stay, and begins one in the earlier period that the clock is in. Used tokens stay used until that
    /// period ends.
    pub(super) fn enter_earlier_period(&mut self, now: Now) {
        let (used, left) = (self.missing(now), self.periods().row_of(self.running()).period());
        self.end_period();
        self.level = Meter::full(&self.rule, self.rule.whole(), now);
        self.slice.move_back(&self.rule, now);
        if let Some(cold) = self.cold_if_any() {
            cold.division.drop_level();
        }
        self.forget_stored();
        self.flags.set(Flag::Reopened, self.periods().has_row(self.running().period()));
        self.edit_periods(now, |periods, _| periods.carry(left));
        if self.periods().is_moved_away(self.running()) {
            self.begin_stay(self.periods().next_time(0), now);
        }
        self.take_carried(used, now);
    }

    /// Resumes the period that the clock has returned to. The key was in the period `wrong` meanwhile. Its tokens and its
    /// reset now belong to the running period. Returns whether the peers have to hear of it.
    pub fn follow_return(&mut self, wrong: Period, now: Now) -> bool {
        self.move_back(now);
        if !self.rule.is_metered() || wrong.includes(now.wall) {
            return false;
        }
        self.enter_period(0, now);
        if self.reset().last().was_made_in(wrong) {
            self.end_stay();
            self.edit_periods(now, |periods, running| periods.clear_row(running.period()));
        }
        let has_moved = self.edit_periods(now, |periods, running| periods.move_rows(running, |row| row == wrong, now));
        self.convert(self.rule.with_extra(self.rule.extra().max(self.periods().extra(self.running().period()))), now);
        // the slices were filled when the clock left this period
        self.restore(self.level.clone(), now);
        has_moved
    }
}
