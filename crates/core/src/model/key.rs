//! The hashes that identify a key and its counts, and an unkeyed hash for values that callers don't choose.
//!
//! A *count* is the tokens that a key has used under one rule. Most keys have only their *main count*. If a request
//! names a plan whose window has another length, such as a daily plan of a monthly limit, the key gets a further count.
//! A *count tag* tells the counts of one key apart, and is 0 for the main count.

/// Hides a key that is a secret. The result is `…` and its last characters: at most four, and at most a quarter.
///
/// ```
/// # use spillgate_core::internals::key::masked;
/// assert_eq!(["abc", "abcdäöüß", "sk_live_0123456789abcdef"].map(masked), ["…", "…üß", "…cdef"]);
/// ```
#[must_use]
pub fn masked(key: &str) -> String {
    let length = key.chars().count();
    let shown = (length / 4).min(4);
    std::iter::once('…').chain(key.chars().skip(length - shown)).collect()
}

/// The keyed hash of a limit's name and a key. Messages and files name a key by it, together with a rule. The rule's
/// [tag](crate::model::limit::Rule::count_tag) says which of the key's counts is meant.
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

    /// The id of the key's main count, which the requests without a plan use.
    #[inline(always)]
    pub const fn main_count(self) -> KeyId {
        self.count(0)
    }

    /// The hash as it is written in messages and files.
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
    /// The id under which a concurrency limit keeps this key's slots, that is, the tokens that its leases hold.
    ///
    /// The id is in the same shard as `self` but differs from it. So the lookup for an ordinary check never finds the
    /// entry of a concurrency limit.
    #[must_use]
    pub const fn of_slots(self) -> Self {
        Self(self.0 ^ u64::MAX as u128)
    }

    /// The hash of the key that this count belongs to. `tag` must be the tag of this count.
    pub(crate) const fn key_hash(self, tag: u64) -> KeyHash {
        KeyHash(self.0 ^ tag as u128)
    }

    /// The id as the log of metered usage writes it, to note that the count was removed.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    /// Reads what [`Self::to_bytes`] wrote.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_le_bytes(bytes))
    }
}

/// The FNV-1a hash of `bytes`, with `seed` mixed into its initial state. It has no secret key, so all nodes get the
/// same result.
pub(crate) fn fnv(seed: u64, bytes: impl IntoIterator<Item = u8>) -> u64 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.into_iter().fold(seed ^ 0xcbf2_9ce4_8422_2325, mix)
}
