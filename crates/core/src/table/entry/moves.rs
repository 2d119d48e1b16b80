//! Moves the running period of a key when an administrator changes its calendar, and finds the period of a count.
//!
//! The usage so far counts in the period that is current at the time of the change. Nodes hear of a change at different
//! times, so an entry remembers each [`Move`]. A count or a lease that names the old period then follows the usage.

use std::sync::Arc;

use crdts::CvRDT as _;

use super::{Ended, Entry, Flag};
use crate::amount::Amount;
use crate::counts::Slot;
use crate::limit::{Period, Rule};
use crate::time::Now;
use crate::wire::{MOVES_MAX, Move};

/// What an entry knows of periods other than the running one.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub ended: Box<[Ended]>,
    /// The oldest first.
    moves: Box<[Move]>,
}

impl Entry {
    pub(super) fn history(&self) -> Option<&History> {
        self.shared.as_ref()?.history.as_deref()
    }

    pub(super) fn edit_history(&mut self, edit: impl FnOnce(&mut History)) {
        let mut history = self.shared.as_mut().and_then(|shared| shared.history.take()).unwrap_or_default();
        edit(&mut history);
        if !history.ended.is_empty() || !history.moves.is_empty() {
            self.shared.get_or_insert_default().history = Some(history);
        }
    }

    /// Whether the entry must be kept although the key has all its tokens.
    pub fn has_history(&self) -> bool {
        self.history().is_some() || self.rule.extra() > 0
    }

    pub fn moves(&self) -> &[Move] {
        self.history().map_or(&[], |history| &history.moves)
    }

    pub fn set_moves(&mut self, moves: &[Move]) {
        if moves != self.moves() {
            self.edit_history(|history| history.moves = moves[moves.len().saturating_sub(MOVES_MAX)..].into());
        }
    }

    fn note_move(&mut self, from: Period, into: Period) {
        let redirected = |known: &Move| Move { into: if known.into == from { into } else { known.into }, ..*known };
        // a period to which the key returns has its own usage again
        let others = self.moves().iter().filter(|known| known.from != from && known.from != into).map(redirected);
        let moves: Vec<Move> = others.chain([Move { from, into }]).filter(|one| one.from != one.into).collect();
        self.set_moves(&moves);
    }

    pub(super) fn prune_moves(&mut self, now: Now) {
        let is_needed = |one: &&Move| one.from.ends.max(one.into.ends) > now.wall || self.has_ended(one.into);
        self.set_moves(&self.moves().iter().filter(is_needed).copied().collect::<Vec<_>>());
    }

    /// The period of the level. Only valid if the rule [has periods](Rule::has_periods).
    pub fn running_period(&self) -> Period {
        self.rule.period(self.part())
    }

    /// The period that now has the usage of `period`. If another count of the key has used `period` after the move, and has
    /// been merged into this one since, that is `period` itself.
    pub(super) fn moved(&self, period: Period) -> Period {
        self.moves().iter().find(|one| one.from == period && !self.has_ended(period)).map_or(period, |one| one.into)
    }

    /// Whether `period` is one of the ended periods.
    pub fn has_ended(&self, period: Period) -> bool {
        self.ended().iter().any(|ended| ended.period() == period)
    }

    /// Whether the usage of `period` is in this entry, in the running period or in an ended one.
    pub fn has_usage_of(&self, period: Period) -> bool {
        self.moved(period) == self.running_period() || self.has_ended(self.moved(period))
    }

    /// The wall-clock time since which tokens have been counted in `period`. That is its start, unless usage was moved
    /// into it.
    pub(super) fn began(&self, period: Period) -> u64 {
        self.moves().iter().filter(|one| one.into == period).map(|one| one.from.starts).min().unwrap_or(period.starts)
    }

    /// The ended period to which tokens belong that were counted in `part` under the rule `of`: a rule, and the period's
    /// number under that rule. `None` if the tokens belong to the running period or to a later one.
    pub fn ended_for(&self, of: &Arc<Rule>, part: u64, now: Now) -> Option<(Arc<Rule>, u64)> {
        let is_same = self.rule.has_same_parts(of);
        if !of.has_periods() || is_same && part >= self.part() {
            return None;
        }
        let period = self.moved(of.period(part));
        if self.rule.has_periods() && period == self.running_period() {
            return None;
        }
        match self.ended().iter().find(|ended| ended.period() == period) {
            Some(ended) => Some((Arc::clone(&ended.rule), ended.part)),
            None if period.ends > now.wall && !is_same => None,
            None if period == of.period(part) || !self.rule.has_periods() => Some((Arc::clone(of), part)),
            None => Some((Arc::clone(self.rule.without_extra()), self.rule.part_at(period.starts))),
        }
    }

