//! An ancestor of a cluster, and the pair of numbers in which messages carry it.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::model::time::WallNanos;

/// The bit of the stored time that holds [`Ancestor::has_cells`].
const WITH_CELLS: u64 = 1 << 63;

/// An earlier cluster whose counts a table includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ancestor {
    /// The number of that cluster.
    pub cluster: u64,
    /// The wall-clock time at which the included counts were saved.
    pub saved: WallNanos,
    /// Whether the cells of the ancestor's metered keys were kept, and not only their totals.
    pub has_cells: bool,
}

impl From<(u64, u64)> for Ancestor {
    fn from((cluster, time): (u64, u64)) -> Self {
        Self { cluster, saved: time & !WITH_CELLS, has_cells: time & WITH_CELLS != 0 }
    }
}

impl From<Ancestor> for (u64, u64) {
    fn from(Ancestor { cluster, saved, has_cells }: Ancestor) -> Self {
        (cluster, saved & !WITH_CELLS | if has_cells { WITH_CELLS } else { 0 })
    }
}

impl Encode for Ancestor {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        <(u64, u64)>::from(*self).encode(encoder)
    }
}

impl<Context> Decode<Context> for Ancestor {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        <(u64, u64)>::decode(decoder).map(Self::from)
    }
}

bincode::impl_borrow_decode!(Ancestor);

#[cfg(test)]
mod tests {
    use crate::crdt::{Ancestor, Lineage};
    use crate::model::records::encode;

    #[test]
    fn kept_cells_are_stored_in_the_top_bit_of_the_time() {
        let kept = Ancestor { cluster: 7, saved: 8, has_cells: true };
        let lineage =
            Lineage { cluster: 9, ancestors: vec![kept, Ancestor { cluster: 5, saved: 6, has_cells: false }] };
        let bytes = [9, 2, 7, 253, 8, 0, 0, 0, 0, 0, 0, 0x80, 5, 6];

        assert_eq!(encode(&lineage), bytes);
        assert_eq!(bincode::decode_from_slice(&bytes, bincode::config::standard()).ok(), Some((lineage, bytes.len())));
    }
}
