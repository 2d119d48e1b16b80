//! Keeps a shard within its part of `max_keys`. `eviction.rs` chooses among the entries, and defines *customer*.
//!
//! No customer is evicted for another key. So a shard that is full of customers takes one key more than it has room for.

use super::entries::{ENTRY_BYTES, size_of_entry};
use super::eviction::{Standing, awaits_peers};
use super::{Entry, EntryIndex, Flag, Shard};
use crate::model::limit::{KEY_BYTES_MAX, Rule};
use crate::model::time::Now;

/// By how many bytes new keys can exceed a shard's room: by the last customer's text, and by the one further key.
const EXCESS_BYTES_MAX: usize = 2 * (ENTRY_BYTES + KEY_BYTES_MAX);

impl Shard {
    /// Whether the shard has no room for another key.
    pub const fn is_full(&self) -> bool {
        self.entries.bytes() + ENTRY_BYTES > self.room()
    }

    const fn room(&self) -> usize {
        self.entries_max.saturating_mul(ENTRY_BYTES)
    }

    /// Evicts entries until there is room for a new key under `rule`.
    pub(super) fn make_room(&mut self, rule: &Rule, now: Now) {
        while self.is_full() {
            let (index, is_customer) = self.choose_evicted(now);
            let is_for_customer = rule.is_metered() && Standing::under(rule) > Standing::Unknown;
            if is_customer && !is_for_customer {
                return;
            }
            self.evict(index, now);
        }
    }

    /// Runs `restore`, which adds a metered key from the disk, and evicts nothing for it. The shard grows if it has to.
    pub(super) fn with_room_for_row(&mut self, restore: impl FnOnce(&mut Self)) {
        let entries_max = std::mem::replace(&mut self.entries_max, usize::MAX / 4);
        restore(self);

        let needed = self.entries.bytes().saturating_sub(EXCESS_BYTES_MAX).div_ceil(ENTRY_BYTES);
        self.entries_max = entries_max.max(needed);
        self.metered().note_restored_row();
    }

    /// For how many keys the shard's metered entries count toward `max_keys`.
    pub(super) fn room_of_rows(&self) -> usize {
        let billed = self.entries.all().iter().filter(|entry| entry.is_billed());
        billed.map(size_of_entry).sum::<usize>().div_ceil(ENTRY_BYTES)
    }

    /// Evicts what has outgrown the shard without a new key. Entries learn their texts, and become customers.
    pub(super) fn evict_excess(&mut self, now: Now) {
        self.eviction.forget_customers();
        while self.entries.bytes().saturating_sub(EXCESS_BYTES_MAX) > self.room() {
            let (index, _) = self.choose_evicted(now);
            self.evict(index, now);
        }
    }

    /// Returns the entry to evict, and whether it is a customer's. That is so only if all entries are.
    fn choose_evicted(&mut self, now: Now) -> (EntryIndex, bool) {
        let mut eviction = std::mem::take(&mut self.eviction);
        let is_usual = |entry: &Entry| self.has_usual_share(entry);
        let is_awaited = |entry: &Entry| awaits_peers(entry, &self.queued, now);
        let is_customer = |entry: &Entry| self.is_customer(entry, now);
        let (index, is_customer) = eviction.choose(self.entries.all(), is_usual, is_awaited, is_customer, now);
        self.eviction = eviction;
        (EntryIndex(index), is_customer)
    }

    /// Whether the entry has neither lent nor borrowed since the last recount.
    fn has_usual_share(&self, entry: &Entry) -> bool {
        entry.slice().share() == self.usual_share(entry.key(), entry.rule())
    }

    fn is_customer(&self, entry: &Entry, now: Now) -> bool {
        let is_known = |entry: &Entry| Standing::of(entry) > Standing::Unknown;
        // a plan with another period has a count of its own
        let has_known_count =
            || self.entries_of_key(entry.key(), entry.rule()).any(|count| is_known(&self.entries[count]));
        // an entry keeps its old rule under settings with a rate of 0
        let has_settings = |key| self.catalog.has_settings(entry.rule().limit(), key, now);
        let may_lack_settings = entry.has(Flag::Stale);

        entry.is_billed()
            && (is_known(entry) || has_known_count() || may_lack_settings && entry.text().is_some_and(has_settings))
    }

    fn evict(&mut self, index: EntryIndex, now: Now) {
        self.at(index, now);
        let entry = &self.entries[index];
        let key = entry.key();
        let has_moved = !self.has_usual_share(entry);
        let (_, division) = self.steps.division_for(entry.rule());

        let has_billed_history = entry.is_billed() && entry.has_history();
        if !entry.is_full(now) || has_billed_history {
            self.evictions += 1;
            if let Some(evicted) = &mut self.evicted {
                evicted.push(key);
            }
        }
        self.metered().note_lost(index, now);
        if has_moved {
            self.eviction.note_moved(key, division, self.entries_max);
            self.needs_recount = true;
        }

        if self.has_negligible_counts(index) {
            self.metered().note_removed(index);
            self.remove_with_counts(index);
        } else {
            self.remove_for_good(index);
        }
    }
}
