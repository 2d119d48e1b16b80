//! Saves the table to snapshots and restores it.
//!
//! A snapshot has the level of each key, the leases, the members, and the [`TableOrigin`] of the table. It is written in
//! parts, so that no lock is held for long. A single node continues from its snapshot, and so does a node that begins
//! a cluster. A node that joins a cluster adds only what the cluster lacks, see [`crate::gossip::replication`].

use std::borrow::Borrow;
use std::sync::Arc;

use super::Node;
use super::cluster::Cluster;
use crate::cluster::wire::DecodeError;
use crate::cluster::wire::saved::{self, KEYS_MAX, PartBuilder, SavedKey, SavedLease};
use crate::crdt::Lineage;
use crate::crdt::lease_state::{LeaseId, REMEMBERED};
use crate::gossip::replication::Replication;
use crate::gossip::replication::metering::HiddenUsage;
use crate::model::key::KeyHash;
use crate::model::limit::{Origin, Rule, RuledKey};
use crate::model::time::{Nanos, Now};
use crate::requests::leases::Lease;
use crate::table::Cursor;

/// The result of [`Node::restore`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Restored keys and leases.
    pub keys: usize,
    /// Keys that are full again, or whose rule is invalid.
    pub dropped: usize,
}

/// The data about the whole table that the caller must save beside the parts of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableOrigin {
    /// The key with which the keys are hashed. It is secret. The next process needs it as
    /// [`super::NodeConfig::hash_key`].
    pub hash_key: [u8; 16],
    /// For [`Node::restore_origin`].
    pub lineage: Lineage,
    /// The number of the node's run. The table is only replaced when this number changes.
    pub run: u64,
}

/// Iterates over the table in parts. The table may change meanwhile.
#[derive(Debug)]
pub struct SavedParts<'a> {
    node: &'a Node,
    cursor: Cursor,
    /// Whether the parts include the running periods of metered keys.
    with_metered: bool,
    /// Whether the process carries out no request after this snapshot.
    is_last: bool,
    /// The last lease that was looked at, and the same in the search for pinned leases.
    lease: Option<LeaseId>,
    pinned: Option<LeaseId>,
    /// How far the table has been searched for unsent counts, and how many restored parts with such counts were saved.
    unsent: (Cursor, usize),
    /// How far the table has been searched for handovers to a central store.
    handovers: Cursor,
    /// Whether the part with the members has yet to come.
    lacks_members: bool,
}

