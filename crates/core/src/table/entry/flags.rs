//! The flags of an entry. They share one byte, because an entry has no room for more.

/// A flag of an [`Entry`](super::Entry).
#[derive(Clone, Copy, Debug)]
pub enum Flag {
    /// The entry may have meters beside its level. If not, a grant reads no memory outside the entry.
    MoreMeters = 1,
    /// The entry's rule may not be the one that this node's limits and settings give the key.
    Stale = 2,
    /// The key's last check may have gone to another of its counts.
    Superseded = 4,
    /// The entry is on the shard's list of usage to save.
    Unsaved = 8,
    /// The peers need the key's text and plan with the next report.
    Renamed = 16,
    /// The node has peers.
    Clustered = 32,
    /// A clock that was set back has taken a metered key into a period that already had a row.
    Reopened = 64,
    /// The next report begins a new slot. The last one was not metered, so a peer may have put it into another period.
    BeginsSlot = 128,
}

/// A bit for each [`Flag`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Flags(u8);

impl Flags {
    #[inline(always)]
    pub const fn has(self, flag: Flag) -> bool {
        self.0 & flag as u8 != 0
    }

    /// Sets or clears a flag, and returns whether it was set before.
    #[inline(always)]
    pub const fn set(&mut self, flag: Flag, is_set: bool) -> bool {
        let was_set = self.has(flag);
        self.0 = if is_set { self.0 | flag as u8 } else { self.0 & !(flag as u8) };
        was_set
    }
}
