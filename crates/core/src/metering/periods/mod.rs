//! All periods of a key's count but the running one, whose usage is in the key's level.
//!
//! This file adds ended periods, and changes their usage. `moves.rs` finds the period of a count after a change of the
//! calendar. `retention.rs` says which periods are listed, and drops the others.

mod moves;
mod retention;

use std::sync::Arc;

use super::Ended;
use crate::amount::Amount;
use crate::counts::{Counted, Pending, Reporter, Slot};
use crate::limit::{Period, Rule};
use crate::time::Now;
use crate::wire::{CopiedPeriod, MOVES_MAX, Move};

/// The ended periods of a key's count, and the periods whose usage has moved into others. A period that the key has left
/// for a shorter one *rests* among the ended periods until its time is over.
#[derive(Clone, Debug, Default)]
pub struct Periods {
    /// In the order of their ends.
    ended: Box<[Ended]>,
    /// The oldest first.
    moves: Box<[Move]>,
}

/// A period, named by a rule and its number under that rule.
#[derive(Clone, Copy, Debug)]
pub struct Numbered<'a> {
    pub rule: &'a Arc<Rule>,
    pub part: u64,
}

impl Numbered<'_> {
    /// Only valid if the rule [has periods](Rule::has_periods).
    pub fn period(self) -> Period {
        self.rule.period(self.part)
    }
}

impl Ended {
    pub const fn numbered(&self) -> Numbered<'_> {
        Numbered { rule: self.rule(), part: self.part() }
    }
}

/// In all methods, `running` is the count's rule with the number of its running period.
impl Periods {
    pub fn is_empty(&self) -> bool {
        self.ended.is_empty() && self.moves.is_empty()
    }

    /// The ended periods, the oldest first. Some may be too old to be listed, see [`Self::rows`].
    pub fn ended(&self) -> &[Ended] {
        &self.ended
    }

    /// Whether `period` is one of the ended periods.
    pub fn has_ended(&self, period: Period) -> bool {
        self.find(period).is_some()
    }

    /// The ended period that has a slot of the same run and serial number.
    pub fn with_slot(&self, slot: &Slot) -> Option<&Ended> {
        self.ended.iter().find(|ended| ended.slots().iter().any(|known| known.is_same(slot)))
    }

    /// Panics if the periods are out of order, or if one is there twice.
    pub fn assert_valid(&self) {
        let periods: Vec<Period> = self.ended.iter().map(Ended::period).collect();
        assert!(periods.is_sorted_by_key(|period| period.ends), "ended periods are out of order: {periods:?}");
        assert!((1..periods.len()).all(|n| !periods[..n].contains(&periods[n])), "a period ended twice: {periods:?}");
        assert!(self.moves.len() <= MOVES_MAX, "peers refuse {} moves", self.moves.len());
        for ended in &self.ended {
            let slots = ended.slots().iter().map(|slot| slot.part);
            let mut parts = slots.chain(ended.pending().iter().map(|own| own.part));
            assert!(parts.all(|part| part == ended.part()), "a period has counts of another: {ended:?}");
        }
    }

    fn find(&self, period: Period) -> Option<&Ended> {
        self.ended.iter().find(|ended| ended.period() == period)
    }

    fn find_mut(&mut self, period: Period) -> Option<&mut Ended> {
        self.ended.iter_mut().find(|ended| ended.period() == period)
    }

    fn edit_ended(&mut self, edit: impl FnOnce(&mut Vec<Ended>)) {
        let mut all = std::mem::take(&mut self.ended).into_vec();
        edit(&mut all);
        all.sort_by_key(|ended| ended.period().ends);
        self.ended = all.into();
    }

    /// The ended period `wanted`, which is added if the count lacks it. `None` if the key is not metered.
    fn find_or_add(&mut self, running: Numbered<'_>, wanted: Numbered<'_>) -> Option<&mut Ended> {
        let (Numbered { rule, part }, tag) = (wanted, running.rule.count_tag());
        if !self.has_ended(wanted.period()) && (rule.is_metered() || running.rule.is_metered()) {
            let rule = if rule.count_tag() == tag { Arc::clone(rule) } else { Arc::new(rule.with_count_tag(tag)) };
            self.edit_ended(|all| all.push(Ended::new(rule, part, Amount::ZERO)));
        }
        self.find_mut(wanted.period())
    }

