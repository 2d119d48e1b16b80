//! Passes usage between an entry's level, which has the running stay, and its [`Periods`], which have the ended ones.
//!
//! A *stay* is an unbroken time that a metered key spends in one period. The level also *carries* the tokens of those
//! ended stays that count against the running quota. See [`crate::metering`].

use std::sync::{Arc, LazyLock};

use crdts::CvRDT as _;

use super::MeteredKey;
use crate::crdt::Counter;
use crate::crdt::{Cell, Counted, Pending};
use crate::metering::{Ended, Numbered, Periods};
use crate::model::amount::Amount;
use crate::model::limit::{Period, Rule};
use crate::model::time::{Nanos, Now};
use crate::table::entry::level::Use;
use crate::table::entry::{Entry, Flag, Timing};

impl Entry {
    /// Identifies the running period and stay: the entry's rule, with the number of the period that the level is in.
    pub fn running(&self) -> Numbered<'_> {
        Numbered { rule: &self.rule, part: self.part() }
    }

    /// The running period, if the key is metered.
    pub fn metered_period(&self) -> Option<Period> {
        self.running().metered_period()
    }

    /// Whether the key is metered, and `row` is its running period.
    pub fn runs_in(&self, row: Period) -> bool {
        self.metered_period() == Some(row)
    }

    pub fn periods(&self) -> &Periods {
        static NONE: LazyLock<Periods> = LazyLock::new(Periods::default);
        self.shared.as_ref().and_then(|shared| shared.history.0.as_deref()).unwrap_or(&NONE)
    }

    /// Whether the entry has ended periods, moves or a top-up. It must then be kept even if the key has all its tokens.
    pub fn has_history(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| shared.history.0.is_some()) || self.rule.extra() > 0
    }

    /// Whether tokens that were granted in the given `part` of a window under the rule `of` are still part of the
    /// level's usage.
    ///
    /// `end` is the wall-clock time at which that window was expected to end. For a bucket, the result is true unless
    /// the tokens were metered.
    pub fn counts_in(&mut self, of: &Arc<Rule>, part: u64, end: u64, now: Now) -> bool {
        let both_have_periods = self.rule.has_periods() && of.has_periods();
        if of.is_metered() || both_have_periods {
            let stay = Numbered { rule: of, part };
            return !self.running().excludes(stay, now) || self.periods().is_carried(self.running(), stay, now);
        }
        if !self.rule.algorithm().windowed() {
            return true;
        }
        if now.wall >= end {
            return false;
        }
        if !self.rule.has_same_parts(of) {
            // a change of the rule has moved the tokens into the new rule's window
            return true;
        }
        match self.level.span() {
            // An expiring counter's end may have moved since the grant, when nodes merged their windows. It is taken to
            // be the same window if it ends less than half a period after `end`.
            Some(span) => {
                span.is_running() && Nanos::from_millis(span.end()).since(Nanos(end)).times(2) < self.rule.window()
            }
            None => self.level.used_in(part).is_some(),
        }
    }

    /// The running stay with its usage, but without its cells and unreported tokens.
    pub fn running_stay(&self) -> Ended {
        let used = self.level.uses().1.first().copied().unwrap_or_default();
        Ended::new(Arc::clone(&self.rule), self.part(), used - self.periods().carried())
    }

    /// The ended stay to which another run's cell belongs, as a rule and the number of a period under that rule. `None` if
    /// the cell belongs to the running stay.
    ///
    /// A new cell belongs to the stay that the peer has `named`. A known one remains in the stay that has it, which may be
    /// another after [`Periods::merge_stays`].
    #[inline]
    fn ended_stay_of(&self, cell: &Cell, named: Numbered<'_>, now: Now) -> Option<(Arc<Rule>, u64)> {
        if let Some(holder) = self.periods().with_cell(cell) {
            return Some((Arc::clone(holder.rule()), holder.part()));
        }

        let is_new_in_other = self.running().excludes(named, now) && self.counter().find(cell).is_none();
        is_new_in_other.then(|| (Arc::clone(named.rule), named.part))
    }
}

