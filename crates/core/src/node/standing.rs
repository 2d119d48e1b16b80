//! The state of the cluster for decisions, packed into one integer that is read without a lock.

/// The state of the cluster, as this node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Members, this node included. Those that have left count until the others have divided without them.
    pub members: u16,
    /// Members that have sent nothing for `stale_after`.
    pub silent: u16,
    /// Whether the membership protocol considers a member dead.
    pub has_dead: bool,
    /// Whether this node has a share.
    pub has_share: bool,
    /// Whether it has none yet because a member is silent, and borrows pieces from the others.
    pub is_guest: bool,
    /// Whether it is a guest, and hears a member that has a share to lend.
    pub has_lender: bool,
    /// Whether some members have yet to divide by the current list.
    pub is_recounting: bool,
    /// Whether this node's slices are closed, so that they neither give nor take pieces.
    pub is_closed: bool,
    /// The longest round trip to a member that is not silent, in milliseconds, rounded up.
    pub trip_ms: u16,
}

impl Standing {
    pub(super) const TRIP_MS_MAX: u64 = u16::MAX as u64;

    /// Whether the node may grant anything.
    #[must_use]
    #[inline]
    pub const fn may_grant(self) -> bool {
        self.has_share || self.is_guest
    }

    /// Whether the node can get tokens, so that requests should be sent to it.
    #[must_use]
    pub const fn is_ready(self) -> bool {
        self.has_share || self.has_lender
    }

    /// Whether the node hears no majority of the members, or is the only one.
    pub(super) const fn is_cut_off(self) -> bool {
        self.members <= 1 || self.silent >= self.members.div_ceil(2)
    }

    pub(super) const fn pack(self) -> u64 {
        self.members as u64
            | (self.silent as u64) << 16
            | (self.trip_ms as u64) << 32
            | (self.has_dead as u64) << 48
            | (self.has_share as u64) << 49
            | (self.is_guest as u64) << 50
            | (self.is_recounting as u64) << 51
            | (self.is_closed as u64) << 52
            | (self.has_lender as u64) << 53
    }

    #[inline]
    pub(super) const fn unpack(word: u64) -> Self {
        Self {
            members: word as u16,
            silent: (word >> 16) as u16,
            trip_ms: (word >> 32) as u16,
            has_dead: word >> 48 & 1 == 1,
            has_share: word >> 49 & 1 == 1,
            is_guest: word >> 50 & 1 == 1,
            is_recounting: word >> 51 & 1 == 1,
            is_closed: word >> 52 & 1 == 1,
            has_lender: word >> 53 & 1 == 1,
        }
    }
}
