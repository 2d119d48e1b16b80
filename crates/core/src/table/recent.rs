//! What this node has granted and denied to each key in the last one to two minutes.
//!
//! A check only counts in the key's entry. Those counts move to a [`Minute`] when the minute ends, or when the entry is
//! removed. A decision that needs no entry is counted in the running minute at once.

use std::collections::{BTreeMap, BTreeSet};

use super::denials::denials_added_by;
use super::entries::ENTRY_BYTES;
use super::handles::{handle_of, id_in_shard_of};
use super::minute::{Counts, KeyName, Minute};
use super::{Entry, EntryIndex, Shard, Table};
use crate::cluster::view::{CountedSpan, TopBy, TopKey};
use crate::model::decision::{Check, Decision, Reason};
use crate::model::key::KeyId;
use crate::model::limit::{Origin, Rule};
use crate::model::time::{Instant, Nanos};

const MINUTE: Nanos = Nanos::from_secs(60);
/// The memory for one minute of all shards. That is enough for about 28,000 short keys.
const MINUTE_BYTES: usize = 4 << 20;

/// The counts of a shard that are not in its entries.
#[derive(Debug)]
pub(super) struct Recent {
    previous: Minute,
    running: Minute,
}

impl Recent {
    /// For one of so many `shards`. A minute takes no more memory than the shard's entries may.
    pub(super) fn new(entries_max: usize, shards: usize) -> Self {
        let bytes_max = entries_max.saturating_mul(ENTRY_BYTES).min(MINUTE_BYTES / shards);
        Self { previous: Minute::new(bytes_max), running: Minute::new(bytes_max) }
    }

    const fn minutes(&mut self) -> [&mut Minute; 2] {
        [&mut self.previous, &mut self.running]
    }
}

/// When the previous minute and the running one have begun.
#[derive(Debug, Default)]
pub(super) struct MinuteStarts {
    previous: Instant,
    running: Instant,
}

/// A key's counts, or a part of them.
struct KeyCounts<'a> {
    handle: u64,
    name: KeyName<'a>,
    counts: Counts,
    demand: f64,
}

impl KeyCounts<'_> {
    fn rank(&self, by: TopBy) -> u64 {
        match by {
            TopBy::Granted => self.counts.granted,
            TopBy::Denied => self.counts.denied.max(0).cast_unsigned(),
            TopBy::Demand => (self.demand * 1000.0) as u64,
        }
    }

    fn to_view(&self) -> TopKey {
        TopKey {
            limit: self.name.limit.to_owned(),
            key: self.name.key.to_owned(),
            granted: self.rank(TopBy::Granted),
            denied: self.rank(TopBy::Denied),
            demand: self.demand,
        }
    }
}

fn name_of(entry: &Entry) -> Option<KeyName<'_>> {
    Some(KeyName::under(entry.rule(), entry.text()?))
}

impl Shard {
    /// Counts a decision that has not involved the key's entry. `before` is as for [`super::Denials::note`].
    #[inline(never)]
    pub fn note_without_entry(&mut self, id: KeyId, check: &Check<'_>, decision: &Decision, before: Option<Reason>) {
        let is_grant = decision.allowed && decision.reason.is_none();
        let granted = if is_grant { decision.cost } else { 0 };
        let counts = Counts { granted, denied: denials_added_by(decision, before).into() };
        self.add_recent(id, KeyName::of(check), counts);
    }

    /// Counts a denial of a key that may have no entry. `before` is as for [`super::Denials::note`].
    pub fn note_decision(
        &mut self,
        id: KeyId,
        (rule, key): (&Rule, &str),
        decision: &Decision,
        before: Option<Reason>,
        now: Instant,
    ) {
        if let Some(entry) = self.find_untouched(id) {
            return entry.note_decision(decision, before, now);
        }

        let denied = denials_added_by(decision, before.filter(|_| rule.spec().enforce)).into();
        self.add_recent(id, KeyName::under(rule, key), Counts { granted: 0, denied });
    }

    pub(super) fn add_recent(&mut self, id: KeyId, name: KeyName<'_>, counts: Counts) {
        self.recent.running.add(handle_of(id), name, counts);
    }

    /// Moves the counts of the entry at `index` to the running minute.
    pub(super) fn collect_counts(&mut self, index: EntryIndex) {
        let entry = &self.entries[index];
        if let Some(name) = name_of(entry) {
            self.recent.running.add(handle_of(entry.key()), name, self.entries.uncollected(index));
        }
    }

    /// Whether the counts of the entry at `index` are too small to be worth the time of a check that evicts it.
    pub(super) fn has_negligible_counts(&self, index: EntryIndex) -> bool {
        self.recent.running.is_negligible(self.entries.uncollected(index))
    }

    fn collect_all_counts(&mut self) {
        self.indices().for_each(|index| self.collect_counts(index));
        self.entries.mark_all_collected();
    }

    /// The counts of the keys whose handles are `wanted`. A key's demand is measured as for [`Table::top`].
    fn key_counts(&self, wanted: impl Fn(u64) -> bool, now: Option<Instant>) -> Vec<KeyCounts<'_>> {
        let in_entries = self.indices().filter_map(|index| {
            let entry = &self.entries[index];
            let handle = Some(handle_of(entry.key())).filter(|handle| wanted(*handle))?;
            let demand = now.map_or_else(|| entry.slice().demand.last_rate(), |now| entry.slice().demand.rate(now));
            Some(KeyCounts { handle, name: name_of(entry)?, counts: self.entries.uncollected(index), demand })
        });
        let collected = self.recent.previous.keys().chain(self.recent.running.keys());
        let collected = collected.filter(|(handle, ..)| wanted(*handle));
        let collected = collected.map(|(handle, name, counts)| KeyCounts { handle, name, counts, demand: 0.0 });

