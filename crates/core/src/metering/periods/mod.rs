//! The usage of a metered key outside its running stay. The usage of the running stay is in the key's level.
//!
//! A *stay* is an unbroken time in one period, and a *row* is the sum of the stays that are billed for one period.
//! [`crate::metering`] defines these terms, as well as *move*, *rest* and *carry*.
//!
//! | file | job |
//! | --- | --- |
//! | this one | adds ended stays, and changes their usage |
//! | `moves.rs` | decides whether a stay moves or rests after a change of the calendar, and finds its row |
//! | `carried.rs` | says which ended stays count against the running quota |
//! | `cancelled.rs` | says which stays a reset has cancelled |
//! | `retention.rs` | says which rows are listed, and drops the others |

mod cancelled;
mod carried;
mod moves;
mod retention;

use std::sync::Arc;

pub use self::moves::Move;
use super::Ended;
use crate::cluster::wire::{Cancellation, CopiedPeriod, MOVES_KEPT};
use crate::crdt::{Cell, Counted, Pending, Reporter};
use crate::model::amount::Amount;
use crate::model::limit::{Period, Rule, StayNumber};
use crate::model::time::{Now, WallNanos};

/// The ended stays of one count of a key, and the moves that say in which period's row each stay is billed.
///
/// A stay is an unbroken time in one period. A key usually has one stay in each period, which ends with the period. A
/// change of the key's calendar, such as a new billing day, ends a stay sooner.
#[derive(Clone, Debug, Default)]
pub struct Periods {
    /// Sorted by the end of the period, then by its start, and then by the stay's number.
    ended: Box<[Ended]>,
    /// The oldest first.
    moves: Box<[Move]>,
    /// Sorted by their marks.
    cancellations: Box<[Cancellation]>,
    /// See [`Self::carried`].
    carried: Amount,
}

/// Identifies a period by a rule and the period's number under that rule.
///
/// A key can be in the same period more than once. The rule's [stay](Rule::stay) number says which of these times is
/// meant.
#[derive(Clone, Copy, Debug)]
pub struct Numbered<'a> {
    pub rule: &'a Arc<Rule>,
    pub part: u64,
}

impl Numbered<'_> {
    /// The start and the end of the period. Only valid if the rule [has periods](Rule::has_periods).
    pub fn period(self) -> Period {
        self.rule.period(self.part)
    }

    /// The start and the end of the period, if the rule is metered.
    pub fn metered_period(self) -> Option<Period> {
        self.rule.is_metered().then(|| self.period())
    }

    pub fn is_same_stay(self, other: Numbered<'_>) -> bool {
        self.rule.stay() == other.rule.stay() && self.period() == other.period()
    }

    /// Whether tokens that were counted in `of` belong somewhere else than in `self`, the key's running stay.
    ///
    /// Metered tokens belong in the running stay only if `of` is that same stay. Tokens that were counted under a rule
    /// that is not metered belong in it unless their period is over.
    pub fn excludes(self, of: Numbered<'_>, now: Now) -> bool {
        let is_same_calendar = self.rule.has_same_parts(of.rule);
        if !of.rule.is_metered() {
            let is_over = || if is_same_calendar { of.part < self.part } else { of.period().ends <= now.wall };
            return of.rule.has_periods() && is_over();
        }
        if !self.rule.is_metered() {
            return true;
        }
        if is_same_calendar {
            of.part != self.part || of.rule.stay() != self.rule.stay()
        } else {
            !of.is_same_stay(self)
        }
    }

    /// Whether the tokens of this period may count against the quota of the `running` one. This period must include the
    /// present, and must not be longer.
    fn may_count_in(self, running: Numbered<'_>, now: Now) -> bool {
        self.period().includes(now.wall) && !self.rule.outlasts(running.rule)
    }
}

impl Ended {
    pub const fn numbered(&self) -> Numbered<'_> {
        Numbered { rule: self.rule(), part: self.part() }
    }
}

/// In all methods, `running` is the entry's current rule together with the number of its running period.
impl Periods {
    pub fn is_empty(&self) -> bool {
        self.ended.is_empty() && self.moves.is_empty() && self.cancellations.is_empty() && self.carried == Amount::ZERO
    }

    /// The ended stays, the oldest first. Some may be too old to be listed, see [`Self::rows`].
    pub fn ended(&self) -> &[Ended] {
        &self.ended
    }

    /// The ended stay that has the same period and the same stay number as `stay`.
    pub fn find(&self, stay: Numbered<'_>) -> Option<&Ended> {
        self.position(stay).map(|position| &self.ended[position])
    }

    /// Whether `stay` is one of the ended stays.
    pub fn has_ended(&self, stay: Numbered<'_>) -> bool {
        self.position(stay).is_some()
    }

    /// Whether any ended stay is in the row of `period`.
    pub fn has_row(&self, period: Period) -> bool {
        self.ended.iter().any(|ended| self.row_of(ended.numbered()).period() == period)
    }

