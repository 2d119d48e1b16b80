//! Saves the table to snapshots and restores it.
//!
//! A snapshot has the level of each key, the leases, and the [`Origin`] of the table. A single node continues from there. So does a
//! node that begins a cluster. A node that joins one adds what the cluster lacks, see `joining.rs` and `unsent.rs`.

use std::sync::Arc;

use super::Node;
use crate::algorithm::usage::{self, Used};
use crate::counts::Lineage;
use crate::key::KeyId;
use crate::lease::LeaseId;
use crate::limit::{Rule, describe};
use crate::link::wire::DecodeError;
use crate::link::wire::saved::{
    self, KEYS_MAX, Part, SavedKey, SavedLease, SavedSlots, Unsent, encode_leases, encode_part,
};
use crate::table::Cursor;
use crate::time::{Nanos, Now};

/// The result of [`Node::restore`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Restored keys and leases.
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
    /// The last lease that was saved.
    lease: Option<LeaseId>,
    /// How far the table has been searched for unsent counts, and how many restored parts with such counts were saved.
    unsent: (Cursor, usize),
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
                if level.covers(entry.rule.whole()) || entry.rule.is_concurrency() {
                    continue;
                }
                let rule = number(&entry.rule, &mut rules, &mut part);
                let used = usage::used(entry.known(), &entry.rule, now, level);
                part.keys.push(SavedKey { key: entry.key.to_bytes(), rule, used, counts: Vec::new(), unheard: 0 });
            }
            drop(shard);
            if !part.keys.is_empty() {
                return Some(encode_part(&part));
            }
        }
        self.next_leases(now).or_else(|| self.next_unsent(now))
    }

    /// Unsent counts come last, because version 0.2.0 stops reading there.
    fn next_unsent(&mut self, now: Now) -> Option<Vec<u8>> {
        let (node, (cursor, restored)) = (self.node, &mut self.unsent);
        while let Some(shard) = node.shards.get(cursor.shard()).filter(|_| node.config.clustered) {
            let mut part = Part { wall: now.wall, replicas: Vec::new(), rules: Vec::new(), keys: Vec::new() };
            let (cluster, mut rules, mut keys) = (node.cluster.lock(), Vec::new(), Vec::new());
            let has_leases = *cursor == Cursor::START && self.lease.is_some() && node.standing().is_cut_off();
            let (mut shard, whose) = (shard.0.lock(), (&*node.config.replica.node, cluster.may_be_split(now)));
            for place in cursor.advance(shard.len(), KEYS_MAX) {
                let entry = shard.at(place, now);
                if let Some((reset, counts)) = cluster.unsent_of(entry, whose, &mut part, now) {
                    let rule = number(&entry.rule, &mut rules, &mut part);
                    keys.push(SavedSlots { key: entry.key.to_bytes(), rule, reset, counts });
                }
            }
            if !keys.is_empty() || has_leases {
                return Some(saved::encode_unsent(
                    &part,
                    &Unsent { lineage: cluster.lineage.clone(), keys, has_leases },
                ));
            }
        }
        *restored += 1;
        node.cluster.lock().unsent.get(*restored - 1).map(|(_, bytes)| bytes.clone())
    }

    /// Leases follow the keys. A refund between two parts is then missing in the snapshot, and is never made twice.
    fn next_leases(&mut self, now: Now) -> Option<Vec<u8>> {
        let mut part = Part { wall: now.wall, replicas: Vec::new(), rules: Vec::new(), keys: Vec::new() };
        let (cluster, mut rules, mut leases) = (self.node.cluster.lock(), Vec::new(), Vec::new());
        for lease in cluster.leasing.leases.after(self.lease).take(KEYS_MAX) {
            let (rule, kept) = (number(&lease.rule, &mut rules, &mut part), lease.until.since(now.at).0);
            leases.push(SavedLease { key: lease.key.to_bytes(), rule, record: lease.record.clone(), kept });
        }
        drop(cluster);
        self.lease = Some(leases.last()?.record.id);
        Some(encode_leases(&part, &leases))
    }
}

/// The index of a rule in a part, whose rules so far are `rules`. There are at most [`KEYS_MAX`].
fn number(rule: &Arc<Rule>, rules: &mut Vec<Arc<Rule>>, part: &mut Part) -> u16 {
    let number = rules.iter().rposition(|known| Arc::ptr_eq(known, rule)).unwrap_or_else(|| {
        rules.push(Arc::clone(rule));
        part.rules.push(describe(rule));
        rules.len() - 1
    });
    number as u16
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

    /// Returns whether a level or a lease may have changed since the last call, other than by the passing of time.
    #[must_use]
    pub fn take_changed(&self) -> bool {
        let has_leased = std::mem::take(&mut self.cluster.lock().leasing.leases.has_changed);
        self.shards.iter().filter(|shard| std::mem::take(&mut shard.0.lock().has_changed)).count() > 0 || has_leased
    }

    /// Encodes the table for a snapshot.
    #[must_use]
    pub const fn saved_parts(&self) -> SavedParts<'_> {
        SavedParts { node: self, cursor: Cursor::START, lease: None, unsent: (Cursor::START, 0) }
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
        let (part, leases, unsent) = saved::decode_all(bytes)?;
        if let Some(unsent) = unsent {
            let cluster = &mut *self.cluster.lock();
            cluster.joining.iter_mut().for_each(|joining| joining.has_unsent_leases |= unsent.has_leases);
            cluster.unsent.push((part.wall, bytes.to_vec()));
            return Ok(Restored::default());
        }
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
            let (key, then) = (KeyId::from_bytes(saved.key), Now { wall: part.wall, ..now });
            if let Some((rule, level)) = rule.and_then(|rule| Some((rule, usage::meter_for(rule, then, used)?))) {
                // the clock may be wrong at the start, and be set right later
                self.shard(key).lock().keep_period(key, rule, &level, (then, now));
            }
            match rule.and_then(|rule| Some((rule, usage::meter_for(rule, now, used)?))) {
                Some((rule, level)) if level.level(rule, rule.whole(), now) < rule.whole() => {
                    self.shard(key).lock().entry_for(key, rule, now).restore(level, now);
                    restored.keys += 1;
                }
                _ => restored.dropped += 1,
            }
        }
        for SavedLease { key, rule, record, kept } in leases {
            let (rule, kept) = (rules.get(usize::from(rule)).and_then(Option::as_ref), Nanos(kept).since(passed));
            if let Some(rule) = rule.filter(|_| kept > Nanos::ZERO) {
                self.merge_lease(&mut self.cluster.lock(), None, (KeyId::from_bytes(key), rule), (record, kept), now);
                restored.keys += 1;
            }
        }
        Ok(restored)
    }
}
