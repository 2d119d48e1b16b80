//! Brings an entry up to date before it is used: with the steps of recounts, and with the wall clock.
//!
//! A *recount* makes all slices anew when the members change. Entries apply its steps lazily, see `escrow/steps.rs`.

use super::{Entry, Flag};
use crate::escrow::share::Share;
use crate::escrow::{Step, StepKind, Steps};
use crate::model::amount::Amount;
use crate::model::time::Now;

impl Entry {
    /// Applies the recount steps that the entry has missed, and moves its window to the present. Must be called before
    /// the entry is read or changed.
    #[inline(always)]
    pub fn touch(&mut self, steps: &Steps, now: Now) {
        if self.steps_taken != steps.taken()
            || !self.level.is_current(&self.rule, now)
            || self.flags.has(Flag::MoreGauges)
        {
            self.apply_missed(steps, now);
        }
    }

    #[inline(never)]
    fn apply_missed(&mut self, steps: &Steps, now: Now) {
        for step in steps.missed(self.steps_taken) {
            if step.scope.includes(&self.rule) {
                self.apply_step(step);
            }
        }
        self.steps_taken = steps.taken();
        self.roll(now);
        self.lapse_if_due(now);
        self.end_old_debt_if_due(now);
        self.drop_expired_windows(now);
    }

    pub(super) fn apply_step(&mut self, step: &Step) {
        let share = step.portion.share(self.key, &self.rule);
        let Step { recount, at, .. } = *step;
        match step.change {
            StepKind::Close => self.slice.close(&self.rule, at, share),
            StepKind::Widen => self.slice.widen(&self.rule, at, share),
            StepKind::Divide => self.divide(recount, share, at),
        }
        debug_assert!(self.slice.share() <= share, "no step leaves a node more than its new share");
    }

    /// Replaces the slice with this `share` of the tokens that are left.
    fn divide(&mut self, recount: u32, share: Share, at: Now) {
        self.roll(at);
        let debt = -self.slice.level(&self.rule, at).min(Amount::ZERO);
        let whole = self.cold_if_any().and_then(|cold| cold.division.take_level(recount));
        self.slice.divide(&self.rule, at, share, whole.unwrap_or_else(|| self.level.clone()));
        self.divide_parked(at);
        self.set_old_debt(None);
        self.note_gauges();
        if share == 0
            && let Some(owed) = self.cold().and_then(|cold| cold.division.owed(recount))
        {
            self.slice.spend(&self.rule, at, Amount::ZERO, owed.min(debt));
        }
        self.forget_search_results();
    }
}
