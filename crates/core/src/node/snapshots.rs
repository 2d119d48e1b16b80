//! Saves the table to snapshots and restores it.
//!
//! A snapshot has the level of each key, and the [`Origin`] of the table. A single node continues from there. So does a
//! node that begins a cluster. A node that joins one adds what the cluster lacks, see `joining.rs`.

use std::sync::Arc;

use super::Node;
use crate::algorithm::usage::{self, Used};
use crate::counts::Lineage;
use crate::key::KeyId;
use crate::limit::{Rule, describe};
use crate::link::wire::DecodeError;
use crate::link::wire::saved::{KEYS_MAX, Part, SavedKey, decode_part, encode_part};
use crate::table::Cursor;
use crate::time::{Nanos, Now};

/// The result of [`Node::restore`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Restored keys.
    pub keys: usize,
    /// Keys that are full again, or whose rule is invalid.
    pub dropped: usize,
}

/// What a snapshot must keep beside its parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The key with which the keys are hashed. It is secret. The next process needs it as
    /// [`super::NodeConfig::hash_key`].
    pub hash_key: [u8; 16],
    /// For [`Node::restore_origin`].
    pub lineage: Lineage,
    /// The node's run. The table is not replaced while that stays the same.
    pub run: u64,
}

/// Iterates over the table in parts. The table may change meanwhile.
#[derive(Debug)]
pub struct SavedParts<'a> {
    node: &'a Node,
    cursor: Cursor,
}

impl SavedParts<'_> {
    /// The next part, encoded. `None` at the end of the table. Locks one shard for at most [`KEYS_MAX`] keys.
    pub fn next(&mut self, now: Now) -> Option<Vec<u8>> {
        let replica = &self.node.config.replica;
        while let Some(shard) = self.node.shards.get(self.cursor.shard()) {
            let replicas = vec![(replica.node.to_string(), replica.incarnation)];
            let mut part = Part { wall: now.wall, replicas, rules: Vec::new(), keys: Vec::new() };
            let mut rules: Vec<Arc<Rule>> = Vec::new();
            let mut shard = shard.0.lock();
            for place in self.cursor.advance(shard.len(), KEYS_MAX) {
                let entry = shard.at(place, now);
                let level = entry.levels(now).total;
                if level.covers(entry.rule.whole()) {
                    continue;
                }
                let rule = rules.iter().rposition(|rule| Arc::ptr_eq(rule, &entry.rule)).unwrap_or_else(|| {
                    rules.push(Arc::clone(&entry.rule));
                    part.rules.push(describe(&entry.rule));
                    rules.len() - 1
                });
                // at most KEYS_MAX rules
                let (rule, used) = (rule as u16, usage::used(entry.known(), &entry.rule, now, level));
                part.keys.push(SavedKey { key: entry.key.to_bytes(), rule, used, counts: Vec::new(), unheard: 0 });
            }
            drop(shard);
            if !part.keys.is_empty() {
                return Some(encode_part(&part));
            }
        }
        None
    }
}

impl Node {
    /// The origin of the table. `None` while the node is joining: its table is incomplete then, and must not be saved.
    /// A snapshot is valid if the origin has the same run before its first part and after its last.
    #[must_use]
    pub fn origin(&self) -> Option<Origin> {
        let cluster = self.cluster.lock();
        let (hash_key, run) = (self.hasher.key(), cluster.membership.run());
        cluster.joining.is_none().then(|| Origin { hash_key, lineage: cluster.lineage.clone(), run })
    }

    /// Returns whether a level may have changed since the last call, other than by the passing of time.
    #[must_use]
    pub fn take_changed(&self) -> bool {
        self.shards.iter().filter(|shard| std::mem::take(&mut shard.0.lock().has_changed)).count() > 0
    }

    /// Encodes the table for a snapshot.
    #[must_use]
    pub const fn saved_parts(&self) -> SavedParts<'_> {
        SavedParts { node: self, cursor: Cursor::START }
    }

    /// Restores the lineage of a snapshot that was begun when the wall clock showed `saved`. Must be called before the
    /// node meets a peer.
    pub fn restore_origin(&self, lineage: Lineage, saved: u64) {
        self.cluster.lock().lineage.cluster = lineage.cluster;
        self.cluster.lock().lineage.include(lineage.ancestors);
        self.note_saved(saved);
    }

    fn note_saved(&self, saved: u64) {
        let cluster = &mut *self.cluster.lock();
        if let Some(joining) = &mut cluster.joining {
            joining.saved = joining.saved.max(saved);
            cluster.membership.set_saved(joining.saved);
        }
    }

    /// Restores a part of a snapshot. Must be called before any request, and before the node meets a peer. The wall
    /// clock says how much time has passed since the snapshot; none if it was set back.
    ///
    /// # Errors
    /// [`DecodeError`]; nothing was changed then.
    pub fn restore(&self, bytes: &[u8], now: Now) -> Result<Restored, DecodeError> {
        let part = decode_part(bytes)?;
        self.note_saved(part.wall);
        let passed = Nanos(now.wall.saturating_sub(part.wall));
        let catalog = Arc::clone(&self.catalog.read());
        let rules: Vec<_> = part.rules.iter().take(KEYS_MAX).map(|rule| catalog.described(rule)).collect();
        let mut restored = Restored::default();
        for saved in &part.keys {
            let used = match saved.used {
                Used::Bucket(full_in) => Used::Bucket(full_in.saturating_sub(passed.0)),
                window @ Used::Window(..) => window,
            };
            let rule = rules.get(usize::from(saved.rule)).and_then(Option::as_ref);
            match rule.and_then(|rule| Some((rule, usage::meter_for(rule, now, used)?))) {
                Some((rule, level)) if level.level(rule, rule.whole(), now) < rule.whole() => {
                    let key = KeyId::from_bytes(saved.key);
                    self.shard(key).lock().entry_for(key, rule, now).restore(level, now);
                    restored.keys += 1;
                }
                _ => restored.dropped += 1,
            }
        }
        Ok(restored)
    }
}