impl SavedParts<'_> {
    /// Leaves out the metered keys, for a caller that [saves them apart](super::Metering::take_changes).
    #[must_use]
    pub const fn without_metered(self) -> Self {
        Self { with_metered: false, ..self }
    }

    /// Marks the snapshot as the last one of a process that stops.
    ///
    /// The snapshot then includes all refunds and resets that a central store may lack.
    #[must_use]
    pub const fn at_stop(self) -> Self {
        Self { is_last: true, ..self }
    }

    /// The next part, encoded. `None` at the end of the table. Locks one shard for at most [`KEYS_MAX`] keys.
    pub fn next(&mut self, now: Now) -> Option<Vec<u8>> {
        loop {
            let mut part = PartBuilder::new(now.wall);
            let has_more = self.node.table().save(&mut self.cursor, &mut part, self.with_metered, now);
            if !has_more {
                let next = self.next_leases(now).or_else(|| self.next_unsent(now));
                let next = next.or_else(|| self.next_handovers(now)).or_else(|| self.next_members(now));
                return next.or_else(|| self.next_pinned(now));
            }
            if let Some(bytes) = part.with_keys(&self.node.replica) {
                return Some(bytes);
            }
        }
    }

    /// Returns the next part with leases that are not pinned.
    ///
    /// Leases are saved after the keys. If a lease is refunded in between, the snapshot lacks that refund. In the other
    /// order, the refund could be made twice.
    fn next_leases(&mut self, now: Now) -> Option<Vec<u8>> {
        loop {
            let leases = &self.node.lock().leases;
            let next = Vec::from_iter(leases.after(self.lease).take(KEYS_MAX));
            self.lease = Some(next.last()?.record.id);

            let wanted = next.into_iter().filter(|lease| !leases.is_pinned(lease.record.id));
            if let Some(part) = part_with(wanted, now) {
                return Some(part);
            }
        }
    }

    /// Returns the next part with the leases that stand for idempotency keys.
    ///
    /// These parts come last, so that they take no room from others in a file of bounded size. Leases under metered
    /// limits are left out together with their keys.
    fn next_pinned(&mut self, now: Now) -> Option<Vec<u8>> {
        loop {
            let leases = &self.node.lock().leases;
            let next = leases.ids_after(self.pinned, KEYS_MAX);
            self.pinned = Some(next.last()?.0);

            let wanted = next.into_iter().filter(|(_, rule)| self.with_metered || !rule.is_metered());
            let wanted = wanted.filter(|(id, _)| leases.is_pinned(*id)).filter_map(|(id, _)| leases.get(id));
            if let Some(part) = part_with(wanted, now) {
                return Some(part);
            }
        }
    }

    /// Returns the next part with counts that the cluster may lack. These parts follow the leases.
    fn next_unsent(&mut self, now: Now) -> Option<Vec<u8>> {
        let node = self.node;
        let (cursor, restored) = &mut self.unsent;
        while node.limiter.is_clustered() {
            let cluster = node.lock();
            let has_leases = *cursor == Cursor::START && !cluster.leases.is_empty() && node.summary().is_cut_off();
            match cluster.replication.save_unsent(&cluster.peers, node.table(), cursor, has_leases, now) {
                Some(bytes) if bytes.is_empty() => {}
                Some(bytes) => return Some(bytes),
                None => break,
            }
        }
        *restored += 1;
        node.lock().replication.restored_unsent(*restored - 1)
    }

    /// Returns the next part with refunds and resets that the central store may lack. These parts follow the unsent
    /// counts.
    fn next_handovers(&mut self, now: Now) -> Option<Vec<u8>> {
        let store = self.node.store()?;
        let handovers = std::iter::from_fn(|| store.next_handovers(&mut self.handovers, self.is_last, now))
            .find(|handovers| !handovers.is_empty())?;
        Some(PartBuilder::new(now.wall).with_handovers(&handovers))
    }

    /// Returns the part with the names of the members.
    fn next_members(&mut self, now: Now) -> Option<Vec<u8>> {
        if !self.lacks_members {
            return None;
        }
        self.lacks_members = false;
        let cluster = &mut *self.node.lock();
        cluster.saved_members = cluster.peers.membership().names();
        Some(PartBuilder::new(now.wall).with_members(&cluster.saved_members))
    }
}

impl Node {
    /// The metered usage that this node's joins may have lost.
    #[must_use]
    #[doc(hidden)]
    pub fn hidden_usage(&self) -> HiddenUsage {
        self.lock().replication.hidden_usage()
    }

    /// The origin of the table. `None` while the node is joining: its table is incomplete then, and must not be saved.
    /// A snapshot is valid if the origin has the same run before its first part and after its last.
    #[must_use]
    pub fn origin(&self) -> Option<TableOrigin> {
        let cluster = self.lock();
        if !cluster.replication.has_table() {
            return None;
        }
        Some(TableOrigin {
            hash_key: self.table().hash_key(),
            lineage: cluster.replication.lineage().clone(),
            run: cluster.peers.membership().run(),
        })
    }

    /// Returns whether a snapshot [without metered keys](SavedParts::without_metered) may have changed since the last
    /// call, other than by the passing of time.
    #[must_use]
    pub fn take_changed(&self, now: Now) -> bool {
        let mut cluster = self.lock();
        // A snapshot includes the cells that peers may lack. So while a peer may be missing reports, a new cell counts
        // as a change too.
        let may_be_unheard = self.summary().silent > 0 || Replication::may_be_outnumbered(&cluster.peers, now);
        let has_new_members =
            self.limiter.is_clustered() && cluster.saved_members != cluster.peers.membership().names();
        let have_leases_changed = cluster.leases.take_changed();
        let has_table_changed = self.table().take_changed(may_be_unheard);
        have_leases_changed || has_table_changed || has_new_members
    }

