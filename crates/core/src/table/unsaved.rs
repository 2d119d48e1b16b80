//! Tracks which metered keys have changed, so that a node can save these alone.

use super::{EntryIndex, Flag, Shard};
use crate::key::KeyId;

/// The metered keys of a shard that have changed since they were last saved.
#[derive(Debug, Default)]
pub(super) struct Unsaved {
    /// Whether the node saves its usage. If not, nothing is tracked.
    pub is_tracked: bool,
    /// The keys with [`Flag::Unsaved`], and some that have been removed since.
    pub keys: Vec<KeyId>,
    /// The counts that have been removed.
    pub gone: Vec<KeyId>,
}

impl Unsaved {
    pub fn clear(&mut self) {
        (self.keys, self.gone) = Default::default();
    }
}

impl Shard {
    /// Removes the entry at `index`, so that a restart does not bring its saved usage back.
    pub(super) fn remove_for_good(&mut self, index: EntryIndex) {
        let entry = &self.entries[index];
        // the list only gets this long while the disk fails, and then all usage is saved anew
        if self.unsaved.is_tracked && entry.is_billed() && self.unsaved.gone.len() < 2 * self.entries_max {
            self.unsaved.gone.push(entry.key);
        }
        self.remove(index);
    }

    /// Notes that the entry at `index` may have changed.
    #[inline(always)]
    pub(super) fn note_unsaved(&mut self, index: EntryIndex) {
        if self.entries[index].rule.is_metered() {
            self.note_unsaved_usage(index);
        } else {
            self.has_changed = true;
        }
    }

    /// Notes that the metered usage of the entry at `index` may have changed.
    #[inline(always)]
    pub(super) fn note_unsaved_usage(&mut self, index: EntryIndex) {
        if self.unsaved.is_tracked && !self.entries[index].flags.set(Flag::Unsaved, true) {
            self.list_unsaved(index);
        }
    }

    #[inline(never)]
    fn list_unsaved(&mut self, index: EntryIndex) {
        // nothing takes the list while the disk fails, and a flood of keys must not make it grow without bound
        if self.unsaved.keys.len() >= 2 * self.entries_max {
            self.unsaved.keys =
                self.entries.all().iter().filter(|e| e.flags.has(Flag::Unsaved)).map(|e| e.key).collect();
        } else {
            self.unsaved.keys.push(self.entries[index].key);
        }
    }
}
