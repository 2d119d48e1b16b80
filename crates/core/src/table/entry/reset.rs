//! Applies a [`Reset`] to a key's level and counts. [`crate::crdt::reset`] defines the *mark* and the *stages* of a reset.

use std::sync::Arc;

use super::division::Division;
use super::{Entry, Flag};
use crate::cluster::wire::{Cancellation, KeyItem, LastReset};
use crate::crdt::reset::Reset;
use crate::crdt::{Counted, Counter};
use crate::metering::Numbered;
use crate::model::algorithm::{CLOCK_TOLERANCE, Meter};
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now, WallNanos};

impl Entry {
    /// The last reset that the entry knows of.
    pub fn reset(&self) -> Reset {
        self.cold().map(|cold| cold.reset).unwrap_or_default()
    }

    /// The mark for a reset that is made now. It follows the resets of all the key's counts.
    pub fn next_mark(&self, now: Now) -> u64 {
        let latest = self.periods().cancellations().last().map_or(0, |latest| latest.mark);
        self.reset().next_mark(now).max(latest.saturating_add(1))
    }

    /// Resets the key, under a new mark.
    ///
    /// A node with peers passes the length of a `stage`, and tells them of the reset with its next report. A node
    /// without peers passes `None`. It still keeps the mark, so that leases from before the reset are not refunded.
    pub fn make_reset(&mut self, stage: Option<Nanos>, now: Now) {
        self.repeat_reset(self.next_mark(now), stage, now);
    }

    /// Like [`Self::make_reset`], for a reset that already has a `mark` but that the peers may not have heard of. For
    /// example, it was made in a central store, or while this node was cut off.
    pub fn repeat_reset(&mut self, mark: u64, stage: Option<Nanos>, now: Now) {
        self.follow_reset(mark, stage.unwrap_or_default(), now);
        if stage.is_some() {
            self.add_pending(self.part(), Counted::default(), false);
        }
    }

    /// Resets the key if `mark` is newer than its last reset. A metered key loses only the usage of the period in which
    /// the reset was made.
    ///
    /// Returns false if the peer's update or piece that carries `mark` was made before the last reset, so that its
    /// tokens no longer apply. That is only detected during the first stage of the reset. Afterwards the result is
    /// true.
    pub fn follow_reset(&mut self, mark: u64, stage: Nanos, now: Now) -> bool {
        if mark > self.reset().mark() {
            let reset = Reset::new(mark, stage, now.at);
            if !self.rule.is_metered() {
                self.fill(now);
                self.spare_rows(mark, &Arc::clone(&self.rule));
            } else if !self.periods().knows_reset(mark) {
                self.clear_period(reset.last().made(), now);
            }
            self.cold_mut().reset = reset;
            self.edit_account(|account, granted| account.note_reset(mark, granted));
        }
        self.reset().accepts(mark, now.at)
    }

    /// Notes that the reset with that `mark` lowers no row, if it was made under a rule `of` that is not metered. A node
    /// with a metered rule would otherwise take it for a reset of version 0.4.0.
    pub fn spare_rows(&mut self, mark: u64, of: &Rule) {
        let may_be_mistaken = mark > 0 && !of.is_metered() && self.is_billed() && self.flags.has(Flag::Clustered);
        if may_be_mistaken && !self.periods().knows_reset(mark) {
            self.edit_periods_only(|periods, running| periods.cancel_nothing(running, mark));
            self.rename();
        }
    }

    /// Applies a reset that names no stays, and was `made` at that wall-clock time. Such resets come from a node without
    /// peers, and from version 0.4.0.
    fn clear_period(&mut self, made: WallNanos, now: Now) {
        let running = self.running().period();
        // If this node's clock is slightly behind, the reset was made in a period that has yet to begin here. It must not
        // clear the running one.
        let is_ahead = (running.ends..running.ends.saturating_add(CLOCK_TOLERANCE.0)).contains(&made);
        if !is_ahead && made >= self.periods().began(running).min(now.wall) {
            self.fill(now);
        } else {
            self.edit_periods(now, |periods, running| periods.reset(running, made, now));
        }
    }

    /// Drops the tokens of the stays that resets have cancelled. Returns whether any cancellation was new.
    pub fn cancel(&mut self, cancellations: &[Cancellation], now: Now) -> bool {
        let stay = self.rule.stay();
        let used = self.missing(now);
        let is_new = self.edit_periods(now, |periods, _| periods.cancel(cancellations));
        if self.rule.stay() != stay || self.missing(now) < used {
            self.forget_stored();
            self.forget_search_results();
            self.refill_slice(now);
            self.pay_for_base(self.missing(now).max(Amount::ZERO), now);
        }
        is_new
    }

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

    /// Restores the `last` reset and the PN-counter from this node's disk. The restored level already includes the
    /// tokens in `counter`.
    pub fn restore_counter(&mut self, last: LastReset, counter: &Counter, now: Now) {
        if !counter.is_empty() {
            self.shared.get_or_insert_default().counter = counter.cells().map(|cell| cell.changed(now.at)).collect();
        }
        if last.mark > self.reset().mark() {
            self.cold_mut().reset = Reset::restored(last, now.at);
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

    /// Gives the key all its tokens back at this node, and drops its PN-counter and its unreported tokens.
    pub fn fill(&mut self, now: Now) {
        self.level = Meter::full(&self.rule, self.rule.whole(), now);
        self.edit_periods_only(|periods, running| periods.reset_carried(running, now));
        self.slice.set_level(&self.rule, now, Amount::AMPLE);
        self.share_window();
        self.unreported = 0;
        self.flags.set(Flag::MoreMeters, false);
        self.forget_search_results();
        let Some(shared) = &mut self.shared else { return };
        shared.counter = Counter::default();
        if let Some(cold) = &mut shared.cold {
            cold.division = Division::default();
            cold.lapse = None;
            cold.credit.0 = Amount::ZERO;
            if let Some(account) = &mut cold.account {
                account.drop_level();
            }
            cold.pending.clear();
        }
    }
}
