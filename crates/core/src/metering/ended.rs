//! One ended stay of a metered key. A *stay* is an unbroken time in one period, see the parent module.
//!
//! When a period ends, its usage and the cells of its PN-counter move from the key's entry into an [`Ended`]. An update
//! that arrives late is added there.
//!
//! Once a period has ended at a run, that run's cells of the period no longer change: any later tokens go into a new
//! cell. So the cells can be dropped when all members have reported beyond the period's end. A run that was ended for
//! its silence has not reported that far, so its cells are kept. Without them, the grants that it brings back would be
//! added twice.

use std::sync::Arc;

use crdts::{CmRDT as _, CvRDT as _};

use crate::cluster::wire::CopiedPeriod;
use crate::crdt::{Cell, Counted, Counter, Pending, Reporter};
use crate::model::amount::Amount;
use crate::model::limit::{Period, Rule};

/// A key's usage in a period that has ended, or that the key has left early.
#[derive(Clone, Debug)]
pub struct Ended {
    rule: Arc<Rule>,
    part: u64,
    used: Amount,
    open: Option<Box<Open>>,
    /// Whether the stay is *foreign*: it counts against the running quota although it is listed in another period's
    /// row. See `periods/carried.rs`.
    pub(super) is_foreign: bool,
}

/// The PN-counter and the unreported tokens of an ended stay. They are kept only while peers may still need or send
/// updates for the stay.
#[derive(Clone, Debug, Default)]
struct Open {
    counter: Counter,
    pending: Vec<Pending>,
}

impl Ended {
    pub const fn new(rule: Arc<Rule>, part: u64, used: Amount) -> Self {
        Self { rule, part, used, open: None, is_foreign: false }
    }

    /// Adds PN-counter cells and unreported tokens to the stay. The stay's usage must include their tokens already.
    pub fn with_counts(
        mut self,
        cells: impl IntoIterator<Item = Cell>,
        pending: impl IntoIterator<Item = Pending>,
    ) -> Self {
        self.keep(cells, pending);
        self
    }

    /// Returns this period with another usage.
    pub fn with_used(self, used: Amount) -> Self {
        Self { used, ..self }
    }

    /// The rule that the key had at the end of the period.
    pub const fn rule(&self) -> &Arc<Rule> {
        &self.rule
    }

    /// The number of the period under [`Self::rule`].
    pub const fn part(&self) -> u64 {
        self.part
    }

    pub const fn used(&self) -> Amount {
        self.used
    }

    pub fn period(&self) -> Period {
        self.rule.period(self.part)
    }

    /// The cells that peers may still need or send.
    pub fn counter(&self) -> &Counter {
        self.open.as_ref().map_or(Counter::empty(), |open| &open.counter)
    }

    /// The grants and refunds that this node has made in the stay, and has not reported yet.
    pub fn pending(&self) -> &[Pending] {
        self.open.as_ref().map_or(&[], |open| &open.pending)
    }

    /// Whether the stay still has cells or unreported tokens, because peers may still need or send updates for it.
    pub const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether the period has anything to bill: used tokens, or a top-up.
    pub fn is_used(&self) -> bool {
        self.used > Amount::ZERO || self.rule.extra() > 0
    }

    /// Whether the stay adds nothing to its row, and has no counts for peers.
    ///
    /// A stay with a negative usage is not empty. Two nodes can take their refunds from the same stay at the same time,
    /// and the excess then cancels tokens of another stay in the row.
    pub(super) fn is_empty(&self) -> bool {
        self.used == Amount::ZERO && self.rule.extra() == 0 && !self.is_open()
    }

    /// The base usage: the tokens that are not in the cells of any run's own grants. They come from a disk, from an
    /// import, or from cells that were dropped. Negative if those cells had more refunds than grants.
    pub fn base(&self) -> Amount {
        let cells = self.counter().cells().filter(|cell| !cell.is_restored).map(|cell| cell.counted.net());
        let own = self.pending().iter().filter(|pending| !pending.is_restored).map(|pending| pending.counted.net());
        self.used - cells.chain(own).sum()
    }

    /// The copy for a joining node.
    pub fn copy(&self) -> CopiedPeriod {
        let cells = self.counter().cells().map(|cell| Cell { changed: 0, ..cell }).collect();
        CopiedPeriod { part: self.part, used: self.used, cells }
    }

