//! The version of the protocol between nodes, and which peers can share limits with this node.

use bincode::{Decode, Encode};

/// The version of the protocol. Nodes with different versions can't read each other's messages. The version is the
/// first byte of each message, and a part of the protocol's name in the TLS handshake.
pub const VERSION: u8 = 3;

/// The level of additions within this [`VERSION`] of the protocol.
///
/// Nodes with different revisions can share a cluster, because a node skips what a later revision has added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Revision(pub u32);

impl Revision {
    /// The revision of this node. A release must raise it if it adds a kind of [`Item`](crate::cluster::wire::Item),
    /// [`KeyItem`](crate::cluster::wire::KeyItem) or [record](crate::model::records::Kind). A new kind is added at the end of its enum,
    /// and a new field at the end of its item.
    ///
    /// Code that needs an addition compares the peer's revision with the revision of that addition, never with this
    /// one.
    pub const CURRENT: Self = Self(36);
    /// The first revision with scheduled changes and with [included](crate::limit::RuleSpec::included) tokens.
    pub const CUSTOMERS: Self = Self(36);
    /// The oldest revision with which this node shares limits. [`Outdated`] names its release.
    const OLDEST: Self = Self(35);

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
#[error("it runs a version before 0.10.0, with which this node shares no limits: upgrade all nodes to 0.10.0 first")]
pub struct Outdated;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_revisions_before_35_are_outdated() {
        assert_eq!([20, 34].map(|number| Revision(number).check()), [Err(Outdated); 2]);
        assert_eq!([35, 36, u32::MAX].map(|number| Revision(number).check()), [Ok(()); 3]);
    }
}
