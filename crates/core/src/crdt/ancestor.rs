//! An ancestor of a cluster, and the pair of numbers in which messages and snapshots store it.

use crate::model::time::WallNanos;
/// The bit of the stored time that holds [`Ancestor::has_cells`].
///
/// Version 0.3.0 does not know the flag, and reads a time in the far future. It therefore takes its own table from that
/// ancestor to be outdated, and adds nothing.
const WITH_CELLS: u64 = 1 << 63;

/// An earlier cluster whose counts a table includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ancestor {
    pub cluster: u64,
    /// The wall-clock time at which the included counts were saved.
    pub saved: WallNanos,
    /// Whether the cells of the ancestor's metered keys were kept, and not only their totals.
    pub has_cells: bool,
}

impl Ancestor {
    pub const fn decode((cluster, time): (u64, u64)) -> Self {
        Self { cluster, saved: time & !WITH_CELLS, has_cells: time & WITH_CELLS != 0 }
    }

    pub const fn encode(self) -> (u64, u64) {
        debug_assert!(self.saved < WITH_CELLS, "the time leaves room for the flag");
        let flag = if self.has_cells { WITH_CELLS } else { 0 };
        (self.cluster, self.saved | flag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crdt::Lineage;
    use crate::model::records::encode;

    #[test]
    fn kept_cells_are_stored_in_the_top_bit_of_the_time() {
        let earlier = Lineage { cluster: 7, ancestors: vec![(5, 6)] };
        let mut lineage = Lineage { cluster: 9, ancestors: Vec::new() };
        lineage.include_table(&earlier, 8);
        lineage.include_cells(&earlier);
        assert_eq!(encode(&lineage), [9, 2, 7, 253, 8, 0, 0, 0, 0, 0, 0, 0x80, 5, 6]);
        assert_eq!(Ancestor::decode(lineage.ancestors[0]), Ancestor { cluster: 7, saved: 8, has_cells: true });
        assert_eq!(Ancestor::decode(lineage.ancestors[1]), Ancestor { cluster: 5, saved: 6, has_cells: false });
    }
}