    /// Like [`Self::ended_for`], for another run's slot. A known slot stays in the period that has it.
    pub(super) fn ended_for_slot(&mut self, of: &Arc<Rule>, slot: &Slot, now: Now) -> Option<(Arc<Rule>, u64)> {
        let has_slot = |slots: &[Slot]| slots.iter().any(|known| (known.run, known.serial) == (slot.run, slot.serial));
        if let Some(ended) = self.ended().iter().find(|ended| has_slot(ended.slots())) {
            return Some((Arc::clone(&ended.rule), ended.part));
        }
        if has_slot(self.slots()) {
            return None;
        }
        let ended = self.ended_for(of, slot.part, now);
        if ended.is_none() && of.has_periods() && self.rule.has_periods() && !self.rule.has_same_parts(of) {
            // the sender may have heard of a change that this node has yet to make
            self.cold_mut().foreign.push((Slot { changed: 0, ..*slot }, of.part_start(slot.part)));
        }
        ended
    }

    /// Applies a rule that has been the key's since the wall-clock time `since`. Both rules must have periods.
    pub(super) fn change_periods(&mut self, rule: &Arc<Rule>, since: u64, now: Now) {
        let is_affected = |ended: &Ended| ended.period().ends > since && ended.period().ends <= now.wall;
        for ended in self.ended_mut().iter_mut().filter(|ended| is_affected(ended) && ended.rule.has_same_parts(rule)) {
            ended.rule = rule.with_extra(ended.rule.extra());
        }
        if self.rule.has_same_parts(rule) {
            return self.convert(rule.with_extra(self.rule.extra()), now);
        }
        // under the new rule, these periods have never ended
        let is_undone = |ended: &Ended| is_affected(ended) && !ended.rule.has_same_parts(rule);
        let undone: Vec<Ended> = self.ended().iter().filter(|ended| is_undone(ended)).cloned().collect();
        self.edit_ended(|all| all.retain(|ended| !is_undone(ended)));
        let (part, extra) = (rule.part_at(since), undone.iter().map(|ended| ended.rule.extra()).max());
        for ended in &undone {
            self.add_running(ended, self.slice_part(ended.used), now);
            self.note_move(ended.period(), rule.period(part));
        }
        self.note_move(self.running_period(), rule.period(part));
        let foreign = self.cold_if_any().map(|cold| std::mem::take(&mut cold.foreign)).unwrap_or_default();
        self.convert(rule.with_extra(self.rule.extra().max(extra.unwrap_or(0))), now);
        if part < self.part() {
            let is_later = |slot: &Slot| {
                foreign.iter().any(|(of, starts)| (of.run, of.serial) == (slot.run, slot.serial) && *starts > since)
            };
            self.end_as(part, is_later, now);
        }
    }

    /// Ends the running count as the earlier period `part`. The slots for which `stays` returns true begin the new count.
    fn end_as(&mut self, part: u64, stays: impl Fn(&Slot) -> bool, now: Now) {
        let (mut ended, present) = (self.take_running(stays), self.part());
        self.level.used_in(present).into_iter().for_each(|used| *used -= ended.used);
        ended.part = part;
        self.add_ended(&ended);
        self.rule = Arc::clone(self.rule.without_extra());
        self.slice.set_level(&self.rule, now, Amount::MAX);
        self.cold_if_any().into_iter().for_each(|cold| cold.next = None);
    }

    /// Adds the usage and the counts of `other` to the running period. This node's slice pays `paid`.
    fn add_running(&mut self, other: &Ended, paid: Amount, now: Now) {
        let part = self.part();
        self.take(super::level::Use { part, amount: other.used, floor: None }, super::Timing::Open, now);
        self.pay(paid, now);
        other.pending().iter().for_each(|own| self.add_pending(part, own.counted, own.is_restored));
        if !other.slots().is_empty() {
            let slots = other.slots().iter().map(|slot| Slot { part, ..*slot }).collect();
            self.shared.get_or_insert_default().counter.merge(slots);
        }
    }

    fn merge_moves(&mut self, other: &Self) {
        let running = self.running_period();
        let began = self.began(running).min(other.began(running));
        other.moves().iter().for_each(|one| self.note_move(one.from, one.into));
        if began < self.began(running) {
            // one of the counts has been in this period from its start
            self.set_moves(&[self.moves(), &[Move { from: running, into: running }]].concat());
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
        let mut running = other.take_running(|_| false);
        running.used = used;
        self.add_running(&running, paid, now);
        other.ended().iter().for_each(|ended| self.add_ended(ended));
        self.merge_moves(&other);
        let latest = if other.has(Flag::Superseded) && !self.has(Flag::Superseded) { &self.rule } else { &other.rule };
        self.convert(latest.with_extra(extra), now);
        self.set_named_at(self.named_at().max(other.named_at()));
        self.granted = self.granted.saturating_add(other.granted);
        self.add_refunded_alone(other.counted_alone().refunded);
        self.text = self.text.take().or(other.text.take());
        self.note_merged((tag, other.granted, used), other.take_account(), now)
    }
}
