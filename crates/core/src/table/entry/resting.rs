//! Lets the running period of a metered key rest while the key has a rule that can't keep its usage, and resumes it.
//!
//! A resting period is one of the key's ended periods, although its time is not over. So late counts and leases find it, and
//! it is saved and copied like the others.

use std::sync::Arc;

use super::Entry;
use crate::amount::Amount;
use crate::counts::Slot;
use crate::limit::Rule;
use crate::metering::{Ended, Numbered};
use crate::time::{Nanos, Now};

/// By how much the time of a change may be later than a count that a peer has made after it.
const CLOCKS_DIFFER: Nanos = Nanos::from_millis(250);

impl Entry {
    /// Lets the running period rest, and begins a new count under `rule`. That has been the key's rule since the wall-clock
    /// time `since`.
    pub(super) fn rest(&mut self, rule: &Arc<Rule>, since: u64, now: Now) {
        let early = self.take_early_slots(rule, since, now);
        let resting = self.take_running(|_| false);
        self.clear_running(resting.used(), now);
        self.edit_periods(|periods, running| periods.add(running, &resting));
        self.convert(Arc::clone(rule), now);
        for slot in early {
            if rule.has_periods() && slot.part < self.part() {
                let of = Numbered { rule, part: slot.part };
                self.edit_periods(|periods, running| periods.count(running, of, slot, None));
            } else {
                let counted = Ended::new(Arc::clone(rule), slot.part, slot.counted.net()).with_counts([slot], []);
                self.add_running(&counted, Amount::ZERO, now);
            }
        }
    }

    /// Takes the slots out of the running period that peers have counted under `rule`, because they have heard of it sooner.
    /// Each gets the number of its period under that rule.
    fn take_early_slots(&mut self, rule: &Rule, since: u64, now: Now) -> Vec<Slot> {
        let foreign = self.cold_if_any().map(|cold| std::mem::take(&mut cold.foreign)).unwrap_or_default();
        let changed = now.at.minus(Nanos(now.wall.saturating_sub(since)).plus(CLOCKS_DIFFER));
        let as_early = |slot: &Slot| {
            // a slot that arrived before the change was late for an earlier change
            let (_, starts) = foreign.iter().find(|(of, _)| of.is_same(slot) && of.changed_at() >= changed)?;
            let part = if rule.has_periods() { rule.part_at(*starts) } else { 0 };
            let is_of_rule = match rule.has_periods() {
                true => rule.part_start(part) == *starts && part >= rule.part_at(since),
                false => *starts == 0,
            };
            (is_of_rule && !slot.is_restored).then_some(Slot { part, ..*slot })
        };
        let (early, present): (Vec<Slot>, _) = (self.slots().iter().filter_map(as_early).collect(), self.part());
        if let Some((shared, used)) = self.shared.as_mut().zip(self.level.used_in(present)) {
            shared.counter.retain(|slot| !early.iter().any(|one| one.is_same(slot)));
            *used -= early.iter().map(|slot| slot.counted.net()).sum();
        }
        early
    }

    /// Adds a period that has rested to the running one, which must be the same period.
    pub fn resume(&mut self, rested: &Ended, now: Now) {
        debug_assert!(rested.period() == self.running().period(), "only the running period can be resumed");
        self.convert(self.rule.with_extra(self.rule.extra().max(rested.rule().extra())), now);
        self.add_running(rested, self.slice_part(rested.used()), now);
        self.edit_periods(|periods, running| periods.note_counted_from_start(running.period()));
        // a central store has dropped the period's count
        self.note_raised(self.missing(now).ceil(), rested.used());
    }
}
