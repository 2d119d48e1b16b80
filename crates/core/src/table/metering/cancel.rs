//! Resets a key. Under a metered limit, all counts of the key learn which stays the reset has cancelled.

use std::sync::Arc;

use crate::cluster::wire::Cancellation;
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now};
use crate::table::{EntryIndex, Shard};

impl Shard {
    /// Resets the count at `index` under that `mark`. `stage` is as for [`crate::table::Entry::make_reset`].
    pub fn reset(&mut self, index: EntryIndex, mark: u64, stage: Option<Nanos>, now: Now) {
        let entry = self.at(index, now);
        let id = entry.key;
        let names_stays = stage.is_some() && entry.rule.is_metered();
        if names_stays && !entry.periods().knows_reset(mark) {
            let cancellations = entry.periods().to_cancel(entry.running(), mark, now);
            let rule = Arc::clone(&entry.rule);
            self.cancel(id, &rule, &cancellations, now);
        }
        self.entries[index].repeat_reset(mark, stage, now);
        self.note_urgent(id);
    }

    /// Applies `cancellations` to the key that has the count `id` under the rule `of`, and passes new ones on to the peers.
    pub fn cancel(&mut self, id: KeyId, of: &Arc<Rule>, cancellations: &[Cancellation], now: Now) {
        if cancellations.is_empty() {
            return;
        }
        if self.entries_of_key(id, of).next().is_none() {
            self.index_for(id, of, now);
        }
        for index in Vec::from_iter(self.entries_of_key(id, of)) {
            if self.at(index, now).cancel(cancellations, now) {
                self.entries[index].rename();
                self.note_urgent(self.entries[index].key);
            }
        }
    }
}
