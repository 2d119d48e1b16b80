//! Saves the table to snapshots.
//!
//! A snapshot has the level of each key, the leases, the members, and the [`TableOrigin`] of the table. It is written in
//! parts, so that no lock is held for long. The first round of parts has the whole table, and each later one the changes.
//! A single node continues from its snapshot, and so does a node that begins a cluster. A node that joins a cluster adds
//! only what the cluster lacks, see [`crate::gossip::replication`].

use std::sync::Arc;

use super::Node;
use crate::cluster::stored::{KEYS_MAX, Numbers, SnapshotPart, schema};
use crate::crdt::Lineage;
use crate::crdt::lease_state::LeaseId;
use crate::gossip::replication::metering::HiddenUsage;
use crate::gossip::replication::{Doubt, Replication};
use crate::model::time::Now;
use crate::requests::leases::Lease;
use crate::table::{Cursor, Entry, Flag};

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

/// What a round writes next.
///
/// Leases come after the keys. If a lease is refunded in between, the snapshot lacks that refund. In the other order, the
/// refund could be made twice.
#[derive(Debug)]
enum Stage {
    Keys(Cursor),
    /// The unsent counts of an earlier snapshot, from the part with that index on.
    Carried(usize),
    Handovers(Cursor),
    /// The leases after that id.
    AllLeases(Option<LeaseId>),
    ChangedLeases(Vec<LeaseId>),
    End,
    Done,
}

/// Iterates over the parts of one round. The table may change meanwhile.
#[derive(Debug)]
pub struct SavedParts<'a> {
    node: &'a Node,
    round: u64,
    doubt: Doubt,
    stage: Stage,
    /// Whether the parts include the running periods of metered keys.
    with_metered: bool,
    /// Whether the process carries out no request after this snapshot.
    is_last: bool,
}

