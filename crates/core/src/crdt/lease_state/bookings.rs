//! The list in which messages and snapshots store the bookings of a lease. It is sorted by [`Booking::run`].
//!
//! The format has no fields for a lease's [`Notes`]. So each note is stored as a booking of a reserved run, which older
//! versions keep and merge without knowing what it means.

use bincode::{Decode, Encode};

use crate::crdt::Counted;

/// The most runs that may charge or refund tokens for one lease. Usually only one run does.
pub const BOOKINGS_MAX: usize = 64;
/// The reserved runs for the marks of resets. They both charge and refund the mark, so the lease's cost stays the same.
const CANCELLED_BY: u64 = 0;
const SPARED_BY: u64 = 1;
/// The reserved run that books the opposite of [`Notes::requested`]. So the list adds up to zero if exactly one run has
/// carried the request out.
const REQUESTED: u64 = 2;
/// The last reserved run. It refunds [`Notes::waived`], so version 0.4.0 takes those tokens for refunded.
const WAIVED: u64 = 3;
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

/// What a lease remembers besides the bookings of runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Notes {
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

/// An addition to the [`Notes`]. Tokens add up, and the later of two marks is kept.
#[derive(Clone, Copy, Debug)]
pub(super) enum Note {
    Reset { mark: u64, is_cancelled: bool },
    Requested(Counted),
    Waived { tokens: u64 },
}

pub(super) fn notes(list: &[Booking]) -> Notes {
    Notes {
        cancelled_by: booked_by(list, CANCELLED_BY).granted,
        spared_by: booked_by(list, SPARED_BY).granted,
        requested: opposite(booked_by(list, REQUESTED)),
        waived: booked_by(list, WAIVED).refunded,
    }
}

/// Returns whether the list has changed.
pub(super) fn add_note(list: &mut Vec<Booking>, note: Note) -> bool {
    match note {
        Note::Reset { mark, is_cancelled } => {
            let run = if is_cancelled { CANCELLED_BY } else { SPARED_BY };
            let increase = mark.saturating_sub(booked_by(list, run).granted);
            add(list, run, Counted { granted: increase, refunded: increase })
        }
        Note::Requested(counted) => add(list, REQUESTED, opposite(counted)),
        Note::Waived { tokens } => add(list, WAIVED, Counted { granted: 0, refunded: tokens }),
    }
}

/// The bookings that runs have made, without the notes.
pub(super) fn of_runs(list: &[Booking]) -> impl Iterator<Item = &Booking> {
    list.iter().filter(|booking| booking.run > WAIVED)
}

/// Adds to the booking of a run, if the list has room for it. Returns whether the list has changed.
pub(super) fn add(list: &mut Vec<Booking>, run: u64, more: Counted) -> bool {
    if more == Counted::default() {
        return false;
    }
    match list.binary_search_by_key(&run, |known| known.run) {
        Ok(index) => list[index].counted = list[index].counted.plus(more),
        Err(index) if list.len() < BOOKINGS_MAX => list.insert(index, Booking { run, counted: more }),
        Err(_) => return false,
    }
    true
}

/// Keeps the higher numbers of each booking and each note. Returns whether `list` has changed.
pub(super) fn merge(list: &mut Vec<Booking>, other: &[Booking]) -> bool {
    let mut has_changed = false;
    for theirs in other {
        let increase = theirs.counted.since(booked_by(list, theirs.run));
        has_changed |= add(list, theirs.run, increase);
    }
    has_changed
}

/// What the runs have booked beyond the requested tokens. Waived tokens count as refunded.
///
/// Only the difference between grants and refunds has a meaning, because the marks of resets are in both.
pub(super) fn sum(list: &[Booking]) -> Counted {
    list.iter().fold(Counted::default(), |sum, booking| sum.plus(booking.counted))
}

fn booked_by(list: &[Booking], run: u64) -> Counted {
    list.iter().find(|booking| booking.run == run).map(|booking| booking.counted).unwrap_or_default()
}

const fn opposite(counted: Counted) -> Counted {
    Counted { granted: counted.refunded, refunded: counted.granted }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::records::encode;

    #[test]
    fn notes_are_stored_as_bookings_of_the_runs_0_to_3() {
        let mut list = Vec::new();
        add(&mut list, 99, Counted::grant(7));
        add_note(&mut list, Note::Waived { tokens: 4 });
        add_note(&mut list, Note::Requested(Counted::grant(7)));
        for (mark, is_cancelled) in [(10, true), (30, true), (20, false), (15, false)] {
            add_note(&mut list, Note::Reset { mark, is_cancelled });
        }
        assert_eq!(encode(&list), [5, 0, 30, 30, 1, 20, 20, 2, 0, 7, 3, 0, 4, 99, 7, 0]);
        assert_eq!(notes(&list), Notes { cancelled_by: 30, spared_by: 20, requested: Counted::grant(7), waived: 4 });
        assert_eq!(of_runs(&list).count(), 1);
    }
}
