//! All shards of the table, the hash function that selects one, and the limits that they share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

use super::hasher::Hasher;
use super::metering::KnownLosses;
use super::recent::{MinuteStarts, Recent};
use super::{Entry, Shard, ShardIndex, TakenEntries, Tally, Urgency};
use crate::model::decision::LimitRef;
use crate::model::key::{KeyHash, KeyId};
use crate::model::limit::{Catalog, Limits, Origin, Rule};
use crate::model::records::SwitchedOff;
use crate::model::time::Now;

/// The least capacity of a shard, in keys. With smaller shards, an uneven distribution would evict keys long before the
/// table is full.
const SHARD_KEYS_MIN: usize = 256;
/// The largest capacity of a shard, in keys. Work on all keys of a shard then locks the shard for a few milliseconds at
/// most.
const SHARD_KEYS_MAX: usize = 16_384;
/// The most shards that a large `max_keys` can lead to. The number is bounded because every tick locks each shard.
const SHARDS_MAX: usize = 1024;

/// A shard on cache lines of its own, so that the locks of its neighbours don't slow it down.
#[derive(Debug)]
#[repr(align(128))]
struct Padded(Mutex<Shard>);

/// The keys that a node knows.
#[derive(Debug)]
pub struct Table {
    hasher: Arc<Hasher>,
    /// [`Catalog::has_own_counts`], which a check reads without a lock.
    has_own_counts: AtomicBool,
    /// Whether any limit is switched off. A request reads it without a lock.
    has_switched_off: AtomicBool,
    shards: Box<[Padded]>,
    catalog: RwLock<Arc<Catalog>>,
    /// The wall-clock time at which the newest restored part of the log of metered usage was saved. A snapshot that is
    /// no newer does not override that usage.
    pub(super) usage_saved: AtomicU64,
    /// Must not be locked while a shard is.
    pub(super) known_losses: Mutex<KnownLosses>,
    /// Must not be locked while a shard is.
    pub(super) minute_starts: RwLock<MinuteStarts>,
}

impl Table {
    /// An empty table for `max_keys` keys.
    ///
    /// It has `shards_max` shards, unless that would make the shards too small or too large. A very large table can
    /// therefore have more.
    pub(crate) fn new(limits: Limits, hash_key: [u8; 16], max_keys: usize, shards_max: usize, clustered: bool) -> Self {
        let catalog = Arc::new(Catalog::new(limits));
        let shards = (max_keys / SHARD_KEYS_MIN).clamp(1, shards_max.max(1));
        let shards = shards.max((max_keys / SHARD_KEYS_MAX).min(SHARDS_MAX));
        let hasher = Arc::new(Hasher::new(hash_key));
        // the division rounds down, so that the sum stays within `max_keys`
        let entries_max = max_keys / shards;
        let shard = |_| {
            let shard = Shard::new(Arc::clone(&catalog), Arc::clone(&hasher), entries_max, clustered);
            Padded(Mutex::new(Shard { recent: Recent::new(entries_max, shards), ..shard }))
        };
        let shards = (0..shards).map(shard).collect();
        let has_own_counts = catalog.has_own_counts().into();
        Self {
            hasher,
            has_own_counts,
            has_switched_off: false.into(),
            shards,
            catalog: RwLock::new(catalog),
            usage_saved: AtomicU64::new(0),
            known_losses: Mutex::default(),
            minute_starts: RwLock::default(),
        }
    }

    /// An empty table of the same size for a node without peers. It has no limits until [`Self::use_catalog`].
    pub(crate) fn empty_twin(&self) -> Self {
        let max_keys = self.each_shard().map(|shard| shard.entries_max).sum();
        Self::new(Limits::default(), self.hash_key(), max_keys, self.shards.len(), false)
    }

