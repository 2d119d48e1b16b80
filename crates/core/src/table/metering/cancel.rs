//! Tells all counts of a metered key which stays a reset has cancelled.

use std::sync::Arc;

use super::MeteredKeys;
use crate::cluster::wire::Cancellation;
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::Now;
use crate::table::EntryIndex;

impl MeteredKeys<'_> {
    /// Cancels the stays that a new reset of the count at `index` applies to.
    pub fn cancel_for_reset(&mut self, index: EntryIndex, mark: u64, now: Now) {
        let entry = &self.shard.entries[index];
        if entry.rule().is_metered() && !entry.periods().knows_reset(mark) {
            let cancellations = entry.periods().to_cancel(entry.running(), mark, now);
            let id = entry.key();
            let rule = Arc::clone(entry.rule());
            self.cancel(id, &rule, &cancellations, now);
        }
    }

    /// Applies `cancellations` to the key that has the count `id` under the rule `of`, and passes new ones on to the peers.
    pub fn cancel(&mut self, id: KeyId, of: &Arc<Rule>, cancellations: &[Cancellation], now: Now) {
        if cancellations.is_empty() {
            return;
        }
        if self.shard.entries_of_key(id, of).next().is_none() {
            self.shard.index_for(id, of, now);
        }
        for index in Vec::from_iter(self.shard.entries_of_key(id, of)) {
            if self.shard.at(index, now).metered().cancel(cancellations, now) {
                self.shard.entries[index].metered().announce_name();
                self.shard.note_urgent(self.shard.entries[index].key());
            }
        }
    }
}
