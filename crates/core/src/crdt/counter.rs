//! The PN-counter of one key. The parent module defines *run*, *cell*, *update* and *report*.
//!
//! Cells hold cumulative totals, so it is harmless to apply one twice, late or out of order. Only the increase of a
//! cell changes the key's level.

use std::convert::Infallible;
use std::sync::LazyLock;

use bincode::{Decode, Encode};
use crdts::{CmRDT, CvRDT};

use super::cells::Cells;
use crate::model::amount::Amount;
use crate::model::time::{Instant, Nanos};

/// The unit of [`Cell::changed`].
const TENTH: Nanos = Nanos::from_millis(100);

/// A short id for a run, valid only inside one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct RunIndex(pub u32);

/// Whole tokens, granted and refunded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Counted {
    /// Tokens granted.
    pub granted: u64,
    /// Tokens refunded.
    pub refunded: u64,
}

impl Counted {
    /// `granted` tokens, without refunds.
    #[must_use]
    pub const fn grant(granted: u64) -> Self {
        Self { granted, refunded: 0 }
    }

    /// Adds the grants and the refunds of `other`.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            granted: self.granted.saturating_add(other.granted),
            refunded: self.refunded.saturating_add(other.refunded),
        }
    }

    /// The increase since `before`.
    #[must_use]
    pub const fn since(self, before: Self) -> Self {
        Self {
            granted: self.granted.saturating_sub(before.granted),
            refunded: self.refunded.saturating_sub(before.refunded),
        }
    }

    /// Whether both totals are at least those of `other`.
    pub(crate) const fn includes(self, other: Self) -> bool {
        self.granted >= other.granted && self.refunded >= other.refunded
    }

    /// Grants minus refunds.
    #[must_use]
    pub fn net(self) -> Amount {
        Amount::tokens(self.granted.saturating_sub(self.refunded))
            - Amount::tokens(self.refunded.saturating_sub(self.granted))
    }
}

/// A cell of a key's PN-counter: what one run has granted and refunded, in one part of a window or since a bucket was
/// last idle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Cell {
    /// The run.
    pub run: RunIndex,
    /// Tells the cells of one run apart. Each new cell has a new serial number, and its totals begin at zero.
    pub serial: u32,
    /// The number of the window's part. 0 for a bucket.
    pub part: u64,
    /// The cumulative grants and refunds.
    pub counted: Counted,
    /// The number of the run's report that last changed the cell.
    pub report: u64,
    /// Whether the cell states usage from a snapshot or an import, instead of the run's own grants.
    ///
    /// Several nodes may restore the same usage. So restored cells are not added up: only the highest one applies.
    pub is_restored: bool,
    /// When this node last changed the cell, in tenths of a second since the node's start. The value means nothing to
    /// other nodes.
    pub changed: u32,
}

/// An update: the message that tells a peer the current value of a cell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CellUpdate {
    /// The cell.
    pub cell: Cell,
    /// How much the cell has grown in this report. `None` if the receiver may have missed earlier reports.
    ///
    /// A receiver that has dropped the key no longer has the cell's previous value, so it can't compute the increase
    /// itself.
    pub increase: Option<Counted>,
    /// The tokens that the key lacks of its whole limit, as far as the sender knows. Those that will lapse are left out.
    ///
    /// The receiver uses this to bound what it takes from a bucket, because older grants may have been refilled
    /// already. Under a slow limit, refunded tokens are still included, because the receiver may not have the refund
    /// yet.
    pub missing: Amount,
    /// The mark (the id) of the key's last reset, see `reset.rs`. 0 if there has been no reset recently.
    pub reset: u64,
}

/// The PN-counter of a key, as a list of cells.
///
/// `crdts::PNCounter` keeps its totals in two trees, which take several hundred bytes for each key. This counter merges
/// in the same way, and takes no more memory than its cells.
#[derive(Clone, Debug, Default)]
pub struct Counter(Cells);

impl Counter {
    /// The cells, the oldest first.
    #[inline]
    pub fn cells(&self) -> impl DoubleEndedIterator<Item = Cell> + Clone {
        self.0.iter()
    }

    /// The cells, each with whether it is unchanged since [`Self::mark_saved`]. If any is, no cell has been removed since.
    pub fn cells_with_marks(&self) -> impl Iterator<Item = (Cell, bool)> {
        (0..self.0.len()).map(|index| (self.0.get(index), self.0.is_saved(index)))
    }

    /// Notes whether the disk has all cells as they are now.
    pub fn mark_saved(&mut self, is_saved: bool) {
        self.0.mark_saved(is_saved);
    }

    /// Whether there is no cell.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    /// The time since a cell last changed. Zero if there are none.
    pub fn changed_ago(&self, now: Instant) -> Nanos {
        now.since(self.cells().map(|cell| cell.changed_at()).max().unwrap_or(now))
    }

    /// Whether any run has refunded tokens.
    pub fn has_refunds(&self) -> bool {
        self.cells().any(|cell| cell.counted.refunded > 0)
    }

    /// Finds the cell with the same run and serial number as `cell`.
    pub fn find(&self, cell: &Cell) -> Option<Cell> {
        self.cells().find(|known| known.is_same(cell))
    }

    /// The tokens that both counters include, and that adding their usage would therefore count twice.
    ///
    /// For each cell that both have, these are the smaller grants minus the smaller refunds. Restored cells are left
    /// out.
    pub fn net_in_common(&self, other: &Self) -> Amount {
        let in_both = |theirs: Cell| {
            let only_theirs = theirs.counted.since(self.find(&theirs)?.counted);
            Some(theirs.counted.since(only_theirs).net())
        };
        other.cells().filter(|cell| !cell.is_restored).filter_map(in_both).sum()
    }

