//! Moves the running period of a key when an administrator changes its calendar, and merges two counts of a key.

use std::sync::Arc;

use crdts::CvRDT as _;

use super::{Entry, Flag};
use crate::amount::Amount;
use crate::counts::Slot;
use crate::limit::Rule;
use crate::metering::Ended;
use crate::time::Now;

impl Entry {
    /// Applies a rule that has been the key's since the wall-clock time `since`. Both rules must have periods.
    pub(super) fn change_periods(&mut self, rule: &Arc<Rule>, since: u64, now: Now) {
        self.edit_periods(|periods, _| periods.apply_late_rule(rule, since, now));
        if self.rule.has_same_parts(rule) {
            return self.convert(rule.with_extra(self.rule.extra()), now);
        }
        let undone = self.edit_periods(|periods, _| periods.take_undone(rule, since, now));
        let (part, extra) = (rule.part_at(since), undone.iter().map(|ended| ended.rule().extra()).max());
        self.edit_periods(|periods, _| periods.note_split(rule.period(part), since));
        for ended in &undone {
            self.add_running(ended, self.slice_part(ended.used()), now);
            self.edit_periods(|periods, _| periods.note_move(ended.period(), rule.period(part)));
        }
        self.edit_periods(|periods, running| periods.note_move(running.period(), rule.period(part)));
        let foreign = self.cold_if_any().map(|cold| std::mem::take(&mut cold.foreign)).unwrap_or_default();
        self.convert(rule.with_extra(self.rule.extra().max(extra.unwrap_or(0))), now);
        if part < self.part() {
            let is_later = |slot: &Slot| foreign.iter().any(|(of, starts)| of.is_same(slot) && *starts > since);
            self.end_as(part, is_later, now);
        }
    }

    /// Ends the running count as the earlier period `part`. The slots for which `stays` returns true begin the new count.
    fn end_as(&mut self, part: u64, stays: impl Fn(&Slot) -> bool, now: Now) {
        let ended = self.take_running(stays).renumbered(part);
        self.clear_running(ended.used(), now);
        self.edit_periods(|periods, running| periods.add(running, &ended));
    }

    /// Takes `tokens` that now count elsewhere out of the running period, together with its top-up, and fills the slice.
    pub(super) fn clear_running(&mut self, tokens: Amount, now: Now) {
        if let Some(used) = self.level.used_in(self.part()) {
            *used -= tokens;
        }
        self.rule = Arc::clone(self.rule.without_extra());
        self.slice.set_level(&self.rule, now, Amount::AMPLE);
        if let Some(cold) = self.cold_if_any() {
            cold.next = None;
        }
    }

    /// Adds the usage and the counts of `other` to the running period. This node's slice pays `paid`.
    pub(super) fn add_running(&mut self, other: &Ended, paid: Amount, now: Now) {
        let part = self.part();
        self.take(super::level::Use { part, amount: other.used(), floor: None }, super::Timing::Open, now);
        self.pay(paid, now);
        other.pending().iter().for_each(|own| self.add_pending(part, own.counted, own.is_restored));
        if !other.slots().is_empty() {
            let slots = other.slots().iter().map(|slot| Slot { part, ..*slot }).collect();
            self.shared.get_or_insert_default().counter.merge(slots);
        }
    }

    /// Adds another count of the same key, because a change has given both counts the same period. `other` must have a
    /// rule with the same periods as this entry. `tag` is the count tag that it has had. Returns whether a central store
    /// has to hear of the change.
    pub fn merge_count(&mut self, mut other: Self, tag: u64, now: Now) -> bool {
        let paid = other.slice.capacity(&other.rule) - other.slice.level(&other.rule, now);
        let (used, extra) = (other.missing(now), other.rule.extra().max(self.rule.extra()));
        if used > Amount::ZERO {
            self.begin_window(now);
        }
        // the parts of a sliding window become one
        other.convert_parts(other.part());
        self.add_running(&other.take_running(|_| false).with_used(used), paid, now);
        self.edit_periods(|periods, running| periods.merge(running, other.periods()));
        let latest = if other.has(Flag::Superseded) && !self.has(Flag::Superseded) { &self.rule } else { &other.rule };
        self.convert(latest.with_extra(extra), now);
        self.set_named_at(self.named_at().max(other.named_at()));
        self.granted = self.granted.saturating_add(other.granted);
        self.add_refunded_alone(other.counted_alone().refunded);
        self.text = self.text.take().or(other.text.take());
        self.note_merged((tag, other.granted, used), other.take_account(), now)
    }
}
