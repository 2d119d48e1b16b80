//! The hash that names a key in the table and between nodes, and a hash for values that callers don't choose.

/// The keyed hash of a limit's name and a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub u128);

impl KeyId {
    /// The id of the key under a concurrency limit. It is in the same shard, but a check never finds its entry.
    #[must_use]
    pub const fn of_slots(self) -> Self {
        Self(self.0 ^ u64::MAX as u128)
    }

    /// The id of the key's count with that [tag](crate::limit::Rule::count_tag). It is in the same shard. Applied to
    /// the id of that count, this returns the key's id.
    pub(crate) const fn of_count(self, tag: u64) -> Self {
        Self(self.0 ^ tag as u128)
    }

    /// The bytes that peers receive.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    /// Reads what [`Self::to_bytes`] wrote.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_le_bytes(bytes))
    }
}

/// FNV-1a, continued from `seed`. The same on every node.
pub(crate) fn fnv(seed: u64, bytes: impl IntoIterator<Item = u8>) -> u64 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.into_iter().fold(seed ^ 0xcbf2_9ce4_8422_2325, mix)
}
