//! Gives a key's resting periods back to the count that runs in them.
//!
//! A period may rest in another count than the one that runs in it later. For example, the key's settings lose a monthly
//! plan, and then a request names that plan.

use std::sync::Arc;

use super::{Entry, EntryIndex, Shard};
use crate::key::KeyId;
use crate::limit::Rule;
use crate::time::Now;

impl Shard {
    /// The entries of all counts of the key that has the count `id` under `rule`.
    fn entries_of_key(&self, id: KeyId, rule: &Rule) -> impl Iterator<Item = EntryIndex> {
        self.counts_of(id.key_hash(rule.count_tag()), rule.limit()).filter_map(|count| self.index_of(count))
    }

    /// Moves each resting period of the key at `index` into the count that runs in that period.
    pub(super) fn resume_periods(&mut self, index: EntryIndex, now: Now) {
        let entry = &self.entries[index];
        if !entry.is_billed() {
            return;
        }
        let rests = |holder: &EntryIndex| self.entries[*holder].periods().resting(now).next().is_some();
        let holders: Vec<EntryIndex> = self.entries_of_key(entry.key, &entry.rule).filter(rests).collect();
        if holders.is_empty() {
            return;
        }
        for running in Vec::from_iter(self.entries_of_key(entry.key, &entry.rule)) {
            if self.at(running, now).rule.is_metered() {
                holders.iter().for_each(|holder| self.resume_from(*holder, running, now));
            }
        }
    }

    fn resume_from(&mut self, holder: EntryIndex, running: EntryIndex, now: Now) {
        let period = self.entries[running].running().period();
        let Some(rested) = self.entries[holder].edit_periods(|periods, _| periods.take_resting(period, now)) else {
            return;
        };
        let text = self.entries[holder].text.clone();
        let entry = &mut self.entries[running];
        entry.text = entry.text.take().or(text);
        entry.resume(&rested, now);
        self.note_changed(holder);
        self.note_changed(running);
    }

    /// The entry that the count `id` would get under `rule`, if that entry would resume a period of another count.
    pub(super) fn preview_resumed(&self, id: KeyId, rule: &Arc<Rule>, now: Now) -> Option<Entry> {
        if !rule.is_metered() || !self.catalog.has_own_counts() {
            return None;
        }
        let mut resting = self.entries_of_key(id, rule).flat_map(|holder| self.entries[holder].periods().resting(now));
        let rested = resting.find(|rested| rested.period() == rule.period(rule.part_at(now.wall)))?;
        let mut entry = self.absent(id, Arc::clone(rule), now);
        entry.resume(rested, now);
        Some(entry)
    }
}
