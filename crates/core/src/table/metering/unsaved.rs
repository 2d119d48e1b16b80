//! Tracks which metered keys have changed, so that a node can save these alone.

use crate::model::key::KeyId;
use crate::table::{EntryIndex, Flag, Shard};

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

impl Shard {
    /// Removes the entry at `index`. If it has metered usage, also notes the removal for the next save, so that a
    /// restart does not bring that usage back.
    pub(crate) fn remove_for_good(&mut self, index: EntryIndex) {
        let entry = &self.entries[index];
        // The list only reaches this bound while writes to the disk fail. All usage is saved anew after that, so
        // further removals need not be listed.
        let has_room = || self.unsaved.gone.len() < 2 * self.entries_max;
        if self.unsaved.is_tracked && entry.is_billed() && has_room() {
            self.unsaved.gone.push(entry.key);
        }
        self.remove(index);
    }

    /// Notes that the entry at `index` may have changed.
    #[inline(always)]
    pub(crate) fn note_unsaved(&mut self, index: EntryIndex) {
        if self.entries[index].rule.is_metered() {
            self.note_unsaved_usage(index);
        } else {
            self.has_changed = true;
        }
    }

    /// Notes that the metered usage of the entry at `index` may have changed.
    #[inline(always)]
    pub(crate) fn note_unsaved_usage(&mut self, index: EntryIndex) {
        if self.unsaved.is_tracked && !self.entries[index].flags.set(Flag::Unsaved, true) {
            self.list_unsaved(index);
        }
    }

    #[inline(never)]
    fn list_unsaved(&mut self, index: EntryIndex) {
        // Nothing empties the list while writes to the disk fail, and it also has keys that were removed since. Rebuild
        // it from the entries, so that a flood of keys can't make it grow without bound.
        if self.unsaved.keys.len() >= 2 * self.entries_max {
            self.unsaved.keys =
                self.entries.all().iter().filter(|e| e.flags.has(Flag::Unsaved)).map(|e| e.key).collect();
        } else {
            self.unsaved.keys.push(self.entries[index].key);
        }
    }
}
