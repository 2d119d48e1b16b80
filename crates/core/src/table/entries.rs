//! The entries of a shard: a vector, with an index by key and the time at which each entry is due for a sweep.

use std::ops;

use arcstr::ArcStr;

use super::entry::Entry;
use super::index::Index;
use super::minute::Counts;
use crate::model::key::KeyId;
use crate::model::time::{Instant, Nanos};

/// The memory that `max_keys` assumes for a key, in bytes.
pub(super) const ENTRY_BYTES: usize = 256;
/// That includes a text of up to so many bytes.
const SHORT_TEXT_BYTES: usize = 64;

/// The position of an entry in its shard. It is valid until an entry is added or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryIndex(pub(super) usize);

/// Entries by key. The same sequence of calls always gives the same order of iteration.
#[derive(Debug)]
pub(super) struct Entries {
    index: Index,
    entries: Vec<Entry>,
    /// For each entry, when it is due for a sweep, in seconds since the node's start. The times are stored apart from
    /// the entries, so that a sweep reads only the entries that are due.
    due: Vec<u32>,
    /// No entry is due before this second, apart from those that a sweep under way has yet to look at.
    first_due: u32,
    /// The sum of the entries' sizes, see [`size_of_entry`].
    bytes: usize,
    /// For each entry, the part of its counts that belongs to earlier minutes. Later entries have no such part, so that
    /// a new key writes nothing here.
    collected: Vec<Collected>,
}

#[derive(Clone, Copy, Debug, Default)]
#[repr(C, packed(4))]
struct Collected {
    granted: u64,
    denied: u32,
}

/// The bytes for which an entry counts toward `max_keys`.
pub(super) fn size_of_entry(entry: &Entry) -> usize {
    ENTRY_BYTES + entry.text().map_or(0, str::len).saturating_sub(SHORT_TEXT_BYTES)
}

const fn second(at: Instant) -> u32 {
    (at.since_start().0 / Nanos::SECOND.0) as u32
}

const fn hash_of(key: KeyId) -> u64 {
    // the id is already a keyed hash; its upper half selects the shard, so the lower half is used here
    key.0 as u64
}

impl Entries {
    pub(super) fn new() -> Self {
        Self {
            index: Index::new(),
            entries: Vec::new(),
            due: Vec::new(),
            first_due: u32::MAX,
            bytes: 0,
            collected: Vec::new(),
        }
    }

    pub(super) fn all(&self) -> &[Entry] {
        &self.entries
    }

    /// The bytes for which all entries count toward `max_keys`.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Stores a key's text, unless its entry has it. Returns whether the text is new.
    pub(super) fn learn_text(&mut self, EntryIndex(position): EntryIndex, text: impl Into<ArcStr>) -> bool {
        let entry = &mut self.entries[position];
        let is_new = entry.learn_text(text);
        if is_new {
            self.bytes += size_of_entry(entry) - ENTRY_BYTES;
        }
        is_new
    }

    /// The index of a key's entry.
    #[inline]
    pub(super) fn find(&self, key: KeyId) -> Option<EntryIndex> {
        self.index.find(hash_of(key), |position| self.entries[position].key() == key).map(EntryIndex)
    }

    /// Adds an entry for a key that has none, and returns the entry's index. The entry is due at once.
    pub(super) fn insert(&mut self, entry: Entry) -> EntryIndex {
        debug_assert!(self.find(entry.key()).is_none(), "the key has an entry already");
        let position = self.entries.len();
        if position == self.entries.capacity() {
            // Grow by an eighth instead of doubling. A vector that doubles is a quarter empty on average, and entries
            // are most of the table's memory.
            self.entries.reserve_exact((position / 8).max(4));
            self.due.reserve_exact((position / 8).max(4));
        }
        let entries = &self.entries;
        self.index.insert(hash_of(entry.key()), position, |position| hash_of(entries[position].key()));
        self.bytes += size_of_entry(&entry);
        self.entries.push(entry);
        self.due.push(0);
        self.first_due = 0;
        EntryIndex(position)
    }

    /// Removes an entry. The last entry moves to the freed index.
    pub(super) fn remove(&mut self, EntryIndex(position): EntryIndex) {
        let entries = &self.entries;
        self.index.remove(hash_of(entries[position].key()), position, |position| hash_of(entries[position].key()));
        self.bytes -= size_of_entry(&self.entries.swap_remove(position));
        self.due.swap_remove(position);
        let of_last = if self.collected.len() > self.entries.len() { self.collected.pop() } else { None };
        if let Some(collected) = self.collected.get_mut(position) {
            *collected = of_last.unwrap_or_default();
        }
        if let Some(moved) = self.entries.get(position) {
            self.index.moved(hash_of(moved.key()), self.entries.len(), position);
        }
    }

