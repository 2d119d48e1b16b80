//! The calls that save and restore metered usage, and the leases of metered limits and concurrency limits.
//!
//! The usage is saved in parts, each with a limited number of keys or leases. [`UsagePart`] is their format.

use std::sync::Arc;

use super::Metering;
use super::snapshots::saved_lease;
use crate::cluster::stored::{KEYS_MAX, Numbers, Rules, UsagePart};
use crate::cluster::wire::DecodeError;
use crate::crdt::Progress;
use crate::crdt::lease_state::LeaseId;
use crate::model::key::KeyId;
use crate::model::time::{Nanos, Now, WallNanos};
use crate::requests::leases::{Lease, is_saved_at_once};
use crate::table::{Cursor, Entry, Urgency};

/// How often a running node may read all leases, to save how far its rows are final.
const FINAL_SAVED_EVERY: Nanos = Nanos::SECOND;

/// A part with this many cells and periods gets no further key, so that it stays far below the longest part.
const ITEMS_ENOUGH: usize = 16_384;

/// Collects one part.
struct UsageBuilder {
    part: UsagePart,
    numbers: Numbers,
    /// How many cells and periods the keys have.
    items: usize,
}

impl UsageBuilder {
    /// An empty part that is taken when the wall clock shows `wall`.
    fn new(wall: WallNanos) -> Self {
        Self { part: UsagePart { wall, ..UsagePart::default() }, numbers: Numbers::default(), items: 0 }
    }

    /// Whether the part has no room for another key.
    const fn is_full(&self) -> bool {
        self.part.keys.len() + self.part.removed.len() >= KEYS_MAX || self.items >= ITEMS_ENOUGH
    }

    fn add_lease(&mut self, lease: &Lease, now: Now) {
        self.part.leases.push(saved_lease(lease, self.numbers.rule_with_stay(&lease.rule), now));
    }

    /// Encodes the part. `None` if it is empty.
    fn finish(self) -> Option<Vec<u8>> {
        let is_empty = self.part == Self::new(self.part.wall).part;
        (!is_empty).then(|| UsagePart { rules: self.numbers.rules, runs: self.numbers.runs, ..self.part }.to_bytes())
    }
}

/// How far [`Metering::save`] has come.
#[derive(Clone, Debug)]
pub struct UsageCursor {
    table: Cursor,
    /// The keys that the cursor `table` has passed, and that have yet to be saved.
    keys: Vec<KeyId>,
    /// The node's digest of reports from before the first part was saved, and how far its rows were final then.
    before: Option<(Vec<Progress>, WallNanos)>,
    /// The last lease that was looked at. `Some(None)` before the first lease, and `None` when there are no more.
    leases: Option<Option<LeaseId>>,
}

impl Default for UsageCursor {
    fn default() -> Self {
        Self { table: Cursor::START, keys: Vec::new(), before: None, leases: Some(None) }
    }
}