impl SavedParts<'_> {
    /// Leaves out the metered keys, for a caller that [saves them apart](super::Metering::take_changes).
    #[must_use]
    pub fn without_metered(self) -> Self {
        Self { with_metered: false, ..self }
    }

    /// Marks the snapshot as the last one of a process that stops.
    ///
    /// The snapshot then includes all refunds and resets that a central store may lack.
    #[must_use]
    pub fn at_stop(self) -> Self {
        Self { is_last: true, ..self }
    }

    /// The next part, encoded. `None` at the end of the round. Locks one shard for at most [`KEYS_MAX`] keys at a time.
    pub fn next(&mut self, now: Now) -> Option<Vec<u8>> {
        let empty = SnapshotPart { wall: now.wall, round: self.round, ..SnapshotPart::default() };
        let mut part = empty.clone();
        let mut numbers = Numbers::default();

        while part == empty || matches!(self.stage, Stage::Keys(_)) && part.keys.len() < KEYS_MAX {
            self.stage = match std::mem::replace(&mut self.stage, Stage::Done) {
                Stage::Keys(cursor) => self.add_keys(cursor, &mut part, &mut numbers, now),
                Stage::Carried(index) => match self.carried(index) {
                    Some(bytes) => return Some(bytes),
                    None => Stage::Handovers(Cursor::START),
                },
                Stage::Handovers(cursor) => self.add_handovers(cursor, &mut part, &mut numbers, now),
                Stage::AllLeases(after) => self.add_next_leases(after, &mut part, &mut numbers, now),
                Stage::ChangedLeases(ids) => self.add_changed_leases(ids, &mut part, &mut numbers, now),
                Stage::End => self.add_end(&mut part),
                Stage::Done => return None,
            };
        }
        Some(SnapshotPart { rules: numbers.rules, runs: numbers.runs, ..part }.to_bytes())
    }

    /// Adds the next keys of one shard that the round needs.
    fn add_keys(&self, mut cursor: Cursor, part: &mut SnapshotPart, numbers: &mut Numbers, now: Now) -> Stage {
        let cluster = self.node.limiter.is_clustered().then(|| self.node.lock());
        let Some(mut shard) = self.node.table().lock_shard(cursor.shard()) else { return Stage::Carried(0) };

        // Removals come first, because the key may have a new entry by now.
        let is_whole = self.round == 0;
        if is_whole && cursor == Cursor::at(cursor.shard()) {
            shard.take_removed_levels(usize::MAX);
        } else if !is_whole && let removed @ [_, ..] = &shard.take_removed_levels(KEYS_MAX)[..] {
            part.keys.extend(removed.iter().map(|id| schema::Key { id: id.0.into(), ..schema::Key::default() }));
            return Stage::Keys(cursor);
        }

        for index in cursor.advance(shard.len(), KEYS_MAX) {
            if !is_whole && !shard.at_touched(index).has(Flag::UnsavedLevel) {
                continue;
            }

            let entry = shard.at(index, now);
            let mut key = self.key_with_levels(entry, numbers, now);
            let mut will_change = false;
            if let Some(cluster) = &cluster {
                key.unsent = cluster.replication.unsent_counts(&cluster.peers, entry, self.doubt, numbers, now);
                will_change = Replication::will_unsent_change(entry, self.doubt, !key.unsent.is_empty());
                if !key.unsent.is_empty() && part.lineage.is_none() {
                    part.lineage = Some(cluster.replication.lineage().into());
                }
            }

            let has_state = !key.levels.is_empty() || !key.unsent.is_empty();
            let was_saved = entry.has(Flag::InSnapshot);
            // The first round may visit an entry twice. Only a later round can remove what the first visit has written.
            let stays_saved = has_state || was_saved && is_whole;
            entry.set(Flag::InSnapshot, stays_saved);
            entry.set(Flag::UnsavedLevel, will_change || stays_saved && !has_state);
            if has_state || was_saved && !is_whole {
                part.keys.push(key);
            }
        }
        Stage::Keys(cursor)
    }

    fn key_with_levels(&self, entry: &Entry, numbers: &mut Numbers, now: Now) -> schema::Key {
        let is_left_to_log = entry.rule().is_metered() && !self.with_metered;
        let levels = if is_left_to_log { Vec::new() } else { entry.saved_levels(numbers, now) };
        schema::Key { id: entry.key().0.into(), count_tag: entry.rule().count_tag(), levels, unsent: Vec::new() }
    }

    /// A part with the unsent counts of an earlier snapshot, which the node has yet to bring to their cluster.
    fn carried(&mut self, index: usize) -> Option<Vec<u8>> {
        self.stage = Stage::Carried(index + 1);
        if self.round == 0 { self.node.lock().replication.restored_unsent(index) } else { None }
    }

    /// Adds the next refunds and resets that the central store may lack.
    fn add_handovers(&self, mut cursor: Cursor, part: &mut SnapshotPart, numbers: &mut Numbers, now: Now) -> Stage {
        if let Some(store) = self.node.store()
            && let Some(handovers) = store.next_handovers(&mut cursor, self.is_last, now)
        {
            let stored = |(rule, handover)| schema::Handover::new(numbers.rule(&rule), handover);
            part.handovers.extend(handovers.into_iter().map(stored));
            return Stage::Handovers(cursor);
        }

        let leases = &mut self.node.lock().leases;
        if self.round == 0 {
            leases.track_changes();
            return Stage::AllLeases(None);
        }
        // without its leases, the round must not count
        if leases.knows_changes() { Stage::ChangedLeases(leases.take_changes()) } else { Stage::Done }
    }

    fn add_next_leases(
        &self,
        after: Option<LeaseId>,
        part: &mut SnapshotPart,
        numbers: &mut Numbers,
        now: Now,
    ) -> Stage {
        let leases = &self.node.lock().leases;
        let next = leases.ids_after(after, KEYS_MAX);
        // the leases that stand for idempotency keys under metered limits are left out together with their keys
        let wanted = next.iter().filter(|(id, rule)| self.with_metered || !rule.is_metered() || !leases.is_pinned(*id));

        let wanted = wanted.filter_map(|(id, _)| leases.get(*id));
        part.leases.extend(wanted.map(|lease| saved_lease(&lease, numbers.rule(&lease.rule), now)));
        next.last().map_or(Stage::End, |(id, _)| Stage::AllLeases(Some(*id)))
    }

    fn add_changed_leases(
        &self,
        mut ids: Vec<LeaseId>,
        part: &mut SnapshotPart,
        numbers: &mut Numbers,
        now: Now,
    ) -> Stage {
        let leases = &self.node.lock().leases;
        for id in ids.drain(ids.len().saturating_sub(KEYS_MAX)..) {
            match leases.get(id) {
                Some(lease) if !lease.rule.is_metered() || !leases.is_pinned(id) => {
                    part.leases.push(saved_lease(&lease, numbers.rule(&lease.rule), now));
                }
                // it was never held, so no earlier round has it
                Some(lease) if lease.record.is_once() => {}
                _ => part.removed_leases.push(id.0.into()),
            }
        }
        if ids.is_empty() { Stage::End } else { Stage::ChangedLeases(ids) }
    }

    fn add_end(&self, part: &mut SnapshotPart) -> Stage {
        let cluster = &mut *self.node.lock();
        cluster.next_round = Some((self.round + 1, self.doubt));
        part.ends_round = true;
        if !self.node.limiter.is_clustered() {
            return Stage::Done;
        }

        cluster.saved_members = cluster.peers.membership().names();
        part.members = cluster.saved_members.iter().map(Arc::<str>::to_string).collect();
        part.has_unsent_leases = !cluster.leases.is_empty() && self.node.summary().is_cut_off();
        if part.has_unsent_leases {
            part.lineage = Some(cluster.replication.lineage().into());
        }
        Stage::Done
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
        let may_be_unheard = self.summary().silent > 0 || Doubt::of(&cluster.peers, now).may_be_outnumbered;
        let has_new_members =
            self.limiter.is_clustered() && cluster.saved_members != cluster.peers.membership().names();
        let have_leases_changed = cluster.leases.take_changed();
        let has_table_changed = self.table().take_changed(may_be_unheard);
        have_leases_changed || has_table_changed || has_new_members
    }

    /// Begins a snapshot with a round that has the whole table. Changes are tracked from this round on.
    #[must_use]
    pub fn saved_parts(&self, now: Now) -> SavedParts<'_> {
        let cluster = &mut *self.lock();
        cluster.next_round = None;

        let doubt = Doubt::of(&cluster.peers, now);
        SavedParts {
            node: self,
            round: 0,
            doubt,
            stage: Stage::Keys(Cursor::START),
            with_metered: true,
            is_last: false,
        }
    }

    /// Begins a round with the changes since the last one, without metered keys. The caller must have stored all earlier
    /// rounds, also without metered keys, and of the same [origin](Self::origin). `None` if a new snapshot is needed.
    #[must_use]
    pub fn saved_changes(&self, now: Now) -> Option<SavedParts<'_>> {
        let cluster = &mut *self.lock();
        let (round, doubt) = cluster.next_round.take()?;

        let is_possible = doubt == Doubt::of(&cluster.peers, now) && cluster.leases.knows_changes();
        let stage = Stage::Keys(Cursor::START);
        is_possible.then_some(SavedParts { node: self, round, doubt, stage, with_metered: false, is_last: false })
    }
}

/// Converts a lease for saving. `rule` is the index of the lease's rule in the part that will hold it.
pub(super) fn saved_lease(lease: &Lease, rule: u32, now: Now) -> schema::Lease {
    schema::Lease::new(schema::Id::hash_of(lease.key, &lease.rule), rule, &lease.record, lease.until.since(now.at).0)
}
