//! Shares the limits that callers have set with peers of versions up to 0.2.0, which have no records of limits.
//!
//! Such a peer sends a digest of its changes when it meets a node, and then every few seconds. Only peers that have done
//! so get messages from here.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use spillgate_core::records::{LIMITS_MAX, LimitChange, Source};
use spillgate_core::view::ReplicaId;

use crate::cluster::Cluster;
use crate::config::LegacyChange;
use crate::driver::Driver;
use crate::text::hex;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Message {
    changes: Vec<LegacyChange>,
    /// Identifies all changes that the sender knows. A receiver that knows others answers with all of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    digest: Option<String>,
}

/// The peers of older versions.
pub(super) struct LegacyPeers {
    cluster: Cluster,
    peers: Mutex<BTreeSet<ReplicaId>>,
}

impl LegacyPeers {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { cluster, peers: Mutex::default() }
    }

    /// Sends a change that was made at this node to all of them.
    pub(super) fn tell(&self, change: &LimitChange) {
        self.peers.lock().iter().for_each(|peer| self.send(peer, std::slice::from_ref(change), None));
    }

    /// Merges the changes in a message, and answers its digest.
    pub(super) fn receive(&self, driver: &Driver, peer: &ReplicaId, bytes: &[u8]) -> Result<(), String> {
        let message: Message = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        self.note(peer);
        let mut result = Ok(());
        let records = message.changes.into_iter().map(LegacyChange::into_record);
        let records = records.filter_map(|record| record.map_err(|error| result = Err(error)).ok());
        // such a peer doesn't know the flag, so its change to a secret limit must not clear it
        let secret = driver.node().records().set_limits().into_iter().filter(|known| known.is_secret);
        let secret: BTreeSet<String> = secret.map(|known| known.name).collect();
        let keep_flag =
            |record| match LimitChange::of(&record).filter(|new| new.limit.is_some() && secret.contains(&new.name)) {
                Some(change) => LimitChange { is_secret: true, ..change }.record(),
                None => record,
            };
        let merged = driver.merge(records.map(keep_flag).collect(), Source::Copy).map_err(|error| error.to_string());
        let all = driver.node().records().limit_changes();
        if let Some(own) = message.digest.and_then(|theirs| Some(digest_of(&all)).filter(|own| *own != theirs)) {
            all.chunks(LIMITS_MAX).for_each(|some| self.send(peer, some, None));
            self.send(peer, &[], Some(own));
        }
        result.and(merged)
    }

    fn note(&self, peer: &ReplicaId) {
        let (members, mut peers) = (self.cluster.members(), self.peers.lock());
        peers.retain(|known| members.iter().any(|member| member.replica == *known));
        peers.insert(peer.clone());
    }

    fn send(&self, to: &ReplicaId, changes: &[LimitChange], digest: Option<String>) {
        let message = Message { changes: changes.iter().cloned().map(LegacyChange::from).collect(), digest };
        self.cluster
            .send_settings(Some(to), serde_json::to_vec(&message).expect("strings and numbers have a JSON form"));
    }
}

fn digest_of(changes: &[LimitChange]) -> String {
    let ranks: Vec<_> = changes.iter().map(|c| (&c.name, (c.version, &c.node, &c.limit, c.at, &c.by))).collect();
    let text = serde_json::to_vec(&ranks).expect("strings and numbers have a JSON form");
    hex(&digest(&SHA256, &text).as_ref()[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_is_that_of_version_0_2_0() {
        let change = |name: &str, version, node: &str, limit: Option<&str>, by: &str| {
            let (name, node, limit, by) = (name.into(), node.into(), limit.map(Into::into), by.into());
            LimitChange { name, version, node, limit, at: version - 1, by, is_secret: true }
        };
        assert_eq!(
            digest_of(&[change("api", 9, "a", Some("{}"), "ann"), change("gone", 7, "b", None, "bob")]),
            "0e82b5ba4d75c7ae"
        );
    }
}
