//! Ends a slice's debt that a lower rate or burst has made, and that the whole limit does not have.
//!
//! A slice refills at its share of the rate. So it can still lack tokens when the whole bucket is full again, and a lower
//! limit turns those into a long debt. That debt lapses when the old bucket would have been full. A further change of the rule
//! keeps that lapse, unless it ends the debt.

use super::{Entry, Flag, Lapse};
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now};

/// A piece can bring used tokens before their grants are reported. The level includes those after this time.
const REPORTED_WITHIN: Nanos = Nanos::from_secs(2);

impl Entry {
    #[inline]
    pub(super) fn old_debt(&self) -> Option<Lapse> {
        if self.flags.has(Flag::MoreGauges) { self.cold()?.old_debt.as_deref().copied() } else { None }
    }

    pub(super) fn is_slice_in_debt(&self, now: Now) -> bool {
        let has_slices = self.flags.has(Flag::Clustered) && self.rule.is_sliced();
        has_slices && !self.slice.level(&self.rule, now).covers(Amount::ZERO)
    }

    /// Must follow when the slice takes over tokens that were used under the rule `before`: in a change of the rule, or with
    /// a piece from a peer that has yet to make that change.
    pub fn note_old_debt(&mut self, before: &Rule, now: Now) {
        let is_slower = self.rule.rate().per_second() < before.rate().per_second();
        let is_smaller = self.rule.whole() < before.whole();

        if (is_slower || is_smaller) && !before.algorithm().windowed() && self.is_slice_in_debt(now) {
            let tokens = self.slice.capacity(&self.rule) - self.slice.level(&self.rule, now);
            let full_in = before.fill().time_for(before.whole(), self.missing(now));
            self.set_old_debt(Some(Lapse { at: now.at.plus(full_in.max(REPORTED_WITHIN)), tokens }));
        }
    }

    pub(super) fn set_old_debt(&mut self, debt: Option<Lapse>) {
        if debt != self.old_debt() {
            self.cold_mut().old_debt = debt.map(Box::new);
            self.note_gauges();
        }
    }

    pub(super) fn end_old_debt_if_due(&mut self, now: Now) {
        let Some(debt) = self.old_debt().filter(|debt| debt.at <= now.at) else { return };
        self.set_old_debt(None);

        // the slice may have to pay for all that the key lacks, but has no debt unless the key has one
        let missing = self.missing(now);
        let after_paying_all = self.slice.capacity(&self.rule) - missing;
        let most = after_paying_all.max((self.rule.whole() - missing).min(Amount::ZERO));
        let tokens = debt.tokens.min(most - self.slice.level(&self.rule, now));

        if tokens > Amount::ZERO {
            self.slice.give_back(&self.rule, now, tokens);
            self.forget_search_results();
        }
    }
}
