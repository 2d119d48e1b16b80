//! The head of a snapshot, and of a log of usage.

use serde::{Deserialize, Serialize};
use spillgate_core::internals::crdt::Lineage;
use spillgate_core::node::TableOrigin;

use super::keyring::{KeptKey, Keyring, fingerprint, parse_key};
use super::unusable::{Cause, Trust};

/// Identifies the node that wrote a snapshot, and the table in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's id.
    pub node: String,
    /// The cluster's name, or `None` for a single node.
    pub cluster: Option<String>,
    /// The run of the node that wrote the snapshot.
    pub incarnation: u64,
    /// Shows whether this node still hashes keys in the same way. In a cluster, it is a fingerprint, because the key of
    /// the hash is secret. For a single node, it is the key itself, which is random and used nowhere else.
    key: String,
    /// A cluster's key of the hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hash_key: Option<KeptKey>,
    /// [`Lineage::cluster`] and [`Lineage::ancestors`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lineage: Option<(u64, Vec<(u64, u64)>)>,
    /// The wall clock when the snapshot was begun, in nanoseconds since the epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    saved: Option<u64>,
}

impl Identity {
    /// Identifies this node. `hash_key` is the key with which it hashes the keys of its limits.
    #[must_use]
    pub fn new(node: &str, cluster: Option<&str>, incarnation: u64, hash_key: &[u8; 16]) -> Self {
        let key = if cluster.is_some() { fingerprint(hash_key) } else { hex::encode(hash_key) };
        let node = node.to_owned();
        let cluster = cluster.map(ToOwned::to_owned);
        Self { node, cluster, incarnation, key, hash_key: None, lineage: None, saved: None }
    }

    /// The head of this node's snapshot of a table of that origin, begun when the wall clock showed `saved`.
    #[must_use]
    pub fn with_origin(&self, origin: &TableOrigin, saved: u64, keyring: &Keyring) -> Self {
        Self {
            hash_key: if self.cluster.is_some() { keyring.keep(&origin.hash_key) } else { None },
            lineage: Some((origin.lineage.cluster, origin.lineage.ancestors.iter().copied().map(Into::into).collect())),
            saved: Some(saved),
            ..Self::new(&self.node, self.cluster.as_deref(), self.incarnation, &origin.hash_key)
        }
    }

    /// The table's lineage and the time when it was saved, if the snapshot has them.
    #[must_use]
    pub fn lineage(&self) -> Option<(Lineage, u64)> {
        let (mut cluster, ancestors) = self.lineage.clone()?;
        if self.cluster.is_none() {
            // a cluster must tell the tables of single nodes apart, and takes them to be older than itself
            cluster = u64::from_str_radix(self.fingerprint().get(..8)?, 16).ok()?;
        }

        let ancestors = ancestors.into_iter().map(Into::into).collect();
        Some((Lineage { cluster, ancestors }, self.saved?))
    }

    /// The key with which the snapshot's keys are hashed, unless that needs a secret which the node lacks.
    #[must_use]
    pub fn hash_key(&self, keyring: &Keyring) -> Option<[u8; 16]> {
        match self.cluster {
            Some(_) => keyring.find(self.hash_key.as_ref(), &self.key),
            None => parse_key(&self.key),
        }
    }

    fn fingerprint(&self) -> String {
        match parse_key(&self.key) {
            Some(key) if self.cluster.is_none() => fingerprint(&key),
            _ => self.key.clone(),
        }
    }

    /// Checks that the node `own` can use the data. The error says whose data it is otherwise. The node's id does not matter.
    pub(super) fn check_usable_by(&self, own: &Self, trust: &Trust) -> Result<(), Cause> {
        trust.check(self.cluster.as_deref(), own.cluster.as_deref())?;
        if self.fingerprint() == own.fingerprint() { Ok(()) } else { Err(Cause::OtherSecret) }
    }
}