    /// The id under which a key's state is kept. A plan with another period than its limit has an id of its own.
    #[must_use]
    #[inline(always)]
    pub fn key_id(&self, limit: LimitRef<'_>, key: &str) -> KeyId {
        let hash = self.hash(limit.name(), limit.origin(), key);
        match limit {
            LimitRef::Plan(name, plan) if self.has_own_counts.load(Relaxed) => {
                hash.count(self.catalog().count_tag(name, plan, key))
            }
            _ => hash.main_count(),
        }
    }

    /// Translates a peer's name for a count, which is the key's `hash` and the peer's rule `of`, into this node's id
    /// and rule. See [`Shard::localize`].
    pub(crate) fn localize(&self, hash: KeyHash, of: Arc<Rule>, now: Now) -> (KeyId, Arc<Rule>) {
        let has_tags = || self.has_own_counts.load(Relaxed) || of.count_tag() != 0;
        let may_differ = of.origin() == Origin::Configured && has_tags();
        if may_differ { self.lock(hash.main_count()).localize(hash, of, now) } else { (hash.main_count(), of) }
    }

    /// The hash of a key, whatever plan a request names.
    #[inline(always)]
    pub(crate) fn hash(&self, limit: &str, origin: Origin, key: &str) -> KeyHash {
        self.hasher.hash(limit, origin, key)
    }

    /// The secret key of the hash function.
    pub(crate) fn hash_key(&self) -> [u8; 16] {
        self.hasher.key()
    }

    /// Removes all entries and returns them, shard by shard. From now on, keys are hashed with `hash_key`.
    pub(crate) fn clear(&self, hash_key: [u8; 16], now: Now) -> Vec<TakenEntries> {
        let counts = self.take_counts();
        let entries = self.each_shard().map(|mut shard| shard.take_entries(now)).collect();
        self.hasher.set_key(hash_key);
        self.restore_counts(&counts);
        entries
    }

