//! The flags of an entry. They share one byte, because an entry has no room for more.

/// A flag of an [`Entry`](super::Entry).
#[derive(Clone, Copy, Debug)]
pub enum Flag {
    /// The entry may have further gauges of the whole limit: that of a central store, or that of a recount under way.
    /// A lapse, an old debt and a parked window set it too. If the flag is clear, a grant reads no memory outside the entry.
    MoreGauges = 1,
    /// The entry's rule may be out of date. The next request or sweep looks it up again in this node's limits and
    /// settings.
    Stale = 2,
    /// The key's last check may have used another of the key's counts, because it named a plan with another period.
    Superseded = 4,
    /// The entry's metered usage has changed since it was last saved, and the key is on the shard's list of such keys.
    Unsaved = 8,
    /// The next report must tell the peers this metered key's text, plan and moves.
    NameDue = 16,
    /// The node has peers.
    Clustered = 32,
    /// What a snapshot would say about the entry may differ from what it says.
    UnsavedLevel = 64,
    /// The snapshot has a state of the entry.
    InSnapshot = 128,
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
