//! Tracks which metered keys have changed, so that a node can save these alone.

use super::MeteredKeys;
use crate::model::key::KeyId;
use crate::table::{EntryIndex, Flag};

/// The metered keys of a shard that have changed since they were last saved.
#[derive(Debug, Default)]
pub(crate) struct Unsaved {
    /// Whether the node saves its usage. If not, nothing is tracked.
    pub is_tracked: bool,
    /// The keys with [`Flag::Unsaved`], and some that have been removed since.
    pub keys: Vec<KeyId>,
    /// The ids of the metered entries that have been removed since the last save.
    pub gone: Vec<KeyId>,
}

impl Unsaved {
    pub fn clear(&mut self) {
        self.keys = Vec::new();
        self.gone = Vec::new();
    }
}

impl MeteredKeys<'_> {
    /// Notes for the next save that the entry at `index` is about to be removed.
    pub(crate) fn note_removed(&mut self, index: EntryIndex) {
        let entry = &self.shard.entries[index];
        // The list only reaches this bound while writes to the disk fail. All usage is saved anew after that, so
        // further removals need not be listed.
        let has_room = || self.shard.metering.unsaved.gone.len() < 2 * self.shard.entries_max;
        if self.shard.metering.unsaved.is_tracked && entry.is_billed() && has_room() {
            self.shard.metering.unsaved.gone.push(entry.key());
        }
    }

    /// Notes that the metered usage of the entry at `index` may have changed.
    #[inline(always)]
    pub(crate) fn note_unsaved_usage(&mut self, index: EntryIndex) {
        if self.shard.metering.unsaved.is_tracked && !self.shard.entries[index].set(Flag::Unsaved, true) {
            self.list_unsaved(index);
        }
    }

    #[inline(never)]
    fn list_unsaved(&mut self, index: EntryIndex) {
        // Nothing empties the list while writes to the disk fail, and it also has keys that were removed since. Rebuild
        // it from the entries, so that a flood of keys can't make it grow without bound.
        if self.shard.metering.unsaved.keys.len() >= 2 * self.shard.entries_max {
            self.shard.metering.unsaved.keys =
                self.shard.entries.all().iter().filter(|e| e.has(Flag::Unsaved)).map(|e| e.key()).collect();
        } else {
            self.shard.metering.unsaved.keys.push(self.shard.entries[index].key());
        }
    }
}