    /// The entry of a key among those that [`Self::clear`] has returned.
    pub(crate) fn find_taken<'t>(&self, taken: &'t [TakenEntries], key: KeyId) -> Option<&'t Entry> {
        taken.get(self.shard_of(key).0)?.find(key)
    }

    #[inline]
    pub(crate) fn shard_of(&self, key: KeyId) -> ShardIndex {
        // Scale the upper 64 bits of the id to the number of shards. This multiplication is faster than a remainder.
        ShardIndex((((key.0 >> 64) * self.shards.len() as u128) >> 64) as usize)
    }

    /// Locks the shard of a key.
    #[inline]
    pub(crate) fn lock(&self, key: KeyId) -> MutexGuard<'_, Shard> {
        self.shards[self.shard_of(key).0].0.lock()
    }

    /// Locks a shard. `None` beyond the last one.
    pub(crate) fn lock_shard(&self, index: ShardIndex) -> Option<MutexGuard<'_, Shard>> {
        self.shards.get(index.0).map(|shard| shard.0.lock())
    }

    /// Locks one shard after the other.
    pub(crate) fn each_shard(&self) -> impl Iterator<Item = MutexGuard<'_, Shard>> {
        self.shards.iter().map(|shard| shard.0.lock())
    }

    /// The configured limits. No other lock of the table may be taken while the guard lives.
    pub(crate) fn catalog(&self) -> RwLockReadGuard<'_, Arc<Catalog>> {
        self.catalog.read()
    }

    /// Replaces the limits, and passes each entry of a configured limit to `visit`. Used tokens stay used. Returns the
    /// catalog from before and the new one.
    pub(crate) fn set_limits(&self, limits: Limits, now: Now, visit: impl Fn(&mut Entry)) -> [Arc<Catalog>; 2] {
        let switched_off = self.catalog().records.switched_off(now);
        self.has_switched_off.store(!switched_off.is_empty(), Relaxed);

        let mut catalog = self.catalog.write();
        let new = Arc::new(catalog.replaced(limits, switched_off));
        let before = std::mem::replace(&mut *catalog, Arc::clone(&new));
        self.has_own_counts.store(new.has_own_counts(), Relaxed);
        drop(catalog);
        for mut shard in self.each_shard() {
            shard.set_catalog(Arc::clone(&new), now, &visit);
        }
        [before, new]
    }

    /// Takes over the limits and the records of another table, unless this one has them.
    pub(crate) fn use_catalog(&self, catalog: &Arc<Catalog>, now: Now) {
        let before = std::mem::replace(&mut *self.catalog.write(), Arc::clone(catalog));
        if Arc::ptr_eq(&before, catalog) {
            return;
        }

        self.has_own_counts.store(catalog.has_own_counts(), Relaxed);
        for mut shard in self.each_shard() {
            shard.set_catalog(Arc::clone(catalog), now, |_| {});
        }
    }

    /// Whether a limit is switched off.
    #[must_use]
    pub fn is_off(&self, limit: &str, origin: Origin) -> bool {
        self.has_switched_off.load(Relaxed) && self.catalog().is_off(limit, origin)
    }

    /// The limits that were switched off when the limits were last set.
    #[must_use]
    pub fn switched_off(&self) -> Vec<SwitchedOff> {
        self.catalog().switched_off.clone()
    }

    /// Returns whether the level of any key that is not metered may have changed since the last call, other than by the
    /// passing of time.
    ///
    /// With `with_cells`, also returns true if the PN-counter cells of any key may have changed.
    pub(crate) fn take_changed(&self, with_cells: bool) -> bool {
        let mut has_changed = false;
        for mut shard in self.each_shard() {
            has_changed |= std::mem::take(&mut shard.has_changed);
            if with_cells {
                has_changed |= std::mem::take(&mut shard.has_new_cells);
            }
        }
        has_changed
    }

    /// Whether no key with that `urgency` or a higher one waits to be reported, and no borrowed share waits to be
    /// returned.
    pub(crate) fn is_idle(&self, urgency: Urgency) -> bool {
        self.each_shard().all(|shard| !shard.dirty.has(urgency) && shard.surplus.is_empty())
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.each_shard().map(|shard| shard.len()).sum()
    }

    /// The `max_keys` that the metered keys need. This call reads the whole table.
    #[must_use]
    pub fn room_of_rows(&self) -> usize {
        self.each_shard().map(|shard| shard.room_of_rows()).sum()
    }

    /// Whether the table has no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of keys that were evicted although they were not full, or had ended periods, moves or a top-up.
    #[must_use]
    pub fn evictions(&self) -> u64 {
        self.each_shard().map(|shard| shard.evictions).sum()
    }

    /// The statistics of each limit, without [`Tally::keys`]. The cost of this call does not grow with the number of
    /// keys.
    #[must_use]
    pub fn counts(&self) -> Vec<(String, Tally)> {
        let mut sums: Vec<_> =
            self.catalog().tally_names().iter().map(|name| (name.clone(), Tally::default())).collect();
        for mut shard in self.each_shard() {
            for ((_, sum), tally) in sums.iter_mut().zip(shard.tallies.all()) {
                sum.add(tally);
            }
        }
        sums
    }

    /// The statistics of each limit, including the number of its keys. This call reads the whole table.
    pub(crate) fn tallies(&self) -> Vec<(String, Tally)> {
        let mut sums = self.counts();
        for shard in self.each_shard() {
            for tally in shard.tallied() {
                if let Some((_, sum)) = sums.get_mut(usize::from(tally)) {
                    sum.keys += 1;
                }
            }
        }
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_capacity_of_the_shards_is_at_most_max_keys() {
        for (max_keys, shards_max, shards) in [(10, 64, 1), (1000, 64, 3), (100_000, 64, 64), (10_000_000, 4, 610)] {
            let table = Table::new(Limits::default(), [1; 16], max_keys, shards_max, false);
            let room: Vec<usize> = table.each_shard().map(|shard| shard.entries_max).collect();
            assert!(
                room.len() == shards && room.iter().sum::<usize>() <= max_keys,
                "{max_keys}: {} shards",
                room.len()
            );
            assert_eq!(table.shard_of(KeyId(u128::MAX)), ShardIndex(shards - 1));
        }
    }
}