    /// Removes the cells for which `keep` returns false.
    pub fn retain(&mut self, keep: impl Fn(&Cell) -> bool) {
        if !self.cells().all(|cell| keep(&cell)) {
            self.0 = Cells::new(self.cells().filter(keep).collect());
        }
    }

    /// Assigns all cells to the given part of a window.
    pub fn move_to(&mut self, part: u64) {
        self.0 = Cells::new(self.cells().map(|cell| Cell { part, ..cell }).collect());
    }

    /// The grants minus the refunds in the given part of a window, without restored cells.
    pub fn net_in(&self, part: u64) -> Amount {
        self.cells().filter(|cell| cell.part == part && !cell.is_restored).map(|cell| cell.counted.net()).sum()
    }

    /// A counter without cells.
    pub fn empty() -> &'static Self {
        static EMPTY: LazyLock<Counter> = LazyLock::new(Counter::default);
        &EMPTY
    }
}

impl Cell {
    /// Returns the cell with `at` as the time of its last change.
    pub(crate) const fn changed(self, at: Instant) -> Self {
        Self { changed: (at.since_start().0 / TENTH.0) as u32, ..self }
    }

    /// When this node last changed the cell.
    pub(crate) const fn changed_at(&self) -> Instant {
        Instant::after_start(TENTH.times(self.changed as u64))
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (self.run, self.serial) == (other.run, other.serial)
    }
}

impl CmRDT for Counter {
    type Op = Cell;
    type Validation = Infallible;

    fn validate_op(&self, _: &Cell) -> Result<(), Infallible> {
        Ok(())
    }

    /// Adds the cell, or merges it into its known version by keeping the larger grants and the larger refunds.
    fn apply(&mut self, cell: Cell) {
        let Some(index) = self.cells().position(|known| known.is_same(&cell)) else { return self.0.push(cell) };
        let known = self.0.get(index);
        let counted = known.counted.plus(cell.counted.since(known.counted));
        let later = if cell.report >= known.report { cell } else { known };
        self.0.set(index, Cell { counted, ..later });

        debug_assert!(self.0.get(index).counted.includes(known.counted), "counts only grow");
        debug_assert!(self.0.get(index).report >= known.report, "a cell never goes back to an earlier report");
    }
}

impl CvRDT for Counter {
    type Validation = Infallible;

    fn validate_merge(&self, _: &Self) -> Result<(), Infallible> {
        Ok(())
    }

    fn merge(&mut self, other: Self) {
        if self.is_empty() {
            *self = other;
            self.mark_saved(false);
        } else {
            for cell in other.cells() {
                self.apply(cell);
            }
        }
    }
}

impl FromIterator<Cell> for Counter {
    fn from_iter<I: IntoIterator<Item = Cell>>(cells: I) -> Self {
        let mut counter = Self::default();
        for cell in cells {
            counter.apply(cell);
        }
        counter
    }
}

#[cfg(test)]
mod tests {
    use crdts::Dot;
    use crdts::pncounter::{Dir, Op, PNCounter};
    use proptest::prelude::*;

    use super::*;

    fn cells() -> impl Strategy<Value = Vec<Cell>> {
        let cell = (0..3u32, 0..2u32, 0..1000u64, 0..1000u64).prop_map(|(run, serial, granted, refunded)| Cell {
            run: RunIndex(run),
            serial,
            counted: Counted { granted, refunded },
            ..Cell::default()
        });
        proptest::collection::vec(cell, 1..20)
    }

    /// The cells of the merged counters, in a fixed order.
    fn merged(all: &[&[Cell]]) -> Vec<Cell> {
        let mut counter = Counter::default();
        all.iter().for_each(|cells| counter.merge(cells.iter().copied().collect()));
        let mut cells: Vec<Cell> = counter.cells().collect();
        cells.sort_by_key(|cell| (cell.run, cell.serial));
        cells
    }

    proptest! {
        #[test]
        fn merge_is_commutative_associative_and_idempotent(a in cells(), b in cells(), c in cells()) {
            prop_assert_eq!(merged(&[&a, &b]), merged(&[&b, &a]));
            prop_assert_eq!(merged(&[&merged(&[&a, &b]), &c]), merged(&[&a, &merged(&[&b, &c])]));
            prop_assert_eq!(merged(&[&a, &a]), merged(&[&a]));
        }

        /// The model is the PN-counter of the crate `crdts`.
        #[test]
        fn reordered_and_repeated_cells_end_with_the_value_of_a_pn_counter(
            cells in cells(), order in proptest::collection::vec(0..1000usize, 1..60),
        ) {
            let mut model = PNCounter::new();
            for Cell { run, serial, counted, .. } in &cells {
                model.apply(Op { dot: Dot::new((*run, *serial), counted.granted), dir: Dir::Pos });
                model.apply(Op { dot: Dot::new((*run, *serial), counted.refunded), dir: Dir::Neg });
            }
            let (mut counter, mut increases) = (Counter::default(), Amount::ZERO);
            for cell in order.iter().map(|i| i % cells.len()).chain(0..cells.len()).map(|i| cells[i]) {
                let known = counter.find(&cell).map(|known| known.counted).unwrap_or_default();
                increases += cell.counted.since(known).net();
                counter.apply(cell);
            }
            prop_assert_eq!(counter.net_in(0).floor().to_string(), model.read().to_string());
            prop_assert_eq!(increases, counter.net_in(0));
        }
    }
}
