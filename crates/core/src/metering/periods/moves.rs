//! Finds the period of a count after an administrator has changed the key's calendar.
//!
//! The usage so far counts in the period that is current at the time of the change. Nodes hear of a change at different
//! times, so each [`Move`] is remembered. A count or a lease that names the old period then follows the usage.

use std::sync::Arc;

use super::{Numbered, Periods};
use crate::limit::{Period, Rule};
use crate::metering::Ended;
use crate::time::Now;
use crate::wire::{MOVES_MAX, Move};

impl Periods {
    /// The moves, the oldest first.
    pub fn moves(&self) -> &[Move] {
        &self.moves
    }

    /// Replaces the moves. Only the newest [`MOVES_MAX`] are kept.
    pub fn set_moves(&mut self, moves: &[Move]) {
        self.moves = moves[moves.len().saturating_sub(MOVES_MAX)..].into();
    }

    /// Notes that the usage of the period `from` now counts in the period `into`.
    pub fn note_move(&mut self, from: Period, into: Period) {
        let redirected = |known: &Move| Move { into: if known.into == from { into } else { known.into }, ..*known };
        // a period to which the key returns has its own usage again
        let others = self.moves.iter().filter(|known| known.from != from && known.from != into).map(redirected);
        let moves: Vec<Move> = others.chain([Move { from, into }]).filter(|one| one.from != one.into).collect();
        self.set_moves(&moves);
    }

    /// Notes that only the tokens from before the wall-clock time `left` have moved out of `period`, because the key may use
    /// that period again. That happens in the count which the tokens have left, or when the old calendar returns.
    pub fn note_split(&mut self, period: Period, left: u64) {
        let (from, into) = (Period { ends: left, ..period }, self.moved(period));
        if into != period && period.starts < left && left < period.ends {
            self.note_move(from, into);
        }
    }

    /// The period that has the tokens which were counted in `period` at the wall-clock time `counted`, if they were
    /// [split off](Self::note_split). `were_counted_here` says whether they were counted in this count of the key.
    pub fn split_off(&self, period: Period, counted: u64, were_counted_here: bool) -> Option<Period> {
        let has_moved = |into| were_counted_here || self.moves.contains(&Move { from: period, into });
        let is_first_part = |from: Period| from.starts == period.starts && from.ends < period.ends;
        let split =
            self.moves.iter().find(|one| is_first_part(one.from) && counted < one.from.ends && has_moved(one.into));
        split.map(|one| one.into)
    }

    /// The rule and the number of `period`, if that is the running period or an ended one.
    pub fn numbered<'a>(&'a self, running: Numbered<'a>, period: Period) -> Option<Numbered<'a>> {
        let is_running = running.rule.has_periods() && running.period() == period;
        if is_running { Some(running) } else { self.find(period).map(Ended::numbered) }
    }

    /// Forgets the moves between periods that are over, unless the usage is still in an ended period.
    pub(super) fn prune_moves(&mut self, now: Now) {
        let is_needed = |one: &&Move| one.from.ends.max(one.into.ends) > now.wall || self.has_ended(one.into);
        self.moves = self.moves.iter().filter(is_needed).copied().collect();
    }

    /// The period that now has the usage of `period`. If another count of the key has used `period` after the move, and has
    /// been merged into this one since, that is `period` itself.
    pub fn moved(&self, period: Period) -> Period {
        self.moves.iter().find(|one| one.from == period && !self.has_ended(period)).map_or(period, |one| one.into)
    }

    /// Whether this count has the usage of `period`, in the running period or in an ended one.
    pub fn has_usage_of(&self, running: Numbered<'_>, period: Period) -> bool {
        self.moved(period) == running.period() || self.has_ended(self.moved(period))
    }

    /// The wall-clock time since which tokens have been counted in `period`. That is its start, unless usage was moved
    /// into it.
    pub fn began(&self, period: Period) -> u64 {
        self.moves.iter().filter(|one| one.into == period).map(|one| one.from.starts).min().unwrap_or(period.starts)
    }

    /// Whether `period` has the tokens that were counted at the wall-clock time `wall`.
    pub fn has_counted_at(&self, period: Period, wall: u64) -> bool {
        (self.began(period)..period.ends).contains(&wall)
    }

    /// The ended period to which tokens belong that were counted in the period `of`: a rule, and the period's number under
    /// that rule. `None` if the tokens belong to the running period or to a later one.
    pub fn ended_for(&self, running: Numbered<'_>, of: Numbered<'_>, now: Now) -> Option<(Arc<Rule>, u64)> {
        let (own, is_same) = (running.rule, running.rule.has_same_parts(of.rule));
        // a rule that is not metered may have the same periods, but must not get the tokens of a bill
        let may_be_running = own.has_periods() && (own.is_metered() || !of.rule.is_metered());
        if !of.rule.has_periods() || may_be_running && is_same && of.part >= running.part {
            return None;
        }
        let period = self.moved(of.period());
        if may_be_running && period == running.period() {
            return None;
        }
        match self.find(period) {
            Some(ended) => Some((Arc::clone(ended.rule()), ended.part())),
            // the sender has yet to hear of a shorter period, or this node of a longer one
            None if period == of.period() && of.rule.outlasts(own) => Some((Arc::clone(of.rule), of.part)),
            None if period.ends > now.wall && !is_same => None,
            None if period == of.period() || !own.has_periods() => Some((Arc::clone(of.rule), of.part)),
            None => Some((Arc::clone(own.without_extra()), own.part_at(period.starts))),
        }
    }

    /// Applies a `rule` that has been the key's since the wall-clock time `since` to the periods that have ended since then.
    /// Those of the rule's calendar get the rule.
    pub fn apply_late_rule(&mut self, rule: &Arc<Rule>, since: u64, now: Now) {
        for ended in &mut self.ended {
            if has_ended_since(ended, since, now) && ended.rule().has_same_parts(rule) {
                ended.set_rule(rule.with_extra(ended.rule().extra()));
            }
        }
    }

    /// Takes out the periods of other calendars that have ended since `since`. Under `rule`, they have never ended.
    pub fn take_undone(&mut self, rule: &Rule, since: u64, now: Now) -> Vec<Ended> {
        let is_undone = |ended: &mut Ended| has_ended_since(ended, since, now) && !ended.rule().has_same_parts(rule);
        let mut undone = Vec::new();
        self.edit_ended(|all| undone.extend(all.extract_if(.., is_undone)));
        undone
    }

    /// Adds the periods of another count of the key, which has the same running period.
    pub fn merge(&mut self, running: Numbered<'_>, other: &Self) {
        for ended in &other.ended {
            self.add(running, ended);
        }
        let period = running.period();
        let began = self.began(period).min(other.began(period));
        for one in &other.moves {
            self.note_move(one.from, one.into);
        }
        if began < self.began(period) {
            self.note_counted_from_start(period);
        }
    }

    /// Notes that `period` has tokens from its start on, although later ones have moved into it.
    pub fn note_counted_from_start(&mut self, period: Period) {
        if self.began(period) > period.starts {
            self.set_moves(&[self.moves(), &[Move { from: period, into: period }]].concat());
        }
    }
}

fn has_ended_since(ended: &Ended, since: u64, now: Now) -> bool {
    let ends = ended.period().ends;
    since < ends && ends <= now.wall
}
