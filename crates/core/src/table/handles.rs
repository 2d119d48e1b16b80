//! Finds keys by their handles. A *handle* stands for a limit and a key at all nodes, without revealing the key.

use std::collections::{BTreeMap, BTreeSet};

use super::Table;
use crate::cluster::view::TopKey;
use crate::model::key::KeyId;
use crate::model::limit::Origin;

/// All counts of a key share the upper half of their ids.
const fn handle_of(id: KeyId) -> u64 {
    (id.0 >> 64) as u64
}

impl Table {
    /// The handle of `key`.
    #[must_use]
    pub fn handle(&self, limit: &str, origin: Origin, key: &str) -> u64 {
        handle_of(self.hash(limit, origin, key).main_count())
    }

    /// The keys with these `handles`, as far as this node has their texts. Their `demand` is 0. This reads all entries.
    #[must_use]
    pub fn keys_by_handle(&self, handles: &BTreeSet<u64>) -> BTreeMap<u64, TopKey> {
        let mut found = BTreeMap::new();
        for shard in self.each_shard() {
            for entry in shard.entries.all().iter().filter(|entry| handles.contains(&handle_of(entry.key()))) {
                let Some(text) = entry.text() else { continue };
                let new = TopKey {
                    limit: entry.rule().limit().to_owned(),
                    key: text.to_owned(),
                    granted: 0,
                    denied: 0,
                    demand: 0.0,
                };

                let sum = found.entry(handle_of(entry.key())).or_insert(new);
                sum.granted += entry.granted();
                sum.denied += entry.denials().count();
            }
        }
        found
    }
}
