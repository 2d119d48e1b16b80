//! Brings an entry up to date before it is used: with the steps of recounts, and with the wall clock.
//!
//! A *recount* makes all slices anew when the members change. Entries apply its steps lazily, see `escrow/steps.rs`.

use std::sync::Arc;

use super::{Entry, Flag};
use crate::escrow::share::Share;
use crate::escrow::{NO_RECOUNT, Step, StepKind, Steps, is_worth_widening};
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

    /// Calls `change`, which may switch the entry to another rule. Returns whether the entry has then got a new slice.
    ///
    /// It gets one if a takeover applies to only one of the two rules. For example, a key that becomes strict must give up
    /// its part of the dead member's share. The peers do the same, but a piece in transit is lost until the next division.
    #[inline]
    pub fn change_rule(&mut self, steps: &Steps, now: Now, change: impl FnOnce(&mut Self)) -> bool {
        let (_, before) = steps.division_for(&self.rule);
        change(self);

        let has_left = !self.is_in_division(before, steps);
        if has_left {
            self.divide_again(steps, now);
        }
        has_left
    }

    /// Whether the slice belongs to the division with that number, see [`Steps::division_for`]. A key with several windows
    /// has one share for all of them.
    #[inline]
    pub fn is_in_division(&self, number: usize, steps: &Steps) -> bool {
        steps.division_for(&self.rule).1 == number || self.has_parked()
    }

    /// Replaces the slice with this node's usual one under the entry's rule.
    #[inline(never)]
    fn divide_again(&mut self, steps: &Steps, now: Now) {
        let rule = Arc::clone(&self.rule);
        let (division, _) = steps.division_for(&rule);

        self.divide(NO_RECOUNT, division.portion.share(self.key, &rule), now);
        for step in steps.since_division(&rule) {
            self.apply_step(&Step { at: now, ..step.clone() });
        }
    }

    pub(super) fn apply_step(&mut self, step: &Step) {
        let share = step.portion.share(self.key, &self.rule);
        let Step { recount, at, .. } = *step;
        match step.change {
            StepKind::CloseAgain(reopened) if !reopened.includes(&self.rule) => {}
            StepKind::Close | StepKind::CloseAgain(_) => self.slice.close(&self.rule, at, share),
            StepKind::Widen if !is_worth_widening(&self.rule) => {}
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
        self.note_first_share(share);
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
