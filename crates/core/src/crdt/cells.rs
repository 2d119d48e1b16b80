//! Stores the cells of a key's PN-counter in little memory.
//!
//! Behind a load balancer, every node grants for every key, so each node keeps a cell for each member. Most cells are
//! **plain**: they belong to the same part of a window, have no refunds, are not restored from a snapshot, and their
//! numbers are small. A plain cell takes 16 bytes instead of 48. One cell that is not plain makes all cells of its key
//! take the full size.

use super::{Cell, Counted, RunIndex};

/// A plain cell keeps its exact time of change if that is at most this many tenths of a second (27 minutes) before the
/// time of the key's newest cell.
const EXACT_FOR: u32 = 1 << 14;
/// The time of an older cell may be rounded down to a multiple of this many tenths of a second (2 minutes).
const COARSE_UNIT: u32 = 1200;

/// The bit of [`PlainCell::run`] that says that the disk has the cell as it is.
const SAVED: u16 = 1 << 15;

/// A list of cells.
#[derive(Clone, Debug)]
pub(super) enum Cells {
    Plain(Common, Box<[PlainCell]>),
    Full(Box<[Cell]>),
}

/// What the plain cells of a key store only once.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Common {
    part: u32,
    /// The time that [`PlainCell::changed`] is relative to. It is a multiple of `COARSE_UNIT`, so that a time which has
    /// been rounded is not rounded further when the origin moves.
    origin: u32,
}

/// See [`Cell`] for the fields.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlainCell {
    serial: u32,
    granted: u32,
    report: u32,
    /// The run, and [`SAVED`].
    run: u16,
    /// The time of the last change, relative to [`Common::origin`]. A positive value is in tenths of a second, and a
    /// negative one in units of `COARSE_UNIT`.
    changed: i16,
}

const _: () = assert!(size_of::<PlainCell>() == 16);

impl Common {
    /// Packs a cell into 16 bytes. Returns `None` if the cell is not plain, or if its part or its time does not fit
    /// `self`.
    fn pack(self, cell: &Cell) -> Option<PlainCell> {
        debug_assert_eq!(self.origin % COARSE_UNIT, 0);
        let is_plain = cell.part == u64::from(self.part) && cell.counted.refunded == 0 && !cell.is_restored;
        if !is_plain {
            return None;
        }
        let after = i64::from(cell.changed) - i64::from(self.origin);
        let changed = if after < 0 { after.div_euclid(COARSE_UNIT.into()) } else { after };
        Some(PlainCell {
            serial: cell.serial,
            granted: cell.counted.granted.try_into().ok()?,
            report: cell.report.try_into().ok()?,
            run: cell.run.0.try_into().ok().filter(|run| *run < SAVED)?,
            changed: changed.try_into().ok()?,
        })
    }

    #[inline]
    fn unpack(self, plain: PlainCell) -> Cell {
        let unit = if plain.changed < 0 { COARSE_UNIT.cast_signed() } else { 1 };
        Cell {
            run: RunIndex((plain.run & !SAVED).into()),
            serial: plain.serial,
            part: self.part.into(),
            counted: Counted::grant(plain.granted.into()),
            report: plain.report.into(),
            is_restored: false,
            changed: self.origin.saturating_add_signed(i32::from(plain.changed) * unit),
        }
    }
}

impl Default for Cells {
    fn default() -> Self {
        Self::Plain(Common::default(), Box::default())
    }
}