    /// The ended stay whose PN-counter has a version of this cell, that is, a cell with the same run and serial number.
    pub fn with_cell(&self, cell: &Cell) -> Option<&Ended> {
        self.ended.iter().find(|ended| ended.counter().find(cell).is_some())
    }

    /// The end of each period that has an ended stay, or that a move leads into.
    pub fn ends(&self) -> impl Iterator<Item = u64> {
        let periods = self.ended.iter().map(Ended::numbered).chain(self.moves.iter().map(Move::target));
        periods.map(|period| period.period().ends)
    }

    /// Panics if the stays are out of order, or if one is there twice.
    pub fn assert_valid(&self) {
        let stays: Vec<_> = self.ended.iter().map(order).collect();
        assert!(stays.is_sorted_by(|a, b| a < b), "ended stays are out of order, or one is there twice: {stays:?}");
        assert!(self.moves.len() <= MOVES_KEPT, "a disk can't keep {} moves", self.moves.len());
        for ended in &self.ended {
            let cells = ended.counter().cells().map(|cell| cell.part);
            let mut parts = cells.chain(ended.pending().iter().map(|own| own.part));
            let has_tokens = ended.is_open() || ended.used() != Amount::ZERO;
            assert!(!has_tokens || !self.is_cancelled(ended.numbered()), "a cancelled stay has tokens: {ended:?}");
            assert!(parts.all(|part| part == ended.part()), "a period has counts of another: {ended:?}");
        }
    }

    fn position(&self, stay: Numbered<'_>) -> Option<usize> {
        self.ended.iter().rposition(|ended| ended.numbered().is_same_stay(stay))
    }

    /// Removes and returns the stays for which `is_wanted` returns true. The first argument of `is_wanted` is the
    /// period in whose row the stay is listed.
    pub fn take(&mut self, is_wanted: impl Fn(Period, &Ended) -> bool) -> Vec<Ended> {
        let is_wanted = |ended: &Ended| is_wanted(self.row_of(ended.numbered()).period(), ended);
        if !self.ended.iter().any(is_wanted) {
            return Vec::new();
        }
        let (taken, kept): (_, Vec<_>) = self.ended.iter().cloned().partition(is_wanted);
        self.ended = kept.into();
        taken
    }

    /// Passes each stay in the row of `period` to `edit`.
    fn edit_row(&mut self, period: Period, mut edit: impl FnMut(&mut Ended)) {
        for position in 0..self.ended.len() {
            if self.row_of(self.ended[position].numbered()).period() == period {
                edit(&mut self.ended[position]);
            }
        }
    }

    /// Passes the ended stay `wanted` to `edit`. A missing stay is added first, unless neither rule is metered. A
    /// cancelled stay is empty again afterwards.
    fn edit_stay(&mut self, running: Numbered<'_>, wanted: Numbered<'_>, edit: impl FnOnce(&mut Ended)) {
        let is_either_metered = wanted.rule.is_metered() || running.rule.is_metered();
        if !self.has_ended(wanted) && is_either_metered {
            let mut all = std::mem::take(&mut self.ended).into_vec();
            all.push(Ended::new(wanted.rule.with_tag_of(running.rule), wanted.part, Amount::ZERO));
            all.sort_by_cached_key(order);
            self.ended = all.into();
        }
        if let Some(position) = self.position(wanted) {
            edit(&mut self.ended[position]);
        }
        if self.is_cancelled(wanted) {
            self.empty_cancelled();
        }
    }

    /// Adds the usage, the cells and the unreported tokens of `other` to the matching ended stay, which is created if
    /// necessary.
    ///
    /// Does nothing if `other` [is empty](Ended::is_empty). A stay is only created if its rule or the running one
    /// is metered.
    pub fn add(&mut self, running: Numbered<'_>, other: &Ended) {
        if !other.is_empty() {
            self.edit_stay(running, other.numbered(), |own| own.add(other));
        }
    }

    /// Adds the stays and the moves of another count of the key.
    pub fn merge(&mut self, running: Numbered<'_>, other: &Self) {
        self.cancel(&other.cancellations);
        self.add_moves(running, &other.moves);
        for ended in &other.ended {
            self.add(running, ended);
        }
    }

    /// The base usage of the ended stays in the row of `period`: their tokens from disks, imports and dropped cells.
    /// See [`Ended::base`].
    pub fn base(&self, period: Period) -> Amount {
        self.ended.iter().filter(|ended| self.row_of(ended.numbered()).period() == period).map(Ended::base).sum()
    }

    /// Applies another run's cell to the ended stay `of`. `increase` is what the update adds if this node does not know
    /// the cell.
    pub fn count(&mut self, running: Numbered<'_>, of: Numbered<'_>, cell: Cell, increase: Option<Counted>) {
        let base = if cell.is_restored { self.base(self.row_of(of).period()) } else { Amount::ZERO };
        self.edit_stay(running, of, |ended| ended.count(cell, increase, base));
    }

