//! What the keepers of a lease have charged and refunded, and what else the lease remembers of that.

use bincode::{Decode, Encode};

use crate::crdt::Counted;

/// The most bookings and notes that one lease may have. Usually only one run books anything.
pub const BOOKINGS_MAX: usize = 64;
/// The bits of [`Booking::run`] that name a stay, in the bookings of a cost above the estimate.
const STAY_BITS: u64 = u32::MAX as u64;

/// What one run has charged and refunded for a lease. If two runs have booked the same difference, the sum of the
/// bookings shows the excess, and the keeper takes it back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Booking {
    /// A hash of the run. It may also name a stay, see `in_stay`.
    pub run: u64,
    /// All that the run has charged and refunded for the lease.
    pub counted: Counted,
}

impl Booking {
    /// The value of [`Self::run`] for what the run with the hash `run` counts in the stay with the hash `stay`.
    pub(crate) const fn in_stay(run: u64, stay: u64) -> u64 {
        run & !STAY_BITS | stay & STAY_BITS
    }

    pub(crate) const fn is_of_run(&self, run: u64) -> bool {
        (self.run ^ run) & !STAY_BITS == 0
    }

    pub(super) const fn is_in_stay(&self, stay: u64) -> bool {
        (self.run ^ stay) & STAY_BITS == 0
    }
}

/// What a lease remembers besides the bookings of runs. Each number only grows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// The mark of the last reset that has cancelled the lease's tokens. 0 if there is none.
    pub cancelled_by: u64,
    /// The mark of the last reset that has not cancelled them. 0 if there is none.
    pub spared_by: u64,
    /// What a request with an idempotency key has charged or refunded.
    pub requested: Counted,
    /// The tokens that were due for a refund, but that the key no longer had. No node refunds them again, and no undo
    /// charges them.
    pub waived: u64,
}

impl Notes {
    /// How many of the notes are set.
    fn count(self) -> usize {
        let numbers = [self.cancelled_by, self.spared_by, self.waived];
        numbers.iter().filter(|number| **number > 0).count() + usize::from(self.requested != Counted::default())
    }

    fn merged(self, other: Self) -> Self {
        Self {
            cancelled_by: self.cancelled_by.max(other.cancelled_by),
            spared_by: self.spared_by.max(other.spared_by),
            requested: self.requested.plus(other.requested.since(self.requested)),
            waived: self.waived.max(other.waived),
        }
    }
}

/// The bookings and the notes of a lease. `encoding.rs` has their format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bookings {
    /// Sorted by [`Booking::run`].
    pub of_runs: Vec<Booking>,
    /// The notes.
    pub notes: Notes,
}

impl Bookings {
    /// The number of bookings and notes.
    pub(crate) fn len(&self) -> usize {
        self.of_runs.len() + self.notes.count()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds to the booking of a run, if there is room for it. Returns whether anything has changed.
    pub(super) fn add(&mut self, run: u64, more: Counted) -> bool {
        if more == Counted::default() {
            return false;
        }

        match self.of_runs.binary_search_by_key(&run, |known| known.run) {
            Ok(index) => self.of_runs[index].counted = self.of_runs[index].counted.plus(more),
            Err(index) if self.len() < BOOKINGS_MAX => self.of_runs.insert(index, Booking { run, counted: more }),
            Err(_) => return false,
        }
        true
    }

    /// Raises the notes to those of `other`, if there is room for them. Returns whether anything has changed.
    pub(super) fn note(&mut self, other: Notes) -> bool {
        let merged = self.notes.merged(other);
        let has_room = self.of_runs.len() + merged.count() <= BOOKINGS_MAX;
        has_room && std::mem::replace(&mut self.notes, merged) != merged
    }

    /// Keeps the higher numbers of each booking and each note. Returns whether anything has changed.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        let mut has_changed = self.note(other.notes);
        for theirs in &other.of_runs {
            let own = self.of_runs.iter().find(|own| own.run == theirs.run).map(|own| own.counted);
            has_changed |= self.add(theirs.run, theirs.counted.since(own.unwrap_or_default()));
        }
        has_changed
    }

    /// What the runs have booked beyond the requested tokens. Waived tokens count as refunded.
    pub(super) fn sum(&self) -> Counted {
        let Notes { requested, waived, .. } = self.notes;
        let offset = Counted { granted: requested.refunded, refunded: requested.granted.saturating_add(waived) };
        self.of_runs.iter().fold(offset, |sum, booking| sum.plus(booking.counted))
    }
}
