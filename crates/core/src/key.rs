//! The hashes that name a key and its counts, and a hash for values that callers don't choose.

/// The keyed hash of a limit's name and a key. Messages and files name a key by it, together with a rule. The rule's
/// [tag](crate::limit::Rule::count_tag) says which of the key's counts is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyHash(u128);

impl KeyHash {
    pub const fn new(hash: u128) -> Self {
        Self(hash)
    }

    /// The id of the key's count with that tag. All counts of a key are in the same shard.
    #[inline(always)]
    pub const fn count(self, tag: u64) -> KeyId {
        KeyId(self.0 ^ tag as u128)
    }

    /// The id of the count of the requests that name no plan.
    #[inline(always)]
    pub const fn main_count(self) -> KeyId {
        self.count(0)
    }

    /// The bytes in messages and files.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    /// Reads what [`Self::to_bytes`] wrote.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_le_bytes(bytes))
    }
}

/// The id under which the table keeps one count of a key. Most keys have only one count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub u128);

impl KeyId {
    /// The id of the key under a concurrency limit. It is in the same shard, but a check never finds its entry.
    #[must_use]
    pub const fn of_slots(self) -> Self {
        Self(self.0 ^ u64::MAX as u128)
    }

    /// The hash of the key, if this is its count with that tag.
    pub(crate) const fn key_hash(self, tag: u64) -> KeyHash {
        KeyHash(self.0 ^ tag as u128)
    }

    /// The bytes by which the log of usage names a count that was removed.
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