    /// Applies grants or refunds of this node to the ended stay in the period `own.part` of `rule`. A node that
    /// `has_peers` keeps them for its next report.
    pub fn count_own(&mut self, running: Numbered<'_>, rule: &Arc<Rule>, own: Pending, has_peers: bool) {
        let of = Numbered { rule, part: own.part };
        let base = if own.is_restored { self.base(self.row_of(of).period()) } else { Amount::ZERO };
        self.edit_stay(running, of, |ended| ended.count_own(own, base, has_peers));
    }

    /// Gives the stays in the row of `period` a top-up of `tokens`, in place of an earlier one. Returns whether that
    /// changes anything.
    pub fn top_up(&mut self, period: Period, tokens: u64) -> bool {
        let mut is_new = false;
        self.edit_row(period, |ended| {
            let rule = ended.rule().with_extra(tokens);
            if rule.extra() != ended.rule().extra() {
                is_new = true;
                ended.set_rule(rule);
            }
        });
        is_new
    }

    /// The top-up that the stays in the row of `period` have.
    pub fn extra(&self, period: Period) -> u64 {
        let in_row = self.ended.iter().filter(|ended| self.row_of(ended.numbered()).period() == period);
        in_row.map(|ended| ended.rule().extra()).max().unwrap_or(0)
    }

    /// Applies a change of the plan or the rate that this node has heard of late. Returns whether any row has changed.
    ///
    /// `rule` has been the key's since the wall-clock time `since`. The rows that have ended since then, and that have
    /// the same calendar, now show its plan and its rate.
    pub fn apply_late_rule(&mut self, running: Numbered<'_>, rule: &Arc<Rule>, since: WallNanos, now: Now) -> bool {
        let rows = self.merged(running, None);
        let has_ended_since = |row: &&Ended| since < row.period().ends && row.period().ends <= now.wall;
        let late = rows.iter().filter(has_ended_since).filter(|row| row.rule().has_same_parts(rule));
        let mut has_changed = false;
        for row in late {
            has_changed |= self.set_terms(running, Numbered { rule, part: row.part() }, Some(row.rule()), since);
        }
        has_changed
    }

    /// Applies a reset that was made at the wall-clock time `made`, in a period other than the running one. Clears the
    /// usage of that period's row.
    pub fn reset(&mut self, running: Numbered<'_>, made: WallNanos, now: Now) {
        let mut rows = self.ended.iter().map(|ended| self.row_of(ended.numbered()).period());
        if let Some(row) = rows.find(|row| self.is_hit_by_reset(running, *row, made, now)) {
            self.edit_row(row, Ended::clear);
        }
    }

    /// Forgets the usage of the ended stays in the row of `period`.
    pub fn clear_row(&mut self, period: Period) {
        self.edit_row(period, Ended::clear);
    }

    /// Clears the ended stays whose tokens are included in the key's level, because the level has been reset.
    pub fn reset_carried(&mut self, running: Numbered<'_>, now: Now) {
        for position in 0..self.ended.len() {
            if self.is_carried(running, self.ended[position].numbered(), now) {
                self.ended[position].clear();
            }
        }
        self.carried = Amount::ZERO;
    }

    /// Whether a reset at the wall-clock time `made` cancels the usage in the row of `period`.
    ///
    /// A row that the key has left for a shorter period (a resting row) may include that time too. It is spared,
    /// because the reset was meant for the shorter period.
    pub fn is_hit_by_reset(&self, running: Numbered<'_>, period: Period, made: WallNanos, now: Now) -> bool {
        (self.began(period)..period.ends).contains(&made) && self.resting(running, now).all(|row| row != period)
    }

    /// Takes over an ended stay that was copied from a member under `rule`.
    pub fn install(&mut self, running: Numbered<'_>, rule: &Arc<Rule>, copied: &CopiedPeriod) {
        self.edit_stay(running, Numbered { rule, part: copied.part }, |ended| ended.install(copied));
    }

    /// Puts this node's unreported tokens into new cells, and passes each cell to `send` with the rule of its stay.
    pub fn report(&mut self, reporter: &mut Reporter<'_>, mut send: impl FnMut(&Arc<Rule>, Cell)) {
        for ended in &mut self.ended {
            ended.report(reporter, &mut send);
        }
    }

    /// Drops the cells for which `keep` returns false. Their tokens stay in the usage.
    ///
    /// `keep` also gets the wall-clock time until which the cell may still grow. That is the end of the stay's period,
    /// or of the row that the stay has moved to if that is later.
    pub fn retain_cells(&mut self, keep: impl Fn(u64, &Cell) -> bool) {
        for position in 0..self.ended.len() {
            let ended = &self.ended[position];
            if ended.is_open() {
                let ends = ended.period().ends.max(self.row_of(ended.numbered()).period().ends);
                self.ended[position].retain_cells(|cell| keep(ends, cell));
            }
        }
    }
}

fn order(ended: &Ended) -> (u64, u64, StayNumber) {
    let Period { starts, ends } = ended.period();
    (ends, starts, ended.rule().stay())
}

#[cfg(test)]
mod tests;
