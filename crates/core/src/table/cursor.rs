//! Walks the table a few entries at a time.

use super::EntryIndex;

/// The position of a shard in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShardIndex(pub(super) usize);

/// A position in a walk through the table. The table may change between two steps of the walk.
///
/// The walk through a shard begins at the shard's last entry. A removed entry is replaced by the last one, so an entry
/// may be visited twice. No entry that existed when the walk began is missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    shard: usize,
    /// How many entries of the shard are left.
    left: usize,
}

impl Cursor {
    /// The beginning of the table.
    pub const START: Self = Self { shard: 0, left: usize::MAX };

    /// The beginning of a shard.
    pub const fn at(shard: ShardIndex) -> Self {
        Self { shard: shard.0, ..Self::START }
    }

    /// The index of the shard to walk next.
    pub const fn shard(self) -> ShardIndex {
        ShardIndex(self.shard)
    }

    /// Returns the indices of the next entries of the current shard, at most `most` of them, and moves the cursor past
    /// them. `len` is the number of entries in the shard.
    pub fn advance(&mut self, len: usize, most: usize) -> impl Iterator<Item = EntryIndex> + use<> {
        let end = self.left.min(len);
        let start = end.saturating_sub(most);
        *self = if start == 0 { Self { shard: self.shard + 1, ..Self::START } } else { Self { left: start, ..*self } };
        (start..end).map(EntryIndex)
    }
}
