//! Passes usage between an entry's level, which has the running period, and its other [`Periods`].

use std::sync::{Arc, LazyLock};

use super::{Entry, Flag};
use crate::amount::Amount;
use crate::counts::{Count, Counted, Pending, Slot};
use crate::limit::Rule;
use crate::metering::{Ended, Numbered, Periods};
use crate::time::Now;

impl Entry {
    /// The rule, with the number of the level's period.
    pub fn running(&self) -> Numbered<'_> {
        Numbered { rule: &self.rule, part: self.part() }
    }

    pub fn periods(&self) -> &Periods {
        static NONE: LazyLock<Periods> = LazyLock::new(Periods::default);
        self.shared.as_ref().and_then(|shared| shared.periods.as_deref()).unwrap_or(&NONE)
    }

    /// Passes the periods and the running one to `edit`. An entry has memory for its periods only while there are some.
    pub fn edit_periods<T>(&mut self, edit: impl FnOnce(&mut Periods, Numbered<'_>) -> T) -> T {
        let (mut kept, mut new) = (self.shared.as_mut().and_then(|shared| shared.periods.take()), Periods::default());
        let periods = kept.as_deref_mut().unwrap_or(&mut new);
        let result = edit(periods, self.running());
        if cfg!(debug_assertions) {
            periods.assert_valid();
        }
        if !periods.is_empty() {
            self.shared.get_or_insert_default().periods = Some(kept.unwrap_or_else(|| Box::new(new)));
        }
        result
    }

    /// Whether the entry must be kept although the key has all its tokens.
    pub fn has_history(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| shared.periods.is_some()) || self.rule.extra() > 0
    }

    /// See [`Periods::ended_for`].
    pub fn ended_for(&self, rule: &Arc<Rule>, part: u64, now: Now) -> Option<(Arc<Rule>, u64)> {
        self.periods().ended_for(self.running(), Numbered { rule, part }, now)
    }

    /// Like [`Self::ended_for`], for another run's slot. A known slot stays in the period that has it.
    pub(super) fn ended_for_slot(&mut self, of: &Arc<Rule>, slot: &Slot, now: Now) -> Option<(Arc<Rule>, u64)> {
        if let Some(ended) = self.periods().with_slot(slot) {
            return Some((Arc::clone(ended.rule()), ended.part()));
        }
        if self.slots().iter().any(|known| known.is_same(slot)) {
            return None;
        }
        let ended = self.ended_for(of, slot.part, now);
        let has_other_periods = of.has_periods() && self.rule.has_periods() && !self.rule.has_same_parts(of);
        if ended.is_none() && (has_other_periods || self.rule.outlasts(of)) {
            // the sender may have heard of a change that this node has yet to make
            let starts = if of.has_periods() { of.part_start(slot.part) } else { 0 };
            self.cold_mut().foreign.push((slot.changed(now.at), starts));
        }
        ended
    }

    /// Takes the running period's usage and counts out of the entry. The level stays as it is. The slots for which
    /// `stays` returns true stay too, and their tokens are left out of the result.
    pub(super) fn take_running(&mut self, stays: impl Fn(&Slot) -> bool) -> Ended {
        let (part, used) = (self.part(), self.level.uses().1.first().copied().unwrap_or_default());
        let (staying, slots): (Vec<Slot>, _) =
            self.slots().iter().filter(|slot| slot.part == part).partition(|slot| stays(slot));
        let used = used - staying.iter().map(|slot| slot.counted.net()).sum();
        let mut ended = Ended::new(Arc::clone(&self.rule), part, used);
        if self.has(Flag::Clustered) {
            ended = ended.with_counts(slots, self.pending().filter(|pending| pending.part == part));
        }
        self.unreported = 0;
        if let Some(shared) = &mut self.shared {
            shared.counter.retain(|slot| slot.part != part || stays(slot));
            if let Some(cold) = &mut shared.cold {
                cold.pending.retain(|pending| pending.part != part);
            }
        }
        ended
    }

    /// Adds the usage and the counts of `other` to the period to which they belong. The slice pays nothing.
    pub fn add_usage(&mut self, other: &Ended, now: Now) {
        match self.ended_for(other.rule(), other.part(), now) {
            Some(_) => self.edit_periods(|periods, running| periods.add(running, other)),
            None => self.add_running(other, Amount::ZERO, now),
        }
    }

    /// Keeps the running period, which has just ended.
    pub(super) fn end_period(&mut self, now: Now) {
        let (ended, is_moved_back) = (self.take_running(|_| false), self.set(Flag::MovedBack, false));
        // the top-up ends with the period, and one for the new period may have arrived early
        self.rule = Arc::clone(self.rule.without_extra());
        self.set(Flag::Stale, true);
        self.edit_periods(|periods, _| periods.end(ended, is_moved_back, now));
    }

    /// Adds what this node had counted in `earlier`, a period of its previous table, and not reported. With
    /// `raises_base`, also raises the usage that is in no slot to that of `earlier`.
    pub fn take_own_ended(&mut self, earlier: &Ended, raises_base: bool, now: Now) {
        let base = (raises_base && earlier.is_used()).then(|| earlier.base().ceil());
        let unreported = earlier.pending().iter().filter(|own| !own.is_restored);
        let Some((rule, part)) = self.ended_for(earlier.rule(), earlier.part(), now) else {
            // the cluster has moved the period's usage into the running period
            if let Some(base) = base {
                self.raise_base(earlier.rule(), earlier.part(), base, now);
            }
            return unreported.for_each(|own| self.count_again(*own, earlier.rule(), now));
        };
        let base = base.map(|base| Pending { part, counted: Counted::grant(base), is_restored: true });
        let has_peers = self.has(Flag::Clustered);
        self.edit_periods(|periods, running| {
            for own in base.iter().chain(unreported) {
                periods.count_own(running, &rule, Pending { part, ..*own }, has_peers);
            }
        });
    }

    /// The slots of ended periods for which `is_wanted` returns true, as counts, each with its period's rule.
    pub fn ended_counts(&self, is_wanted: impl Fn(&Slot) -> bool, now: Now) -> Vec<(Arc<Rule>, Count)> {
        let mut counts = Vec::new();
        for ended in self.periods().ended() {
            let slots = ended.slots().iter().filter(|slot| is_wanted(slot));
            counts.extend(slots.map(|slot| (Arc::clone(ended.rule()), self.count_of(slot, now))));
        }
        counts
    }
}