impl Cells {
    /// Stores the cells in the smallest form that they fit into.
    pub fn new(cells: Vec<Cell>) -> Self {
        let newest = cells.iter().map(|cell| cell.changed).max().unwrap_or(0);
        let common = Common {
            part: cells.first().and_then(|cell| cell.part.try_into().ok()).unwrap_or(0),
            origin: newest.saturating_sub(EXACT_FOR) / COARSE_UNIT * COARSE_UNIT,
        };
        let mut plain = Vec::with_capacity(cells.len());
        plain.extend(cells.iter().map_while(|cell| common.pack(cell)));
        if plain.len() == cells.len() { Self::Plain(common, plain.into()) } else { Self::Full(cells.into()) }
    }

    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Plain(_, cells) => cells.len(),
            Self::Full(cells) => cells.len(),
        }
    }

    /// # Panics
    /// If `index` is out of bounds.
    #[inline]
    pub fn get(&self, index: usize) -> Cell {
        match self {
            Self::Plain(common, cells) => common.unpack(cells[index]),
            Self::Full(cells) => cells[index],
        }
    }

    #[inline]
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Cell> + Clone {
        (0..self.len()).map(|index| self.get(index))
    }

    /// Whether the cell at `index` is unchanged since it was [marked](Self::mark_saved). Only plain cells keep the mark.
    pub fn is_saved(&self, index: usize) -> bool {
        matches!(self, Self::Plain(_, cells) if cells[index].run & SAVED != 0)
    }

    pub fn mark_saved(&mut self, is_saved: bool) {
        let Self::Plain(_, cells) = self else { return };
        for cell in cells {
            cell.run = if is_saved { cell.run | SAVED } else { cell.run & !SAVED };
        }
    }

    /// Replaces the cell at `index`.
    pub fn set(&mut self, index: usize, cell: Cell) {
        match self {
            Self::Full(cells) => cells[index] = cell,
            Self::Plain(common, cells) => {
                if let Some(plain) = common.pack(&cell) {
                    cells[index] = plain;
                } else {
                    let mut all: Vec<Cell> = self.iter().collect();
                    all[index] = cell;
                    *self = Self::new(all);
                }
            }
        }
    }

    /// Appends a cell.
    pub fn push(&mut self, cell: Cell) {
        if let Self::Plain(common, cells) = self
            && let Some(plain) = common.pack(&cell)
        {
            *cells = [cells, &[plain][..]].concat().into();
        } else {
            *self = Self::new(self.iter().chain([cell]).collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY: u32 = 864_000;

    fn plain(run: u32, changed: u32) -> Cell {
        Cell { run: RunIndex(run), part: 683, counted: Counted::grant(7), report: 9, changed, ..Cell::default() }
    }

    /// Mostly `usual` numbers, and sometimes one on either side of `bound`.
    fn number(usual: std::ops::Range<u64>, bound: u64) -> impl Strategy<Value = u64> {
        prop_oneof![30 => usual, 1 => bound - 1..=bound]
    }

    fn cell() -> impl Strategy<Value = Cell> {
        let id = (number(0..9, 1 << 16), any::<u32>(), number(683..684, 1 << 32), prop::bool::weighted(0.02));
        let counts = (number(0..1000, 1 << 32), number(0..1, 1), number(0..1000, 1 << 32));
        let changed = prop_oneof![0..100_000u32, 0..50 * DAY];
        (id, counts, changed).prop_map(|((run, serial, part, is_restored), (granted, refunded, report), changed)| {
            let (run, counted) = (RunIndex(run as u32), Counted { granted, refunded });
            Cell { run, serial, part, counted, report, is_restored, changed }
        })
    }

    proptest! {
        /// Compares the list with a vector of full cells. The only difference allowed is that the time of an old cell
        /// is rounded down.
        #[test]
        fn cells_return_what_was_stored(changes in proptest::collection::vec((0..12usize, cell()), 1..30)) {
            let (mut cells, mut model, mut newest) = (Cells::default(), Vec::new(), 0);
            for (index, cell) in changes {
                if index < model.len() {
                    cells.set(index, cell);
                    model[index] = cell;
                } else {
                    cells.push(cell);
                    model.push(cell);
                }
                newest = cell.changed.max(newest);
                prop_assert_eq!(cells.len(), model.len());
                for (found, stored) in cells.iter().zip(&model) {
                    let is_old = newest - stored.changed > EXACT_FOR;
                    let rounded = Cell { changed: stored.changed / COARSE_UNIT * COARSE_UNIT, ..*stored };
                    prop_assert!(found == *stored || is_old && found == rounded, "{found:?} for {stored:?}");
                }
            }
        }
    }

    #[test]
    fn the_cells_of_a_month_stay_plain_until_one_has_a_refund() {
        let mut cells = Cells::default();
        (0..10).for_each(|run| cells.push(plain(run, 400 * DAY)));
        (0..31).for_each(|day| cells.set(3, plain(3, (400 + day) * DAY)));
        assert!(matches!(cells, Cells::Plain(..)), "{cells:?}");
        cells.set(3, Cell { counted: Counted { granted: 7, refunded: 1 }, ..cells.get(3) });
        assert!(matches!(cells, Cells::Full(_)), "{cells:?}");
    }
}
