//! Walks the table a few entries at a time.

use super::EntryIndex;

/// The position of a shard in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShardIndex(pub(super) usize);

/// A position in the table, which may change between two steps.
///
/// The walk through a shard begins at the end. A removed entry is replaced by the last one, so an entry may be visited
/// twice, but none is missed that was there when the walk began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    shard: usize,
    /// How many entries of the shard are left.
    left: usize,
}

impl Cursor {
    /// The beginning of the table.
    pub const START: Self = Self { shard: 0, left: usize::MAX };

    /// The index of the shard to walk next.
    pub const fn shard(self) -> ShardIndex {
        ShardIndex(self.shard)
    }

    /// The indices of up to `most` entries of that shard, which has `len` entries.
    pub fn advance(&mut self, len: usize, most: usize) -> impl Iterator<Item = EntryIndex> + use<> {
        let end = self.left.min(len);
        let start = end.saturating_sub(most);
        *self = if start == 0 { Self { shard: self.shard + 1, ..Self::START } } else { Self { left: start, ..*self } };
        (start..end).map(EntryIndex)
    }
}
