//! Restores the table from a snapshot.
//!
//! The rounds with changes are read backwards, and the first round last. So each key and lease is restored once, in its
//! latest state.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Node;
use super::cluster::Cluster;
use crate::cluster::stored::{Rules, SnapshotPart, schema};
use crate::cluster::wire::DecodeError;
use crate::crdt::Lineage;
use crate::crdt::lease_state::REMEMBERED;
use crate::model::limit::RuledKey;
use crate::model::time::{Nanos, Now, WallNanos};

/// The result of [`Node::restore`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Restored keys and leases.
    pub keys: usize,
    /// Keys that are full again, or whose rule is invalid.
    pub dropped: usize,
}

/// The restore of one snapshot.
struct Restoring<'a> {
    node: &'a Node,
    now: Now,
    /// The number of the last complete round, and the wall-clock time of its end.
    last: (u64, WallNanos),
    /// The keys and leases that the rounds with changes have, as far as these have been read.
    later_keys: BTreeSet<u128>,
    later_leases: BTreeSet<u128>,
    restored: Restored,
}

impl Restoring<'_> {
    /// Restores the keys in a part with changes that no later part has. Returns the part with only such leases.
    fn take_changed_keys(&mut self, mut part: SnapshotPart) -> SnapshotPart {
        part.keys.reverse();
        part.keys.retain(|key| self.later_keys.insert(key.id.into()));
        part.leases.retain(|lease| self.later_leases.insert(lease.id.into()));
        self.later_leases.extend(part.removed_leases.drain(..).map(u128::from));
        if part.round < self.last.0 {
            part.handovers.clear();
            part.members.clear();
            part.has_unsent_leases = false;
        }

        self.take_keys(&mut part);
        part
    }

    /// Restores what a part of the first round has, unless a later round has replaced it.
    fn take_first_round(&mut self, mut part: SnapshotPart) {
        if self.last.0 > 0 && part.carried_from.is_none() {
            part.keys.retain(|key| !self.later_keys.contains(&key.id.into()));
            part.leases.retain(|lease| !self.later_leases.contains(&lease.id.into()));
            part.handovers.clear();
            part.members.clear();
            part.has_unsent_leases = false;
        }

        self.take_keys(&mut part);
        self.take_rest(part);
    }

    fn rules(&self, part: &SnapshotPart) -> Rules {
        Rules::new(&part.rules, &Arc::clone(&self.node.table().catalog()))
    }

    /// Takes the keys out of `part`, and restores their levels and their unsent counts.
    fn take_keys(&mut self, part: &mut SnapshotPart) {
        let mut keys = std::mem::take(&mut part.keys);
        let rules = self.rules(part);
        for key in keys.iter().filter(|key| !key.levels.is_empty()) {
            let restore = |level: &&schema::Level| {
                let Some(rule) = rules.get(level.rule) else { return false };
                let ruled = RuledKey { key: key.hash().count(rule.count_tag()), rule };
                self.node.table().restore(ruled, level, key.levels.len() > 1, part.wall, self.now)
            };
            if key.levels.iter().filter(restore).count() > 0 {
                self.restored.keys += 1;
            } else {
                self.restored.dropped += 1;
            }
        }

        keys.retain(|key| !key.unsent.is_empty());
        if keys.is_empty() && !part.has_unsent_leases {
            return;
        }
        keys.iter_mut().for_each(|key| key.levels.clear());
        let unsent = SnapshotPart {
            wall: part.wall,
            rules: part.rules.clone(),
            runs: part.runs.clone(),
            keys,
            lineage: part.lineage.clone(),
            carried_from: part.carried_from.or(Some(self.last.1)),
            has_unsent_leases: part.has_unsent_leases,
            ..SnapshotPart::default()
        };
        self.node.lock().replication.restore_unsent(&unsent, self.now);
    }

    /// Restores the handovers, the members and the leases of a part. All keys must have been restored.
    fn take_rest(&mut self, mut part: SnapshotPart) {
        if part.carried_from.is_some() {
            return;
        }

        let rules = self.rules(&part);
        for handover in part.handovers {
            if let (Some(store), Some(rule)) = (self.node.store(), rules.get(handover.rule)) {
                store.inherit(rule, &handover.into(), self.now);
            }
        }

        // A log of usage that is at least as new has the last word on a metered lease, even if it has forgotten it.
        let is_left_to_log = |lease: &schema::Lease| rules.get(lease.rule).is_some_and(|rule| rule.is_metered());
        if self.node.table().has_usage_from(part.wall) {
            part.leases.retain(|lease| !(is_left_to_log(lease) && lease.refunds_on_expiry));
        }

        let cluster = &mut *self.node.lock();
        cluster.replication.note_saved(&mut cluster.peers, part.wall);
        if !part.members.is_empty() {
            cluster.saved_members = part.members.into_iter().map(Into::into).collect();
            cluster.replication.restore_members(&cluster.saved_members);
        }
        self.restored.keys += self.node.restore_leases(cluster, &part.leases, &rules, part.wall, self.now);
    }
}

