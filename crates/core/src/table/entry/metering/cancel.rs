//! The reset of a metered key cancels some of its stays, and leaves the usage of other periods.

use std::sync::Arc;

use super::MeteredKey;
use crate::cluster::wire::{Cancellation, KeyItem};
use crate::metering::Numbered;
use crate::model::algorithm::CLOCK_TOLERANCE;
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now, WallNanos};
use crate::table::entry::{Entry, Flag};

impl Entry {
    /// The item that tells a peer the key's cancelled stays, if it has any.
    pub fn cancellations_item(&self) -> Option<KeyItem> {
        let all = self.periods().cancellations();
        if all.is_empty() { None } else { Some(KeyItem::Cancel(all.to_vec())) }
    }

    /// The rule of the stay for tokens that another table has counted in `stay`, after the wall-clock time `began`. No
    /// earlier reset has meant those tokens.
    pub fn stay_since(&self, began: WallNanos, stay: Numbered<'_>) -> Arc<Rule> {
        match self.periods().cancellation_of(stay) {
            Some(one) if Nanos::from_millis(one.mark).0 <= began => self.periods().skip_cancelled(stay),
            _ => Arc::clone(stay.rule),
        }
    }

    /// The wall-clock time up to which the last reset has cancelled the tokens that were counted in `part` under the
    /// rule `of`.
    ///
    /// The result is 0 if it has cancelled none of them. A reset of a metered key only affects the period in which it
    /// was made.
    pub fn cancelled_until(&self, of: &Arc<Rule>, part: u64, now: Now) -> u64 {
        let last = self.reset().last();
        let periods = self.periods();
        let stay = Numbered { rule: of, part };
        if periods.is_cancelled(stay) {
            return u64::MAX;
        }
        let is_not_named = of.is_metered() && periods.knows_reset(last.mark);
        if last.mark == 0 || is_not_named {
            return 0;
        }
        let has_row = self.rule.is_metered() && of.has_periods();
        let is_spared =
            has_row && !periods.is_hit_by_reset(self.running(), periods.row_of(stay).period(), last.made(), now);
        if is_spared { 0 } else { Nanos::from_millis(last.mark).0 }
    }
}

impl MeteredKey<'_> {
    /// Notes that the reset with that `mark` lowers no row, if it was made under a rule `of` that is not metered. A node
    /// with a metered rule would otherwise take it for a reset that names no stays, and clear a period.
    pub fn spare_rows(&mut self, mark: u64, of: &Rule) {
        let may_be_mistaken =
            mark > 0 && !of.is_metered() && self.entry.is_billed() && self.entry.flags.has(Flag::Clustered);
        if may_be_mistaken && !self.entry.periods().knows_reset(mark) {
            self.edit_periods_only(|periods, running| periods.cancel_nothing(running, mark));
            self.announce_name();
        }
    }

    /// Applies a reset that names no stays, and was `made` at that wall-clock time. Such resets come from a node without
    /// peers, or from a disk.
    pub(crate) fn clear_period(&mut self, made: WallNanos, now: Now) {
        let running = self.entry.running().period();
        // If this node's clock is slightly behind, the reset was made in a period that has yet to begin here. It must not
        // clear the running one.
        let is_ahead = (running.ends..running.ends.saturating_add(CLOCK_TOLERANCE.0)).contains(&made);
        if !is_ahead && made >= self.entry.periods().began(running).min(now.wall) {
            self.entry.fill(now);
        } else {
            self.edit_periods(now, |periods, running| periods.reset(running, made, now));
        }
    }

    /// Drops the tokens of the stays that resets have cancelled. Returns whether any cancellation was new.
    pub fn cancel(&mut self, cancellations: &[Cancellation], now: Now) -> bool {
        let stay = self.entry.rule.stay();
        let used = self.entry.missing(now);
        let is_new = self.edit_periods(now, |periods, _| periods.cancel(cancellations));
        if self.entry.rule.stay() != stay || self.entry.missing(now) < used {
            self.entry.forget_stored();
            self.entry.forget_search_results();
            self.refill_slice(now);
            self.pay_for_base(self.entry.missing(now).max(Amount::ZERO), now);
        }
        is_new
    }
}