impl MeteredKey<'_> {
    /// Calls `edit` with the entry's ended periods and its running one. Then updates the level, because the edit may
    /// have changed which ended stays count against the running quota.
    pub fn edit_periods<T>(&mut self, now: Now, edit: impl FnOnce(&mut Periods, Numbered<'_>) -> T) -> T {
        let result = self.edit_periods_only(edit);
        self.update_carried(Timing::Open, now);
        result
    }

    /// Like [`Self::edit_periods`], but leaves the level alone. The `Periods` are allocated only while they are not
    /// empty.
    pub fn edit_periods_only<T>(&mut self, edit: impl FnOnce(&mut Periods, Numbered<'_>) -> T) -> T {
        let mut kept = self.entry.shared.as_mut().and_then(|shared| shared.history.0.take());
        let mut new = Periods::default();
        let periods = kept.as_deref_mut().unwrap_or(&mut new);
        let result = edit(periods, self.entry.running());
        if cfg!(debug_assertions) {
            periods.assert_valid();
        }
        if !periods.is_empty() {
            self.entry.shared.get_or_insert_default().history.0 = Some(kept.unwrap_or_else(|| Box::new(new)));
        }
        result
    }

    /// Makes the level include exactly the ended stays that count against the running quota. If the key has returned to
    /// a stay that had ended, that stay becomes the running one again. See [`Periods::update_carried`].
    pub(crate) fn update_carried(&mut self, timing: Timing, now: Now) {
        if !self.entry.has_history() || !self.entry.level.is_current(&self.entry.rule, now) {
            return;
        }
        if self.entry.periods().is_cancelled(self.entry.running()) {
            self.end_stay();
            self.entry.rule = self.entry.periods().skip_cancelled(self.entry.running());
        }
        let (amount, resumed) = self.edit_periods_only(|periods, running| periods.update_carried(running, now));
        let amount =
            amount - self.entry.counter().net_in_common(resumed.as_ref().map_or(Counter::empty(), Ended::counter));
        if amount != Amount::ZERO {
            self.entry.apply(Use { part: self.entry.part(), amount, floor: None }, timing, now);
        }
        if let Some(resumed) = resumed {
            self.entry.convert(self.entry.rule.with_extra(self.entry.rule.extra().max(resumed.rule().extra())), now);
            self.add_running(&resumed.with_used(Amount::ZERO), now);
        }
    }

    /// Merges a peer's cell that was counted under the rule `of`, unless it belongs to the running stay. Returns whether it
    /// did. In either case, the key first follows the peer into a later stay.
    #[inline]
    pub fn merge_if_ended(
        &mut self,
        cell: &Cell,
        increase: Option<Counted>,
        of: &Arc<Rule>,
        timing: Timing,
        now: Now,
    ) -> bool {
        let named = Numbered { rule: of, part: cell.part };
        self.follow_later_stay(named, now);

        // only now, because a stay that has just ended may have the cell
        let ended = self.entry.ended_stay_of(cell, named, now);
        self.settle_terms(named, ended.is_some());

        let Some((rule, part)) = ended else { return false };
        self.count_in_stay(Numbered { rule: &rule, part }, *cell, increase, timing, now);
        true
    }

    /// Begins the stay that a peer has `named`, if that is a later one in the running period. The slice pays for any usage
    /// that this brings into the level.
    #[inline]
    fn follow_later_stay(&mut self, named: Numbered<'_>, now: Now) {
        if named.rule.stay() > self.entry.rule.stay() && self.entry.runs_in(named.period()) {
            let before = self.entry.missing(now);
            self.begin_stay(named.rule.stay(), now);
            self.follow_carried(before, now);
        }
    }

    /// Makes and announces a move in place, if a peer has `named` a stay under another plan or rate than this node has for
    /// it. See [`Periods::move_for_dispute`].
    #[inline]
    fn settle_terms(&mut self, named: Numbered<'_>, is_ended: bool) {
        if let Some(in_place) = self.entry.periods().move_for_dispute(self.entry.running(), named, is_ended) {
            self.edit_periods_only(|periods, running| periods.add_moves(running, &[in_place]));
            self.announce_name();
        }
    }

    /// Applies a cell that belongs to another period or stay than the running one. It is kept for billing even if the
    /// sender's clock was wrong, unless its period lies beyond the range of the clock.
    fn count_in_stay(&mut self, of: Numbered<'_>, cell: Cell, increase: Option<Counted>, timing: Timing, now: Now) {
        let used = self.entry.missing(now);
        if of.period().ends < u64::MAX {
            self.edit_periods_only(|periods, running| {
                periods.count(running, of, cell, increase);
                periods.note_foreign(running, of, now);
            });
        }
        self.update_carried(timing, now);
        let added = self.entry.missing(now) - used;
        if cell.is_restored && added > Amount::ZERO {
            self.pay_for_base(added, now);
        }
    }

    /// Makes this node's slice pay its share of `amount`, which an import or a snapshot has added to a metered key's
    /// usage. No node has granted those tokens, so no slice has paid for them yet.
    pub(crate) fn pay_for_base(&mut self, amount: Amount, now: Now) {
        if self.entry.rule.is_metered() {
            self.entry.slice.pay(&self.entry.rule, now, self.entry.slice.part_of(amount));
        }
    }

    /// Moves `tokens` that this node has just granted from the running stay to an ended `stay`, which the level must
    /// include. The level and the slice remain as they are.
    pub fn bill_in(&mut self, stay: Numbered<'_>, tokens: u64, now: Now) {
        let own = |part, counted| Pending { part, counted, is_restored: false };
        self.entry.count_again(
            own(self.entry.part(), Counted { granted: 0, refunded: tokens }),
            &Arc::clone(&self.entry.rule),
            now,
        );
        self.entry.count_again(own(stay.part, Counted::grant(tokens)), stay.rule, now);
    }

    /// Takes the cells and the unreported tokens of the running stay out of the entry, and returns them as an ended
    /// stay. The level remains as it is.
    pub(crate) fn take_running(&mut self) -> Ended {
        let mut ended = self.entry.running_stay();
        let part = self.entry.part();
        if self.entry.flags.has(Flag::Clustered) {
            let cells = self.entry.counter().cells().filter(|cell| cell.part == part);
            ended = ended.with_counts(cells, self.entry.pending().filter(|pending| pending.part == part));
        }
        self.entry.unreported = 0;
        if let Some(shared) = &mut self.entry.shared {
            shared.counter.retain(|cell| cell.part != part);
            if let Some(cold) = &mut shared.cold {
                cold.pending.retain(|pending| pending.part != part);
            }
        }
        ended
    }

    /// Ends the running stay of a metered key although its period goes on. The stay's tokens remain in the level, as
    /// carried tokens.
    pub(crate) fn end_stay(&mut self) {
        if self.entry.rule.is_metered() {
            let ended = self.take_running();
            self.edit_periods_only(|periods, running| {
                periods.add(running, &ended);
                periods.set_carried(periods.carried() + ended.used());
            });
        }
    }

    /// Moves the running stay to the ended ones, because the clock has just left its period. The caller must then begin
    /// the new period in the level.
    pub(crate) fn end_period(&mut self) {
        debug_assert!(self.entry.rule.is_metered(), "only a metered key has a running stay");
        let ended = self.take_running();
        self.set_reopened(false);
        // A top-up ends with its period, so go back to the rule without it. `Stale` makes the rule be looked up again,
        // because a top-up for the new period may have arrived early.
        self.entry.rule = Arc::clone(self.entry.rule.plain());
        self.entry.flags.set(Flag::Stale, true);
        self.edit_periods_only(|periods, _| {
            periods.end(&ended);
            periods.set_carried(Amount::ZERO);
        });
    }

    /// Adds the usage, the cells and the unreported tokens of `other` to the running stay. The slice pays nothing.
    pub(crate) fn add_running(&mut self, other: &Ended, now: Now) {
        let part = self.entry.part();
        self.entry.apply(Use { part, amount: other.used(), floor: None }, Timing::Open, now);
        for own in other.pending() {
            self.entry.add_pending(part, own.counted, own.is_restored);
        }
        if !other.counter().is_empty() {
            let cells = other.counter().cells().map(|cell| Cell { part, ..cell }).collect();
            self.entry.shared.get_or_insert_default().counter.merge(cells);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crdt::{CellUpdate, Counted, Reporter, RunIndex};
    use crate::escrow::Steps;
    use crate::escrow::share::WHOLE;
    use crate::model::key::KeyId;
    use crate::model::limit::{Algorithm, Origin, RuleSpec, StayNumber};
    use crate::model::time::Instant;
    use crate::table::Received;

    const NOW: Now = Now { at: Instant::START, wall: 1_000_000 };

    /// The entry of a monthly key at a node with peers.
    fn monthly() -> (Entry, Arc<Rule>) {
        let spec = RuleSpec::new(Algorithm::CalendarWindow, "1000/month".parse().expect("a rate"));
        let rule = Arc::new(Rule::new("api", Origin::Configured, spec).expect("a rule"));
        let mut entry = Entry::new(KeyId(1), Arc::clone(&rule), WHOLE, &Steps::new(WHOLE), NOW);
        entry.flags.set(Flag::Clustered, true);
        (entry, rule)
    }

    fn received(cell: Cell) -> Received {
        Received {
            update: CellUpdate { cell, ..CellUpdate::default() },
            lapsing: Amount::ZERO,
            complete: 0,
            timing: Timing::Open,
            debtors: 2,
            is_from_other_side: false,
        }
    }

    /// The members drop the cells of a run that has left. If such a cell grew later, they would take it for a new one
    /// and count all its tokens again.
    #[test]
    fn a_run_that_has_left_counts_in_new_cells() {
        let ((mut entry, _), mut serial) = (monthly(), 0);
        for (report, (granted, has_left)) in (1..).zip([(10, false), (20, false), (5, true)]) {
            entry.add_pending(entry.part(), Counted::grant(granted), false);
            let mut reporter = Reporter { run: RunIndex(1), report, serial: &mut serial, heard: NOW.at, has_left };
            entry.report(&mut reporter, NOW, |_, _| {});
        }
        assert_eq!(Vec::from_iter(entry.counter().cells().map(|cell| cell.counted.granted)), [30, 5]);
    }

    #[test]
    fn a_cell_that_two_counts_have_in_the_running_period_counts_once() {
        let [mut own, other] = [30, 40].map(|granted| {
            let (mut entry, rule) = monthly();
            let cell =
                Cell { run: RunIndex(1), part: entry.part(), counted: Counted::grant(granted), ..Cell::default() };
            entry.merge(&received(cell), &rule, NOW);
            entry
        });
        own.merge_count(other, 1, NOW);
        assert_eq!(own.missing(NOW), Amount::tokens(40));
    }

    #[test]
    fn many_resets_keep_a_top_up_in_one_ended_stay() {
        let (mut entry, rule) = monthly();
        entry.convert(rule.with_extra(50), NOW);
        for mark in 1..100 {
            let cancellations = entry.periods().to_cancel(entry.running(), mark, NOW);
            assert!(entry.metered().cancel(&cancellations, NOW));
        }
        assert_eq!(entry.rule.extra(), 50);
        assert_eq!(entry.periods().ended().len(), 1);
    }

    /// Another count of the key may be in a later stay of the same period.
    #[test]
    fn a_reset_spares_the_returns_after_a_carried_stay() {
        let (mut entry, rule) = monthly();
        entry.metered().begin_stay(StayNumber(500), NOW);
        entry.add_pending(entry.part(), Counted::grant(1), false);
        entry.metered().begin_stay(StayNumber(900), NOW);
        let cancellations = entry.periods().to_cancel(entry.running(), 2, NOW);
        entry.metered().cancel(&cancellations, NOW);
        let is_cancelled = |stay| {
            entry.periods().is_cancelled(Numbered { rule: &rule.with_stay(StayNumber(stay)), part: entry.part() })
        };
        assert_eq!([500, 700, 900].map(is_cancelled), [true, false, true]);
    }

    #[test]
    fn the_slice_pays_for_an_import_into_an_earlier_stay() {
        let (mut entry, rule) = monthly();
        entry.metered().begin_stay(StayNumber(5), NOW);
        let counted = Counted::grant(600);
        let cell = Cell { run: RunIndex(1), part: entry.part(), counted, is_restored: true, ..Cell::default() };
        entry.merge(&received(cell), &rule, NOW);
        assert_eq!(entry.slice.level(&entry.rule, NOW), Amount::tokens(400));
    }

    /// A node that has merged the stays of a row has all their cells in one stay. A later update may name another stay
    /// for the same cell.
    #[test]
    fn a_cell_counts_once_if_a_later_count_names_another_stay() {
        let (mut entry, rule) = monthly();
        for (report, (stay, granted)) in (1..).zip([(0, 10), (5, 50), (5, 57)]) {
            let (part, counted) = (entry.part(), Counted::grant(granted));
            let cell = Cell { run: RunIndex(1), report, part, counted, ..Cell::default() };
            entry.merge(&received(cell), &rule.with_stay(StayNumber(stay)), NOW);
            assert_eq!(crate::table::eviction::billed_tokens(&entry), Amount::tokens(granted));
        }
    }
}