impl Node {
    /// Restores the lineage of a snapshot that was begun when the wall clock showed `saved`. Must be called before the
    /// node meets a peer.
    pub fn restore_origin(&self, lineage: Lineage, saved: u64) {
        let cluster = &mut *self.lock();
        cluster.replication.restore_lineage(lineage);
        cluster.replication.note_saved(&mut cluster.peers, saved);
    }

    /// Restores a snapshot from its parts, in the order in which they were made. Must be called before any request, and
    /// before the node meets a peer. The wall clock says how much time has passed since the snapshot; none if it was set
    /// back.
    ///
    /// # Errors
    /// [`DecodeError`]. Other parts may have been restored then.
    pub fn restore(&self, mut parts: &[Vec<u8>], now: Now) -> Result<Restored, DecodeError> {
        let last = loop {
            let Some((bytes, earlier)) = parts.split_last() else { return Ok(Restored::default()) };
            let part = SnapshotPart::from_bytes(bytes)?;
            if part.round == 0 || part.ends_round {
                break (part.round, part.wall);
            }
            // a crash has interrupted this round
            parts = earlier;
        };

        let mut restoring = Restoring {
            node: self,
            now,
            last,
            later_keys: BTreeSet::new(),
            later_leases: BTreeSet::new(),
            restored: Restored::default(),
        };
        let mut changes = Vec::new();
        while let Some((bytes, earlier)) = parts.split_last()
            && let part @ SnapshotPart { round: 1.., .. } = SnapshotPart::from_bytes(bytes)?
        {
            changes.push(restoring.take_changed_keys(part));
            parts = earlier;
        }

        for bytes in parts {
            restoring.take_first_round(SnapshotPart::from_bytes(bytes)?);
        }
        changes.into_iter().for_each(|part| restoring.take_rest(part));
        Ok(restoring.restored)
    }

    /// Restores leases that were saved when the wall clock showed `saved`. Returns how many are restored.
    pub(super) fn restore_leases(
        &self,
        cluster: &mut Cluster,
        leases: &[schema::Lease],
        rules: &Rules,
        saved: WallNanos,
        now: Now,
    ) -> usize {
        let mut restored = 0;
        for lease in leases {
            let record = lease.record();
            let kept = Nanos(lease.kept).since(Nanos(now.wall).since(Nanos(saved)));
            // A lease that is refunded on expiry may have expired while the node was stopped. It is kept, so that the
            // refund can still be made. So its later states are needed too, or a settled lease would be refunded.
            let kept = if record.awaits_refund() { kept.max(REMEMBERED) } else { kept };
            let is_needed = kept > Nanos::ZERO || cluster.leases.get(record.id).is_some();

            if is_needed && let Some(rule) = rules.get(lease.rule) {
                let key = RuledKey { key: lease.hash.count_under(rule), rule };
                cluster.with_leases(&self.limiter, |leases, cx| leases.merge(cx, None, key, record, kept, now));
                restored += 1;
            }
        }
        restored
    }
}
