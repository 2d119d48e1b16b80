//! The entries of a shard: a vector, with an index by key and the time at which each entry is due for a sweep.

use std::ops::{Deref, DerefMut};

use super::entry::Entry;
use super::index::Index;
use crate::key::KeyId;
use crate::time::{Instant, Nanos};

/// Entries by key. They iterate in the same order in every run with the same input.
#[derive(Debug)]
pub(super) struct Entries {
    index: Index,
    entries: Vec<Entry>,
    /// For each entry, the second since the start from which it is due. These lie apart from the entries, so that a
    /// sweep reads only the entries that are due.
    due: Vec<u32>,
    /// No entry is due before this second, apart from those that a sweep under way has yet to look at.
    first_due: u32,
}

const fn second(at: Instant) -> u32 {
    (at.since_start().0 / Nanos::SECOND.0) as u32
}

const fn hash_of(key: KeyId) -> u64 {
    // the id is a keyed hash itself, and its upper half selects the shard
    key.0 as u64
}

impl Entries {
    pub(super) fn new() -> Self {
        Self { index: Index::new(), entries: Vec::new(), due: Vec::new(), first_due: u32::MAX }
    }

    /// The index of a key's entry. Valid until an entry is added or removed.
    #[inline]
    pub(super) fn find(&self, key: KeyId) -> Option<usize> {
        self.index.find(hash_of(key), |place| self.entries[place].key == key)
    }

    /// Adds an entry whose key has none, and returns its index. The entry is due at once.
    pub(super) fn insert(&mut self, entry: Entry) -> usize {
        let place = self.entries.len();
        if place == self.entries.capacity() {
            // grows by an eighth: a vector that doubles is a quarter empty on average, and entries are most of the
            // table's memory
            self.entries.reserve_exact((place / 8).max(4));
            self.due.reserve_exact((place / 8).max(4));
        }
        let entries = &self.entries;
        self.index.insert(hash_of(entry.key), place, |place| hash_of(entries[place].key));
        self.entries.push(entry);
        self.due.push(0);
        self.first_due = 0;
        place
    }

    /// Removes an entry. The last one takes its index.
    pub(super) fn remove(&mut self, place: usize) {
        let entries = &self.entries;
        self.index.remove(hash_of(entries[place].key), place, |place| hash_of(entries[place].key));
        self.entries.swap_remove(place);
        self.due.swap_remove(place);
        if let Some(moved) = self.entries.get(place) {
            self.index.moved(hash_of(moved.key), self.entries.len(), place);
        }
    }

    /// Makes an entry due at once.
    pub(super) fn wake(&mut self, place: usize) {
        (self.due[place], self.first_due) = (0, 0);
    }

    pub(super) fn wake_all(&mut self) {
        self.due.fill(0);
        self.first_due = 0;
    }

    /// Whether no sweep has visited an entry since it was woken.
    pub(super) fn is_awake(&self, place: usize) -> bool {
        self.due[place] == 0
    }

    pub(super) fn set_due(&mut self, place: usize, at: Instant) {
        self.due[place] = second(at).max(1);
        self.first_due = self.first_due.min(self.due[place]);
    }

    /// Returns whether an entry may be due. If so, [`Self::last_due`] must follow until it returns `None`.
    pub(super) const fn begin_sweep(&mut self, now: Instant) -> bool {
        let is_due = self.first_due <= second(now);
        if is_due {
            self.first_due = u32::MAX;
        }
        is_due
    }

    /// The last entry below the index `end` that is due. It must be removed or get a new time.
    pub(super) fn last_due(&mut self, end: usize, now: Instant) -> Option<usize> {
        self.due[..end.min(self.due.len())].iter().rposition(|due| {
            if *due > second(now) {
                self.first_due = self.first_due.min(*due);
            }
            *due <= second(now)
        })
    }

    /// Removes all entries.
    pub(super) fn take(&mut self) -> Vec<Entry> {
        std::mem::replace(self, Self::new()).entries
    }

    /// Frees memory if less than a quarter of it is in use.
    pub(super) fn shrink(&mut self) {
        if self.entries.capacity() > 64 && self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
            self.due.shrink_to(self.entries.len() * 2);
            let entries = &self.entries;
            self.index.shrink(|place| hash_of(entries[place].key));
        }
    }
}

impl Deref for Entries {
    type Target = [Entry];

    fn deref(&self) -> &[Entry] {
        &self.entries
    }
}

/// Callers must not change an entry's key.
impl DerefMut for Entries {
    fn deref_mut(&mut self) -> &mut [Entry] {
        &mut self.entries
    }
}
