//! Keeps an entry's window in the part that the wall clock is in.

use super::Entry;
use super::level::Use;
use crate::model::algorithm::{Gauge, is_far_ahead};
use crate::model::limit::Rule;
use crate::model::time::Now;

impl Entry {
    /// Moves a window to the part that the wall clock is in. It moves back only if it is far ahead of the clock.
    ///
    /// For a metered key, this ends the running stay. The cells and the unreported tokens of expired parts are dropped,
    /// and the cells of parts that have begun are applied.
    pub fn roll(&mut self, now: Now) {
        if self.level.is_current(&self.rule, now) {
            return;
        }
        if let Some(span) = self.level.span() {
            return self.set_window(span.at(&self.rule, now));
        }

        let before = self.part();
        if self.rule.is_metered() {
            if self.rule.part_at(now.wall) > before {
                self.metered().end_period();
            } else if is_far_ahead(&self.rule, before, now) {
                return self.metered().enter_earlier_period(now);
            }
        }

        self.level.roll(&self.rule, now);
        self.slice.roll(&self.rule, now);
        let present = self.part();
        let parts = self.level.uses().1.len() as u64;
        if present == before || self.shared.is_none() {
            return;
        }

        self.set_unreported_aside(before);

        // Peers whose clocks are ahead may have sent cells for future parts. Those cells were stored but not applied,
        // so apply the ones whose part has now begun.
        let has_begun = |part: u64| before < part && part <= present;
        let due: Vec<_> = self.counter().cells().filter(|cell| has_begun(cell.part)).collect();
        for cell in due {
            let amount = if cell.is_restored { self.beyond_base(&cell, now) } else { cell.counted.net() };
            self.apply(Use { part: cell.part, amount, floor: None }, super::Timing::Open, now);
        }

        // Drop the cells and the unreported tokens of the parts that have expired. If the clock was set back, drop all
        // of them. Their tokens then stay in the level.
        let keeps_late = self.keeps_late_counts();
        let counts = |part: u64| present > before && (keeps_late || part.saturating_add(parts) > present);
        if let Some(shared) = &mut self.shared {
            shared.counter.retain(|cell| counts(cell.part));
            if let Some(cold) = &mut shared.cold {
                cold.pending.retain(|pending| counts(pending.part));
            }
        }
        self.metered().update_carried(super::Timing::Open, now);
    }

    /// Moves a window back to the part that the wall clock is in, after the clock was set back. Used tokens stay used,
    /// but the cells of the PN-counter are dropped unless the key is metered.
    pub fn move_back(&mut self, now: Now) {
        let before = self.part();
        if self.rule.is_metered() && self.rule.part_at(now.wall) < before {
            return self.metered().enter_earlier_period(now);
        }
        self.level.move_back(&self.rule, now);
        self.slice.move_back(&self.rule, now);
        let part = self.part();
        if part == before {
            return;
        }
        if let Some(shared) = &mut self.shared {
            shared.counter.retain(|_| false);
        }
        self.forget_stored();
        if let Some(cold) = self.shared.as_mut().and_then(|shared| shared.cold.as_mut()) {
            for pending in &mut cold.pending {
                pending.part = part;
            }
            if let Some(level) = cold.division.level_mut() {
                level.move_back(&self.rule, now);
            }
        }
    }

    /// Restores the `level` that the key had in a period to which the clock has returned, unless the entry has more
    /// usage now. `of` is the rule that `level` was counted under.
    ///
    /// Does nothing if the key is metered, or was metered under `of`. Such a key keeps that usage among its ended
    /// periods, see `metering/clock.rs`.
    pub fn return_to(&mut self, of: &Rule, mut level: Gauge, now: Now) {
        level.roll(of, now);
        let is_either_metered = self.rule.is_metered() || of.is_metered();
        if is_either_metered || !self.rule.has_same_parts(of) {
            return;
        }
        let has_more_usage_now = level.level(of, of.whole(), now) > of.whole() - self.missing(now);
        if !has_more_usage_now {
            self.move_back(now);
            self.restore(level, now);
            self.forget_stored();
            self.share_window();
        }
    }
}