    pub(super) fn has_length_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.rule, &other.rule) || self.rule.period_tag() == other.rule.period_tag()
    }

    /// Replaces the rule by one with the same periods.
    pub(super) fn set_rule(&mut self, rule: Arc<Rule>) {
        debug_assert!(rule.period(self.part) == self.period(), "a new rule must not move an ended period");
        self.rule = rule;
    }

    fn keep(&mut self, cells: impl IntoIterator<Item = Cell>, pending: impl IntoIterator<Item = Pending>) {
        let part = self.part;
        let counter: Counter = cells.into_iter().map(|cell| Cell { part, ..cell }).collect();
        let pending: Vec<_> = pending.into_iter().map(|pending| Pending { part, ..pending }).collect();
        if !counter.is_empty() || !pending.is_empty() {
            let open = self.open.get_or_insert_default();
            open.counter.merge(counter);
            open.pending.extend(pending);
        }
    }

    /// Adds the usage, the cells and the unreported tokens of `other`. The larger top-up is kept.
    ///
    /// A cell that both stays have is counted once. That can happen when two counts of a key are merged: a node that
    /// lacked the plan of one of them may have put the same cell into both.
    pub(super) fn add(&mut self, other: &Self) {
        self.used += other.used - self.counter().net_in_common(other.counter());
        self.keep(other.counter().cells(), other.pending().iter().copied());
        self.rule = self.rule.with_extra(self.rule.extra().max(other.rule.extra()));
    }

    /// Applies another run's cell to the stay. `increase` is what the update adds if this node does not know the cell.
    ///
    /// A cell that was restored from a snapshot adds only the tokens by which it exceeds `base`, the base usage of the
    /// stay's row.
    pub(super) fn count(&mut self, cell: Cell, increase: Option<Counted>, base: Amount) {
        let known = self.counter().find(&cell).map(|known| known.counted);
        self.used += match known {
            Some(_) if cell.is_restored => Amount::ZERO,
            None if cell.is_restored => (cell.counted.net() - base.max(Amount::ZERO)).max(Amount::ZERO),
            Some(known) => cell.counted.since(known).net(),
            None => increase.unwrap_or(cell.counted).net(),
        };
        self.keep([cell], []);
    }

    /// Applies grants or refunds of this node to the stay. A node that `has_peers` keeps them for its next report.
    ///
    /// Usage that was restored from a snapshot adds only the tokens by which it exceeds `base`, the base usage of the
    /// stay's row.
    pub(super) fn count_own(&mut self, own: Pending, base: Amount, has_peers: bool) {
        let amount = own.counted.net() - if own.is_restored { base.max(Amount::ZERO) } else { Amount::ZERO };
        if !own.is_restored || amount > Amount::ZERO {
            self.used += amount;
            self.keep([], has_peers.then_some(own));
        }
    }

    /// Refunds up to `most` tokens, and returns how many. `has_peers` is as for [`Self::count_own`].
    pub(super) fn refund(&mut self, most: u64, has_peers: bool) -> u64 {
        let counted = Counted { granted: 0, refunded: self.used.ceil().min(most) };
        if counted.refunded > 0 {
            self.count_own(Pending { part: self.part, counted, is_restored: false }, Amount::ZERO, has_peers);
        }
        counted.refunded
    }

    /// Takes over the copy of this stay that a member has sent to this joining node. This node's own unreported tokens
    /// are added to the copied usage.
    pub(super) fn install(&mut self, copied: &CopiedPeriod) {
        self.used = copied.used + self.pending().iter().map(|pending| pending.counted.net()).sum();
        self.keep(copied.cells.iter().copied(), []);
    }

    /// Puts each of this node's unreported increases into a new cell, and passes that cell to `send`.
    pub(super) fn report(&mut self, reporter: &mut Reporter<'_>, mut send: impl FnMut(&Arc<Rule>, Cell)) {
        let Some(open) = &mut self.open else { return };
        for Pending { part, counted, is_restored } in std::mem::take(&mut open.pending) {
            let cell = Cell { counted, report: reporter.report, ..reporter.new_cell(part, is_restored) };
            open.counter.apply(cell);
            send(&self.rule, cell);
        }
    }

    /// Drops the cells for which `keep` returns false. Their tokens stay in the usage.
    pub(super) fn retain_cells(&mut self, keep: impl Fn(&Cell) -> bool) {
        let Some(open) = &mut self.open else { return };
        open.counter.retain(keep);
        self.open.take_if(|open| open.counter.is_empty() && open.pending.is_empty());
    }

    /// Forgets the usage, because the key was reset during the period.
    pub(super) fn clear(&mut self) {
        self.used = Amount::ZERO;
        self.open = None;
    }
}
