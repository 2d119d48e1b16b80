//! Remembers the plan of a key's last check. A charge, a refund or a reset that names no plan uses that one.
//!
//! A *peek* is a check of cost 0. A key has several *counts*, each with its own entry, if its requests name plans with
//! different periods.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Cursor, Entry, EntryIndex, Flag, Shard, Table};
use crate::model::amount::Amount;
use crate::model::decision::LimitRef;
use crate::model::key::{KeyHash, KeyId};
use crate::model::limit::{Origin, Rule};
use crate::model::time::{Instant, Nanos, Now};

/// For how long the plan of a peek is remembered.
const PEEK_REMEMBERED: Nanos = Nanos::from_secs(3600);
/// How often the plans of old peeks are dropped.
const EXPIRE_EVERY: Nanos = Nanos::from_secs(60);
/// A walk through the table locks a shard for this many entries at a time.
const WALKED_PER_LOCK: usize = 2048;

/// What the last peek has said about the plan of its key. A peek does not switch the key's entry to its plan.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Named {
    /// Another plan than the entry has. `None` stands for a peek without a plan.
    Other(Option<Arc<str>>),
    /// The plan that the entry has.
    Same,
}

/// The last peek of a key, if the node remembers one. See [`Table::last_peek`].
#[derive(Debug)]
pub struct LastPeek(KeyHash, Option<(Named, Instant)>);

/// The last peek of each key that has a plan.
#[derive(Debug, Default)]
pub(super) struct Peeks {
    plans: BTreeMap<KeyHash, (Named, Instant)>,
    expired: Instant,
}

impl Peeks {
    pub fn expire(&mut self, now: Instant) {
        if now.since(self.expired) >= EXPIRE_EVERY {
            self.expired = now;
            self.plans.retain(|_, (_, at)| now.since(*at) < PEEK_REMEMBERED);
        }
    }
}

impl Shard {
    /// Remembers the plan of a peek under `rule`. This is for a peek whose count `id` has no entry, or an entry with
    /// another rule.
    ///
    /// An application that peeks and then charges drops a key's plan by a peek without one. But if the plan comes from
    /// recent checks that took tokens, such a peek only reads.
    pub fn note_peek(&mut self, id: KeyId, rule: &Rule, now: Now) {
        let hash = id.key_hash(rule.count_tag());
        if rule.asked_plan().is_none() {
            let entries = self.counts_of(hash, rule.limit()).filter_map(|count| self.entry(count));
            let with_plan = entries.filter(|entry| entry.rule().asked_plan().is_some());
            let is_in_use =
                |entry: &Entry| entry.granted() > 0 && entry.slice().demand.quiet_for(now.at) < PEEK_REMEMBERED;
            let Some(is_in_use) = with_plan.map(is_in_use).max() else {
                self.peeks.plans.remove(&hash);
                return;
            };
            if is_in_use && !self.peeks.plans.contains_key(&hash) {
                return;
            }
        }
        self.remember_peek(hash, Named::Other(rule.asked_plan().cloned()), now);
    }

    /// Notes a peek under the rule that the entry at `index` already has. The entry then shows the right plan, so the
    /// plan of an earlier peek is forgotten.
    #[inline(never)]
    pub fn note_peek_at(&mut self, index: EntryIndex, now: Now) {
        let entry = &self.entries[index];
        let hash = entry.key().key_hash(entry.rule().count_tag());
        if entry.rule().asked_plan().is_some() {
            self.remember_peek(hash, Named::Same, now);
        } else {
            self.peeks.plans.remove(&hash);
        }
    }

    fn remember_peek(&mut self, hash: KeyHash, named: Named, now: Now) {
        if self.peeks.plans.len() >= self.entries_max {
            self.peeks.plans.pop_first();
        }
        self.peeks.plans.insert(hash, (named, now.at));
    }

    /// Marks the entry at `index` as the one that the key's last check has used, and the key's other entries as
    /// superseded.
    pub fn note_latest(&mut self, index: EntryIndex) {
        let entry = &mut self.entries[index];
        entry.set(Flag::Superseded, false);
        if entry.rule().origin() == Origin::Inline || !self.catalog.has_own_counts() {
            return;
        }
        let id = entry.key();
        let rule = Arc::clone(entry.rule());
        for other in self.counts_of(id.key_hash(rule.count_tag()), rule.limit()).filter(|count| *count != id) {
            if let Some(other) = self.find_untouched(other) {
                other.set(Flag::Superseded, true);
            }
        }
    }
}

impl Table {
    /// The last peek of a key. [`Self::restore_peek`] can put it back after a look-up, which is to leave no trace.
    #[must_use]
    pub fn last_peek(&self, limit: &str, key: &str) -> LastPeek {
        let hash = self.hash(limit, Origin::Configured, key);
        LastPeek(hash, self.lock(hash.main_count()).peeks.plans.get(&hash).cloned())
    }

    /// Forgets the peeks of a key since [`Self::last_peek`].
    pub fn restore_peek(&self, LastPeek(hash, last): LastPeek) {
        let plans = &mut self.lock(hash.main_count()).peeks.plans;
        match last {
            Some(last) => plans.insert(hash, last),
            None => plans.remove(&hash),
        };
    }

    /// For each plan that requests name under `limit`, how many keys have used tokens that still count. A key whose
    /// settings have a plan or a rate is left out. This reads the whole table.
    #[must_use]
    pub fn keys_by_asked_plan(&self, limit: &str, now: Now) -> BTreeMap<Arc<str>, usize> {
        let mut all = BTreeMap::new();
        let mut cursor = Cursor::START;

        while let Some(shard) = self.lock_shard(cursor.shard()) {
            for entry in cursor.advance(shard.len(), WALKED_PER_LOCK).map(|index| &shard.entries[index]) {
                if let Some(plan) = entry.rule().asked_plan()
                    && entry.rule().limit() == limit
                    && !entry.has(Flag::Superseded)
                    && entry.missing(now) > Amount::ZERO
                    && !entry.text().is_some_and(|key| shard.catalog.has_rate_in_settings(limit, key, now))
                {
                    *all.entry(Arc::clone(plan)).or_default() += 1;
                }
            }
        }
        all
    }

    /// The plan that the last check of a key has named, if `limit` names none and the limit still has that plan. With
    /// `counts_peeks`, the last check may be a peek at this node.
    pub(crate) fn last_plan(&self, limit: LimitRef<'_>, key: &str, counts_peeks: bool, now: Now) -> Option<Arc<str>> {
        let LimitRef::Named(name) = limit else { return None };
        let hash = self.hash(name, Origin::Configured, key);
        let shard = self.lock(hash.main_count());
        let configured = shard.catalog.limits.find(name).filter(|limit| limit.plans().next().is_some())?;
        let entries =
            shard.counts_of(hash, name).chain([hash.main_count().of_slots()]).filter_map(|count| shard.entry(count));
        let latest = entries.max_by_key(|entry| {
            let is_rate = !entry.rule().is_concurrency();
            (is_rate, !entry.has(Flag::Superseded), entry.missing(now) > Amount::ZERO, entry.rule().count_tag())
        });
        let is_later = |at: Instant| latest.is_none_or(|entry| entry.slice().demand.is_quiet_since(at, now.at));
        let peeked = shard.peeks.plans.get(&hash).filter(|(_, at)| counts_peeks && is_later(*at));
        let plan = match peeked {
            Some((Named::Other(plan), _)) => plan.as_ref()?,
            Some((Named::Same, _)) | None => latest?.rule().asked_plan()?,
        };
        configured.find_plan(plan).map(|_| Arc::clone(plan))
    }
}
