//! The version of the protocol between nodes, and which peers can share limits with this node.

use bincode::{Decode, Encode};

/// The version of the protocol. Nodes with different versions can't read each other's messages. The version is the
/// first byte of each message, and a part of the protocol's name in the TLS handshake.
pub const VERSION: u8 = 3;

/// The level of additions within this [`VERSION`] of the protocol.
///
/// Nodes with different revisions can share a cluster, because a node skips what a later revision has added.
///
/// | release | revision |
/// | --- | --- |
/// | 0.2.0 | 20 |
/// | 0.3.0 | 30 |
/// | 0.4.0 | 31 |
/// | 0.5.0 | 32 |
/// | 0.6.0, 0.7.0 | 33 |
/// | 0.8.0, 0.9.0 | 34 |
/// | 0.10.0 | 35 |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Revision(pub u32);

impl Revision {
    /// The revision of this node. A release must raise it if it adds a kind of [`Item`](crate::cluster::wire::Item),
    /// [`KeyItem`](crate::cluster::wire::KeyItem) or [record](crate::model::records::Kind). A new kind is added at the end of its enum,
    /// and a new field at the end of its item.
    ///
    /// Code that needs an addition compares the peer's revision with the revision of that addition, never with this
    /// one.
    pub const CURRENT: Self = Self(35);
    /// From this revision on, a node obeys a limit's switch and the bans of networks, and responds to its peers' queries.
    pub const OBEYS_SWITCHES: Self = Self(33);
    /// From this revision on, a node writes probes to Memcached, which its peers can read.
    pub const WRITES_PROBES: Self = Self(33);
    /// From this revision on, a node sends ended leases after the recount, and says when it has sent all.
    pub(crate) const DEFERS_LEASES: Self = Self(32);
    /// From this revision on, a reset of a metered key names the stays that it cancels.
    pub(crate) const CANCELS_STAYS: Self = Self(32);
    /// From this revision on, a node saves the PN-counter cells of its metered keys, and not only their totals.
    pub(crate) const SAVES_CELLS: Self = Self(31);
    /// From this revision on, a node keeps the stays of a metered key apart, and sends its peers the key's moves. See
    /// the terms in `internals.rs`.
    pub(crate) const KEEPS_STAYS: Self = Self(31);
    /// The oldest revision with which this node shares limits. [`Outdated`] names its release.
    const OLDEST: Self = Self(30);

    /// Checks whether this node shares limits with a peer of this revision.
    ///
    /// # Errors
    /// [`Outdated`].
    pub const fn check(self) -> Result<(), Outdated> {
        if self.0 < Self::OLDEST.0 { Err(Outdated) } else { Ok(()) }
    }
}

/// A peer's revision is too old for this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "it runs version 0.2.0, and this node shares limits only with 0.3.0 and later: upgrade all nodes to 0.3.0 first"
)]
pub struct Outdated;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_revisions_before_that_of_0_3_0_are_outdated() {
        assert_eq!([20, 29].map(|number| Revision(number).check()), [Err(Outdated); 2]);
        assert_eq!([30, 31, u32::MAX].map(|number| Revision(number).check()), [Ok(()); 3]);
    }
}
