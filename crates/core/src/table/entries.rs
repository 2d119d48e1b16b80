//! The entries of a shard: a vector, with an index by key.

use std::ops::{Deref, DerefMut};

use super::entry::Entry;
use super::index::Index;
use crate::key::KeyId;

/// Entries by key. They iterate in the same order in every run with the same input.
#[derive(Debug)]
pub(super) struct Entries {
    index: Index,
    entries: Vec<Entry>,
}

const fn hash_of(key: KeyId) -> u64 {
    // the id is a keyed hash itself, and its upper half selects the shard
    key.0 as u64
}

impl Entries {
    pub(super) fn new() -> Self {
        Self { index: Index::new(), entries: Vec::new() }
    }

    /// The index of a key's entry. Valid until an entry is added or removed.
    #[inline]
    pub(super) fn find(&self, key: KeyId) -> Option<usize> {
        self.index.find(hash_of(key), |place| self.entries[place].key == key)
    }

    /// Adds an entry whose key has none, and returns its index.
    pub(super) fn insert(&mut self, entry: Entry) -> usize {
        let place = self.entries.len();
        if place == self.entries.capacity() {
            // grows by an eighth: a vector that doubles is a quarter empty on average, and entries are most of the
            // table's memory
            self.entries.reserve_exact((place / 8).max(4));
        }
        let entries = &self.entries;
        self.index.insert(hash_of(entry.key), place, |place| hash_of(entries[place].key));
        self.entries.push(entry);
        place
    }

    /// Removes an entry. The last one takes its index.
    pub(super) fn remove(&mut self, place: usize) {
        let entries = &self.entries;
        self.index.remove(hash_of(entries[place].key), place, |place| hash_of(entries[place].key));
        self.entries.swap_remove(place);
        if let Some(moved) = self.entries.get(place) {
            self.index.moved(hash_of(moved.key), self.entries.len(), place);
        }
    }

    /// Removes all entries.
    pub(super) fn take(&mut self) -> Vec<Entry> {
        std::mem::replace(self, Self::new()).entries
    }

    /// Frees memory if less than a quarter of it is in use.
    pub(super) fn shrink(&mut self) {
        if self.entries.capacity() > 64 && self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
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