    /// Encodes the table for a snapshot.
    #[must_use]
    pub const fn saved_parts(&self) -> SavedParts<'_> {
        let cursor = Cursor::START;
        let lacks_members = self.limiter.is_clustered();
        SavedParts {
            node: self,
            cursor,
            with_metered: true,
            is_last: false,
            lease: None,
            pinned: None,
            unsent: (cursor, 0),
            handovers: cursor,
            lacks_members,
        }
    }

    /// Restores the lineage of a snapshot that was begun when the wall clock showed `saved`. Must be called before the
    /// node meets a peer.
    pub fn restore_origin(&self, lineage: Lineage, saved: u64) {
        let cluster = &mut *self.lock();
        cluster.replication.restore_lineage(lineage);
        cluster.replication.note_saved(&mut cluster.peers, saved);
    }

    /// Restores a part of a snapshot. Must be called before any request, and before the node meets a peer. The wall
    /// clock says how much time has passed since the snapshot; none if it was set back.
    ///
    /// # Errors
    /// [`DecodeError`]; nothing was changed then.
    pub fn restore(&self, bytes: &[u8], now: Now) -> Result<Restored, DecodeError> {
        let (part, leases, unsent) = saved::decode_all(bytes)?;
        if let Some(store) = self.store() {
            for (rule, handover) in part.handovers() {
                let rule = part.rule(rule, &self.table().catalog());
                if let Some(rule) = rule {
                    store.inherit(&rule, &handover, now);
                }
            }
        }

        let cluster = &mut *self.lock();
        let mut restored = Restored::default();
        if let Some(unsent) = unsent {
            cluster.replication.restore_unsent(part.wall, bytes, unsent.has_leases, now);
            return Ok(restored);
        }

        cluster.replication.note_saved(&mut cluster.peers, part.wall);
        if let Some(members) = part.members() {
            cluster.replication.restore_members(&members);
            cluster.saved_members = members;
        }

        let catalog = Arc::clone(&self.table().catalog());
        let rules: Vec<_> =
            (0..part.rules.len().min(KEYS_MAX) as u16).map(|index| part.rule(index, &catalog)).collect();
        let rule_at = |number: u16| rules.get(usize::from(number)).and_then(Option::as_ref);
        let is_inline = |saved: &SavedKey| rule_at(saved.rule).is_some_and(|rule| rule.origin() == Origin::Inline);
        for windows in part.keys.chunk_by(|one, next| one.key == next.key && is_inline(one)) {
            let restore = |saved: &&SavedKey| {
                let Some(rule) = rule_at(saved.rule) else { return false };
                let key = KeyHash::from_bytes(saved.key).count(rule.count_tag());
                self.table().restore(RuledKey { key, rule }, saved, windows.len() > 1, part.wall, now)
            };
            if windows.iter().filter(restore).count() > 0 {
                restored.keys += 1;
            } else {
                restored.dropped += 1;
            }
        }

        restored.keys += self.restore_leases(cluster, leases, &rules, part.wall, now);
        Ok(restored)
    }

    /// Restores leases that name `rules` by their indices, and were saved when the wall clock showed `saved`. Returns
    /// how many are restored.
    pub(super) fn restore_leases(
        &self,
        cluster: &mut Cluster,
        leases: Vec<SavedLease>,
        rules: &[Option<Arc<Rule>>],
        saved: u64,
        now: Now,
    ) -> usize {
        let mut restored = 0;
        for SavedLease { key, rule, record, kept } in leases {
            let kept = Nanos(kept).since(Nanos(now.wall).since(Nanos(saved)));
            // A lease that is refunded on expiry may have expired while the node was stopped. It is kept, so that the
            // refund can still be made.
            let kept = if record.awaits_refund() { kept.max(REMEMBERED) } else { kept };
            if kept > Nanos::ZERO
                && let Some(Some(rule)) = rules.get(usize::from(rule))
            {
                let key = KeyHash::from_bytes(key).count(rule.count_tag());
                cluster.with_leases(&self.limiter, |leases, cx| {
                    leases.merge(cx, None, RuledKey { key, rule }, record, kept, now)
                });
                restored += 1;
            }
        }
        restored
    }
}

/// Encodes a part with these leases. `None` if there are none.
fn part_with(leases: impl Iterator<Item = impl Borrow<Lease>>, now: Now) -> Option<Vec<u8>> {
    let mut part = PartBuilder::new(now.wall);
    let mut saved = Vec::new();
    for lease in leases {
        let lease = lease.borrow();
        saved.push(saved_lease(lease, part.number_rule(&lease.rule), now));
    }
    (!saved.is_empty()).then(|| part.with_leases(&saved))
}

/// Converts a lease for saving. `rule` is the index of the lease's rule in the part that will hold it.
pub(super) fn saved_lease(lease: &Lease, rule: u16, now: Now) -> SavedLease {
    let key = lease.key.key_hash(lease.rule.count_tag()).to_bytes();
    SavedLease { key, rule, record: lease.record.clone(), kept: lease.until.since(now.at).0 }
}