impl Metering<'_> {
    /// Begins to track changes for [`Self::take_changes`]. Must be called before anything is restored.
    pub fn track_changes(&self) {
        self.0.table().track_usage();
        self.0.lock().leases.take_unsaved();
    }

    /// Whether [`Self::take_changes`] would pass on a lease.
    #[must_use]
    pub fn has_changed_leases(&self) -> bool {
        self.0.lock().leases.has_unsaved()
    }

    /// Passes the metered keys and the leases that have changed since the last call to `save`, as parts for
    /// [`Self::restore`].
    ///
    /// The size of the parts depends on the number of changes, and not on the size of the table.
    pub fn take_changes(&self, now: Now, mut save: impl FnMut(Vec<u8>)) {
        let mut builder = UsageBuilder::new(now.wall);
        let digest = self.digest(now);
        let (final_until, mut has_changes) = self.take_final_until(now);

        for (mut keys, gone) in self.0.table().each_shard().map(|mut shard| shard.metered().take_unsaved()) {
            has_changes |= !keys.is_empty() || !gone.is_empty();
            for key in gone {
                save_if_full(&mut builder, now, &mut save);
                builder.part.removed.push(key.0.into());
            }
            while !keys.is_empty() {
                save_if_full(&mut builder, now, &mut save);
                self.add_keys(&mut keys, true, &mut builder, now);
            }
        }

        let losses = self.0.table().losses(now);
        has_changes |= std::mem::replace(&mut self.0.lock().saved_summary.losses, losses.clone()) != losses;
        if has_changes {
            self.add_summary(&digest, final_until, &mut builder, now);
        }
        if let Some(bytes) = builder.finish() {
            save(bytes);
        }

        // Leases are saved after the keys. If a lease is refunded in between, a crash loses that refund. In the other
        // order, the refund could be made twice.
        let changed: Vec<LeaseId> = self.0.lock().leases.take_unsaved().into_iter().collect();
        for some in changed.chunks(KEYS_MAX) {
            let mut builder = UsageBuilder::new(now.wall);
            let cluster = self.0.lock();
            for lease in some.iter().filter_map(|id| cluster.leases.get(*id)) {
                builder.add_lease(&lease, now);
            }
            drop(cluster);
            if let Some(bytes) = builder.finish() {
                save(bytes);
            }
        }
    }

    /// The next part of all metered keys and the leases, for [`Self::restore`]. `None` at the end.
    #[must_use]
    pub fn save(&self, cursor: &mut UsageCursor, now: Now) -> Option<Vec<u8>> {
        let (digest, final_until) = cursor.before.get_or_insert_with(|| (self.digest(now), self.all_final_until(now)));
        loop {
            let mut builder = UsageBuilder::new(now.wall);
            if !cursor.keys.is_empty() {
                self.add_keys(&mut cursor.keys, false, &mut builder, now);
            } else if let Some(keys) = self.0.table().next_metered(&mut cursor.table) {
                cursor.keys = keys;
            } else {
                let after = cursor.leases.take()?;
                cursor.leases = self.add_leases(after, &mut builder, now).map(Some);
                if after.is_none() {
                    self.add_summary(digest, *final_until, &mut builder, now);
                }
            }

            if let Some(bytes) = builder.finish() {
                return Some(bytes);
            }
        }
    }

    /// Adds the next leases `after` that id to the part in `builder`. Returns the last id that it has looked at.
    fn add_leases(&self, after: Option<LeaseId>, builder: &mut UsageBuilder, now: Now) -> Option<LeaseId> {
        let leases = &self.0.lock().leases;
        let ids = leases.ids_after(after, KEYS_MAX);
        for lease in ids.iter().filter(|(_, rule)| is_saved_at_once(rule)).filter_map(|(id, _)| leases.get(*id)) {
            builder.add_lease(&lease, now);
        }
        ids.last().map(|(id, _)| *id)
    }

    fn digest(&self, now: Now) -> Vec<Progress> {
        self.0.lock().replication.runs().progress(now.at).collect()
    }

    /// Returns up to which wall-clock time the rows are final, and whether that has changed since the last call.
    fn take_final_until(&self, now: Now) -> (WallNanos, bool) {
        let mut cluster = self.0.lock();
        let saved = cluster.saved_summary.final_until;
        let is_due = cluster.is_leaving || now.at >= cluster.saved_summary.final_due;
        if saved == cluster.replication.final_until() || !is_due {
            return (saved, false);
        }
        cluster.saved_summary.final_due = now.at.plus(FINAL_SAVED_EVERY);
        drop(cluster);

        let final_until = self.all_final_until(now);
        self.0.lock().saved_summary.final_until = final_until;
        (final_until, final_until != saved)
    }

    /// Moves keys from the end of `keys` into the part in `builder`, until the part is full.
    ///
    /// All keys must be in the same shard. `are_changes` says whether they come from the shard's list of unsaved keys.
    fn add_keys(&self, keys: &mut Vec<KeyId>, are_changes: bool, builder: &mut UsageBuilder, now: Now) {
        let cluster = &mut *self.0.lock();
        let first = keys.len().saturating_sub(KEYS_MAX);
        let mut shard = self.0.table().lock(keys[first]);
        if cluster.peers.membership().table().is_some() {
            // Unreported grants are reported before the key is saved, which puts them into cells. Saved outside a cell,
            // they would count twice beside the cell that a peer saves later.
            for key in &keys[first..] {
                if shard.entry(*key).is_some_and(Entry::has_unreported) {
                    shard.note_urgent(*key);
                }
            }
            cluster.replication.add_to_report(&mut cluster.peers, &mut shard, Urgency::Urgent, now);
            cluster.replication.end_report(&mut cluster.peers);
        }
        while keys.len() > first
            && !builder.is_full()
            && let Some(key) = keys.pop()
        {
            let runs = cluster.replication.runs();
            if let Some(saved) = shard.metered().save_usage(key, are_changes, &mut builder.numbers, runs, now) {
                let stays = saved.ended.iter().chain([&saved.running]);
                builder.items += stays.map(|stay| 1 + stay.cells.len()).sum::<usize>() + saved.moves.len();
                builder.part.keys.push(saved);
            }
        }
    }

    /// Adds the data that follows the last key: the evicted usage, the digest, and how far the rows are final. `digest`
    /// and `final_until` were taken before the first key was saved.
    fn add_summary(&self, digest: &[Progress], final_until: WallNanos, builder: &mut UsageBuilder, now: Now) {
        builder.part.losses = self.0.table().losses(now).into_iter().map(Into::into).collect();
        builder.part.final_until = final_until;

        let cluster = self.0.lock();
        let saved = cluster.replication.digest_to_save(&cluster.peers, digest, now);
        // A member saves a digest even if it is empty, because the digest marks the disk as one with cells. If the node
        // began a cluster without that mark, no later node could merge its own cells. This includes a member that is
        // cut off, and has ended its peers.
        let is_member = self.0.limiter().is_clustered() && cluster.peers.membership().table().is_some();
        let needs_digest = is_member || !saved.progress.is_empty();
        builder.part.digest = needs_digest.then_some(saved);
    }

    /// Restores a saved part, and returns the number of its keys. Parts must come in the order in which they were made,
    /// and before those of a [snapshot](super::Node::restore).
    ///
    /// # Errors
    /// [`DecodeError`]; nothing was changed then.
    pub fn restore(&self, bytes: &[u8], now: Now) -> Result<usize, DecodeError> {
        let part = UsagePart::from_bytes(bytes)?;
        let cluster = &mut *self.0.lock();
        let catalog = Arc::clone(&self.0.table().catalog());
        let rules = Rules::new(&part.rules, &catalog);
        cluster.replication.note_saved(&mut cluster.peers, part.wall);
        self.0.due_changes.note_saved_usage(part.wall);
        if !part.keys.is_empty() {
            cluster.replication.note_saved_usage();
        }
        cluster.replication.restore_final_until(part.final_until, now);
        let runs = cluster.replication.restore_runs(&part, now);
        self.0.restore_leases(cluster, &part.leases, &rules, part.wall, now);
        // these leases are saved already
        cluster.leases.take_unsaved();
        Ok(self.0.table().restore_usage(&part, &rules, &runs, now))
    }
}

/// If the `builder` is full, saves its part and begins a new one.
fn save_if_full(builder: &mut UsageBuilder, now: Now, save: &mut impl FnMut(Vec<u8>)) {
    if builder.is_full() {
        let full = std::mem::replace(builder, UsageBuilder::new(now.wall));
        if let Some(bytes) = full.finish() {
            save(bytes);
        }
    }
}