        let mut all = Vec::from_iter(in_entries.chain(collected));
        all.sort_unstable_by_key(|part| part.handle);
        all.dedup_by(|part, sum| {
            let is_same_key = part.handle == sum.handle;
            if is_same_key {
                sum.counts.add(part.counts);
                sum.demand += part.demand;
            }
            is_same_key
        });
        all
    }

    fn top(&self, by: TopBy, n: usize, now: Option<Instant>) -> Vec<TopKey> {
        // The keys of a removed limit are not listed. That limit may have had secret keys, and its settings are gone.
        let has_limit =
            |name: KeyName<'_>| name.origin == Origin::Inline || self.catalog.limits.find(name.limit).is_some();
        let mut busy = self.key_counts(|_| true, now);
        busy.retain(|one| one.rank(by) > 0 && has_limit(one.name));

        if busy.len() > n {
            busy.select_nth_unstable_by_key(n, |one| std::cmp::Reverse(one.rank(by)));
            busy.truncate(n);
        }
        busy.iter().map(KeyCounts::to_view).collect()
    }
}

/// See [`Table::hide_denials`].
struct HiddenDenials<'a> {
    table: &'a Table,
    denied: Vec<&'a Check<'a>>,
}

impl HiddenDenials<'_> {
    fn add_to_each(&self, denied: i64) {
        for check in &self.denied {
            let id = self.table.key_id(check.limit, check.key);
            self.table.lock(id).add_recent(id, KeyName::of(check), Counts { granted: 0, denied });
        }
    }
}

impl Drop for HiddenDenials<'_> {
    fn drop(&mut self) {
        self.add_to_each(1);
    }
}

impl Table {
    /// Leaves the denials of a request that waits out of the counts of its keys, until the result is dropped. The
    /// request's next attempt replaces these `decisions`.
    #[must_use]
    pub fn hide_denials<'a>(&'a self, checks: &'a [Check<'a>], decisions: &[Decision]) -> impl Sized + use<'a> {
        let denied = checks.iter().zip(decisions).filter(|(_, decision)| denials_added_by(decision, None) > 0);
        let hidden = HiddenDenials { table: self, denied: denied.map(|(check, _)| check).collect() };
        hidden.add_to_each(-1);
        hidden
    }

    /// Forgets the counts of the previous minute, once the running one is over. The counts of a table for which nobody
    /// calls this cover its whole life. At the end of a minute, this reads all entries.
    pub fn end_minute_if_due(&self, now: Instant) {
        let mut starts = self.minute_starts.write();
        if now.since(starts.running) < MINUTE {
            return;
        }

        *starts = MinuteStarts { previous: starts.running, running: now };
        for mut shard in self.each_shard() {
            shard.collect_all_counts();
            shard.recent.previous = shard.recent.running.take();
        }
    }

    /// Calls `read`, and returns which time the counts cover that it has read from this table.
    pub fn with_span<T>(&self, now: Instant, read: impl FnOnce() -> T) -> (T, CountedSpan) {
        let starts = self.minute_starts.read();
        let result = read();
        let has_lost = self.each_shard().any(|mut shard| shard.recent.minutes().iter().any(|one| one.has_lost()));
        (result, CountedSpan { length: now.since(starts.previous), has_lower_bounds: has_lost })
    }

    /// The `n` busiest keys at this node. A key's demand is measured at `now`, or at the key's last request if `now` is
    /// `None`.
    #[must_use]
    pub fn top(&self, by: TopBy, n: usize, now: Option<Instant>) -> Vec<TopKey> {
        let mut top = Vec::from_iter(self.each_shard().flat_map(|shard| shard.top(by, n, now)));
        top.sort_by(|a, b| match by {
            TopBy::Granted => b.granted.cmp(&a.granted),
            TopBy::Denied => b.denied.cmp(&a.denied),
            TopBy::Demand => b.demand.total_cmp(&a.demand),
        });
        top.truncate(n);
        top
    }

    /// The keys with these `handles`, as far as this node has their texts. This reads all entries of their shards.
    #[must_use]
    pub fn keys_by_handle(&self, handles: &BTreeSet<u64>) -> BTreeMap<u64, TopKey> {
        let mut shards = Vec::from_iter(handles.iter().map(|handle| self.shard_of(id_in_shard_of(*handle))));
        shards.dedup();

        let mut found = BTreeMap::new();
        for shard in shards.into_iter().filter_map(|index| self.lock_shard(index)) {
            let keys = shard.key_counts(|handle| handles.contains(&handle), None);
            found.extend(keys.iter().map(|one| (one.handle, one.to_view())));
        }
        found
    }

    /// Removes the counts of each shard, so that [`Self::restore_counts`] can add them under another hash key.
    pub(super) fn take_counts(&self) -> Vec<[Minute; 2]> {
        let minutes = self.each_shard().map(|mut shard| {
            shard.collect_all_counts();
            shard.recent.minutes().map(Minute::take)
        });
        minutes.collect()
    }

    pub(super) fn restore_counts(&self, taken: &[[Minute; 2]]) {
        for (place, minute) in taken.iter().flat_map(|minutes| minutes.iter().enumerate()) {
            for (_, name, counts) in minute.keys() {
                let id = self.hash(name.limit, name.origin, name.key).main_count();
                self.lock(id).recent.minutes()[place].add(handle_of(id), name, counts);
            }
            if minute.has_lost() {
                self.lock(KeyId(0)).recent.minutes()[place].note_lost(Counts::default());
            }
        }
    }
}
