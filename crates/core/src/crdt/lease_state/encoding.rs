//! The format of [`Bookings`] in messages: one list of bookings, sorted by run.
//!
//! Each of the [`Notes`] that is set comes first, as the booking of a reserved run. No hash of a real run is that small.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::bookings::{Booking, Bookings, Notes};
use crate::crdt::Counted;

/// These two both charge and refund the mark of a reset.
const CANCELLED_BY: u64 = 0;
const SPARED_BY: u64 = 1;
/// Books the opposite of [`Notes::requested`].
const REQUESTED: u64 = 2;
/// Refunds [`Notes::waived`].
const WAIVED: u64 = 3;

impl Bookings {
    /// The list that is stored.
    pub(crate) fn stored(&self) -> impl Iterator<Item = Booking> {
        let Notes { cancelled_by, spared_by, requested, waived } = self.notes;
        let booking = |run, granted, refunded| Booking { run, counted: Counted { granted, refunded } };
        let notes = [
            booking(CANCELLED_BY, cancelled_by, cancelled_by),
            booking(SPARED_BY, spared_by, spared_by),
            booking(REQUESTED, requested.refunded, requested.granted),
            booking(WAIVED, 0, waived),
        ];

        notes.into_iter().filter(|note| note.counted != Counted::default()).chain(self.of_runs.iter().copied())
    }
}

impl Encode for Bookings {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.len() as u64).encode(encoder)?;
        self.stored().try_for_each(|booking| booking.encode(encoder))
    }
}

impl<Context> Decode<Context> for Bookings {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let mut of_runs = Vec::<Booking>::decode(decoder)?;
        let mut notes = Notes::default();

        of_runs.retain(|&Booking { run, counted: Counted { granted, refunded } }| {
            match run {
                CANCELLED_BY => notes.cancelled_by = granted,
                SPARED_BY => notes.spared_by = granted,
                REQUESTED => notes.requested = Counted { granted: refunded, refunded: granted },
                WAIVED => notes.waived = refunded,
                _ => return true,
            }
            false
        });
        Ok(Self { of_runs, notes })
    }
}

bincode::impl_borrow_decode!(Bookings);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::records::encode;

    #[test]
    fn notes_are_stored_as_bookings_of_the_runs_0_to_3() {
        let notes = Notes { cancelled_by: 30, spared_by: 20, requested: Counted::grant(7), waived: 4 };
        let bookings = Bookings { of_runs: vec![Booking { run: 99, counted: Counted::grant(7) }], notes };
        let bytes = [5, 0, 30, 30, 1, 20, 20, 2, 0, 7, 3, 0, 4, 99, 7, 0];

        assert_eq!(encode(&bookings), bytes);
        assert_eq!(bincode::decode_from_slice(&bytes, bincode::config::standard()).ok(), Some((bookings, bytes.len())));
        assert_eq!(encode(&Bookings::default()), [0]);
    }
}