    /// What an entry has counted since [`Self::mark_all_collected`].
    pub(super) fn uncollected(&self, EntryIndex(position): EntryIndex) -> Counts {
        let entry = &self.entries[position];
        let Collected { granted, denied } = self.collected.get(position).copied().unwrap_or_default();
        Counts {
            granted: entry.granted().saturating_sub(granted),
            denied: entry.denials().count().wrapping_sub(denied).cast_signed().into(),
        }
    }

    pub(super) fn mark_all_collected(&mut self) {
        let all =
            self.entries.iter().map(|entry| Collected { granted: entry.granted(), denied: entry.denials().count() });
        self.collected = all.collect();
    }

    /// Leaves so many `granted` tokens of an entry out of [`Self::uncollected`].
    pub(super) fn mark_collected(&mut self, EntryIndex(position): EntryIndex, granted: u64) {
        if self.collected.len() <= position {
            self.collected.resize(position + 1, Collected::default());
        }
        let collected = &mut self.collected[position];
        collected.granted = granted.saturating_add(collected.granted);
    }

    /// Makes an entry due at once.
    pub(super) fn wake(&mut self, EntryIndex(position): EntryIndex) {
        self.due[position] = 0;
        self.first_due = 0;
    }

    pub(super) fn wake_all(&mut self) {
        self.due.fill(0);
        self.first_due = 0;
    }

    /// Whether the entry has been made due at once, and no sweep has visited it since.
    pub(super) fn is_awake(&self, EntryIndex(position): EntryIndex) -> bool {
        self.due[position] == 0
    }

    pub(super) fn set_due(&mut self, EntryIndex(position): EntryIndex, at: Instant) {
        self.due[position] = second(at).max(1);
        self.first_due = self.first_due.min(self.due[position]);
    }

    /// Returns whether any entry may be due. If so, the caller must call [`Self::last_due`] until it returns `None`.
    pub(super) const fn begin_sweep(&mut self, now: Instant) -> bool {
        let is_due = self.first_due <= second(now);
        if is_due {
            self.first_due = u32::MAX;
        }
        is_due
    }

    /// Finds the last entry below the index `end` that is due. The caller must remove the entry or give it a new due
    /// time.
    pub(super) fn last_due(&mut self, end: usize, now: Instant) -> Option<EntryIndex> {
        let found = self.due[..end.min(self.due.len())].iter().rposition(|due| {
            if *due > second(now) {
                self.first_due = self.first_due.min(*due);
            }
            *due <= second(now)
        });
        found.map(EntryIndex)
    }

    /// Removes all entries.
    pub(super) fn take(&mut self) -> TakenEntries {
        let Self { index, entries, .. } = std::mem::replace(self, Self::new());
        TakenEntries { index, entries }
    }

    /// Frees memory if less than a quarter of it is in use.
    pub(super) fn shrink(&mut self) {
        if self.entries.capacity() > 64 && self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
            self.due.shrink_to(self.entries.len() * 2);
            let entries = &self.entries;
            self.index.shrink(|position| hash_of(entries[position].key()));
        }
    }
}

/// The entries that a shard has had before it was emptied.
#[derive(Debug)]
pub struct TakenEntries {
    /// It also has the positions of the entries that have been popped.
    index: Index,
    entries: Vec<Entry>,
}

impl TakenEntries {
    pub fn all(&self) -> &[Entry] {
        &self.entries
    }

    pub fn pop(&mut self) -> Option<Entry> {
        self.entries.pop()
    }

    pub(super) fn find(&self, key: KeyId) -> Option<&Entry> {
        let has_key = |position: usize| self.entries.get(position).is_some_and(|entry| entry.key() == key);
        self.entries.get(self.index.find(hash_of(key), has_key)?)
    }
}

impl ops::Index<EntryIndex> for Entries {
    type Output = Entry;

    #[inline(always)]
    fn index(&self, EntryIndex(position): EntryIndex) -> &Entry {
        &self.entries[position]
    }
}

/// Callers must not change an entry's key or its text.
impl ops::IndexMut<EntryIndex> for Entries {
    #[inline(always)]
    fn index_mut(&mut self, EntryIndex(position): EntryIndex) -> &mut Entry {
        &mut self.entries[position]
    }
}