    /// Adds the usage and the counts of a period.
    pub fn add(&mut self, running: Numbered<'_>, other: &Ended) {
        if (other.is_used() || other.is_open())
            && let Some(own) = self.find_or_add(running, other.numbered())
        {
            own.add(other);
        }
    }

    /// Applies another run's count to the ended period `of`. `increase` is what the count adds if its slot is unknown.
    pub fn count(&mut self, running: Numbered<'_>, of: Numbered<'_>, slot: Slot, increase: Option<Counted>) {
        if let Some(ended) = self.find_or_add(running, of) {
            ended.count(slot, increase);
        }
    }

    /// Applies a count of this node to the ended period with the number `own.part` under `rule`. A node that `has_peers`
    /// keeps the count for its next report.
    pub fn count_own(&mut self, running: Numbered<'_>, rule: &Arc<Rule>, own: Pending, has_peers: bool) {
        if let Some(ended) = self.find_or_add(running, Numbered { rule, part: own.part }) {
            ended.count_own(own, has_peers);
        }
    }

    /// Refunds up to `most` tokens to an ended period, if the count still has it. `has_peers` is as for
    /// [`Self::count_own`].
    pub fn refund(&mut self, period: Period, most: u64, has_peers: bool) {
        let Some(ended) = self.find_mut(period) else { return };
        let counted = Counted { granted: 0, refunded: ended.used().ceil().min(most) };
        if counted.refunded > 0 {
            ended.count_own(Pending { part: ended.part(), counted, is_restored: false }, has_peers);
        }
    }

    /// Gives an ended period a top-up of `tokens`, in place of an earlier one. Returns whether that changes anything.
    pub fn top_up(&mut self, period: Period, tokens: u64) -> bool {
        let Some(ended) = self.find_mut(period) else { return false };
        let rule = ended.rule().with_extra(tokens);
        let is_new = rule.extra() != ended.rule().extra();
        if is_new {
            ended.set_rule(rule);
        }
        is_new
    }

    /// Forgets the usage of the ended period in which a reset was made at the wall-clock time `made`.
    pub fn reset(&mut self, made: u64, now: Now) {
        if let Some(position) = self.ended.iter().position(|ended| self.is_hit_by_reset(ended.period(), made, now)) {
            self.ended[position].clear();
        }
    }

    /// Whether a reset at the wall-clock time `made` concerns `period`. A resting period includes that time too, but the
    /// reset was for the period that ran.
    pub fn is_hit_by_reset(&self, period: Period, made: u64, now: Now) -> bool {
        self.has_counted_at(period, made) && !self.resting(now).any(|resting| resting.period() == period)
    }

    /// Takes over an ended period that was copied from a member under `rule`.
    pub fn install(&mut self, running: Numbered<'_>, rule: &Arc<Rule>, copied: &CopiedPeriod) {
        if let Some(ended) = self.find_or_add(running, Numbered { rule, part: copied.part }) {
            ended.install(copied);
        }
    }

    /// Replaces the ended periods with those from a node's disk.
    pub fn restore(&mut self, running: Numbered<'_>, all: &[Ended]) {
        self.ended = Box::default();
        for ended in all {
            self.add(running, ended);
        }
    }

    /// Drops an ended period that is running again, because only a wrong clock has ended it.
    pub fn forget(&mut self, period: Period) {
        self.edit_ended(|all| all.retain(|ended| ended.period() != period));
    }

    /// The periods that only rest, because their time is not over.
    pub fn resting(&self, now: Now) -> impl Iterator<Item = &Ended> {
        self.ended.iter().filter(move |ended| ended.period().includes(now.wall))
    }

    /// Takes `period` out of the ended periods if it only rests.
    pub fn take_resting(&mut self, period: Period, now: Now) -> Option<Ended> {
        let resting = self.resting(now).find(|ended| ended.period() == period)?.clone();
        self.forget(period);
        Some(resting)
    }

    /// Moves this node's new counts into slots, and passes each slot to `send` with its period's rule.
    pub fn report(&mut self, reporter: &mut Reporter<'_>, mut send: impl FnMut(&Arc<Rule>, Slot)) {
        for ended in &mut self.ended {
            ended.report(reporter, &mut send);
        }
    }

    /// Drops the slots for which `keep` returns false. It gets the end of each slot's period. The counts of these slots stay
    /// in the usage.
    pub fn retain_slots(&mut self, keep: impl Fn(u64, &Slot) -> bool) {
        for ended in &mut self.ended {
            ended.retain_slots(&keep);
        }
    }
}

#[cfg(test)]
mod tests;
