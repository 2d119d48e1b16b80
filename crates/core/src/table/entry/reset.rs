//! Applies a [`Reset`] to a key's level and counts. [`crate::crdt::reset`] defines the *mark* and the *stages* of a reset.

use std::sync::Arc;

use super::credit::Credit;
use super::division::Division;
use super::{Entry, Flag};
use crate::cluster::wire::LastReset;
use crate::crdt::reset::Reset;
use crate::crdt::{Counted, Counter};
use crate::model::algorithm::Gauge;
use crate::model::amount::Amount;
use crate::model::time::{Nanos, Now};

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
                let rule = Arc::clone(&self.rule);
                self.metered().spare_rows(mark, &rule);
            } else if !self.periods().knows_reset(mark) {
                self.metered().clear_period(reset.last().made(), now);
            }
            self.cold_mut().reset = reset;
            self.edit_account(|account, granted| account.note_reset(mark, granted));
        }
        self.reset().accepts(mark, now.at)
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

    /// Gives the key all its tokens back at this node, and drops its PN-counter and its unreported tokens.
    pub fn fill(&mut self, now: Now) {
        self.level = Gauge::full(&self.rule, self.rule.whole(), now);
        self.metered().edit_periods_only(|periods, running| periods.reset_carried(running, now));
        self.slice.set_level(&self.rule, now, Amount::AMPLE);
        self.share_window();
        self.unreported = 0;
        self.flags.set(Flag::MoreGauges, false);
        self.forget_search_results();
        let Some(shared) = &mut self.shared else { return };
        shared.counter = Counter::default();
        if let Some(cold) = &mut shared.cold {
            cold.division = Division::default();
            cold.lapse = None;
            cold.old_debt = None;
            cold.parked.clear();
            cold.credit = Credit::default();
            if let Some(account) = &mut cold.account {
                account.drop_level();
            }
            cold.pending.clear();
        }
    }
}
