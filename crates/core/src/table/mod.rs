//! One shard of the table: keys and their entries, up to a fixed number.
//!
//! A full shard evicts the fullest of a few random keys. That loses the least, because a key without an entry counts as
//! full.

mod entries;
mod index;
mod tallies;

use std::sync::Arc;

use crate::algorithm::TOKEN;
use crate::catalog::Catalog;
use crate::decision::{CheckError, LimitRef};
use crate::entry::{Entry, KeyId, Shared};
use crate::limit::Rule;
use crate::share::{Share, WHOLE, part_of};
use crate::time::{Nanos, Now};
use crate::untouched::Untouched;
use crate::view::{TopBy, TopKey};

use entries::Entries;
pub use tallies::{Tallies, Tally};

/// How many random keys an eviction compares.
const CANDIDATES: usize = 8;
/// A node without peers keeps a full key for this long after its last request, so that operators can see it.
const VISIBLE_FOR: Nanos = Nanos::from_secs(60);

/// A part of the table. The fields that every check writes come first, so that they share a cache line with the lock.
#[derive(Debug)]
#[repr(C)]
pub struct Shard {
    /// Cumulative counts of all keys, granted and refunded, including dropped keys. The counters of a new entry begin
    /// here.
    totals: (u64, u64),
    /// Keys with grants to report to peers.
    news: Vec<KeyId>,
    /// Counts by limit.
    pub tallies: Tallies,
    /// Whether the node has peers.
    clustered: bool,
    entries: Entries,
    entries_max: usize,
    /// What the node holds of keys without an entry. It is large, so all shards share one copy.
    pub untouched: Arc<Untouched>,
    /// The share that the list of members gives this node.
    pub due_share: Share,
    /// Keys to report with the next tick, because of large grants or refunds.
    urgent: Vec<KeyId>,
    /// Keys of which this node has borrowed a share.
    pub surplus: Vec<KeyId>,
    /// The state of the random number generator for evictions.
    dice: u64,
    /// The rules.
    pub catalog: Arc<Catalog>,
    /// The number of evicted entries that held information.
    pub evictions: u64,
}

impl Shard {
    /// Empty, for at most `entries_max` keys.
    pub fn new(catalog: Arc<Catalog>, entries_max: usize, untouched: Arc<Untouched>, clustered: bool) -> Self {
        Self {
            // from 1, since a count of 0 stands for "unknown"
            totals: (1, 1),
            tallies: Tallies::new(catalog.tally_names().len()),
            entries: Entries::new(),
            entries_max: entries_max.max(1),
            // until it has a peer
            due_share: WHOLE,
            untouched,
            clustered,
            news: Vec::new(),
            urgent: Vec::new(),
            surplus: Vec::new(),
            dice: 0,
            catalog,
            evictions: 0,
        }
    }

    /// The key's entry.
    #[inline]
    pub fn find(&mut self, key: KeyId) -> Option<&mut Entry> {
        let place = self.entries.find(key)?;
        self.entries.get_mut(place)
    }

    /// Keys in it.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// All entries. Callers must not change an entry's key.
    pub fn entries(&mut self) -> &mut [Entry] {
        &mut self.entries
    }

    /// The index of the key's entry. Valid until an entry is added or removed.
    #[inline]
    pub fn place(&self, key: KeyId) -> Option<usize> {
        self.entries.find(key)
    }

    /// The entry at an index from [`Self::place`] or [`Self::locate`].
    #[inline]
    pub fn at(&mut self, place: usize) -> &mut Entry {
        &mut self.entries[place]
    }

    /// Whether the entry at `place` is known to have the rule of `limit`. That rule is neither blocked nor unlimited.
    #[inline(always)]
    pub fn is_current(&self, place: usize, limit: LimitRef<'_>) -> bool {
        let entry = &self.entries[place];
        entry.text.is_some()
            && match limit {
                // a rule that many requests bring is recognized by its address
                LimitRef::Inline(rule) => Arc::ptr_eq(&entry.rule, rule),
                LimitRef::Named(_) => true,
            }
    }

    /// Whether the key's rule is blocked or unlimited. The entry at `place` then belongs to an earlier rule.
    pub fn is_fixed(&self, place: usize, limit: LimitRef<'_>, key: &str) -> bool {
        !self.is_current(place, limit) && self.catalog.rule(limit, key).is_ok_and(|rule| rule.rate().is_fixed())
    }

    /// Returns the index of the entry for a request at this node, and makes the entry if there is none. It gets the
    /// rule of the request or of the configuration. `known` is the result of [`Self::place`].
    ///
    /// # Errors
    /// [`CheckError::UnknownLimit`].
    #[inline(always)]
    pub fn locate(
        &mut self,
        known: Option<usize>,
        id: KeyId,
        limit: LimitRef<'_>,
        key: &str,
        now: Now,
    ) -> Result<usize, CheckError> {
        let Some(place) = known else {
            let rule = Arc::clone(self.catalog.rule(limit, key)?);
            let place = self.insert(id, rule, now);
            self.entries[place].text = Some(key.into());
            return Ok(place);
        };
        if !self.is_current(place, limit) {
            let rule = Arc::clone(self.catalog.rule(limit, key)?);
            let (tally, share) = (self.catalog.tally(&rule), self.untouched.share);
            let entry = &mut self.entries[place];
            entry.set_rule(rule, share, now);
            entry.tally = tally;
            entry.text.get_or_insert_with(|| key.into());
        }
        Ok(place)
    }

    /// Returns the entry for a message of a peer or for a snapshot, and makes it if there is none.
    pub fn entry_for(&mut self, key: KeyId, rule: &Arc<Rule>, now: Now) -> &mut Entry {
        let place = match self.entries.find(key) {
            Some(place) => place,
            None => self.insert(key, Arc::clone(rule), now),
        };
        let (entry, share) = (&mut self.entries[place], self.untouched.share);
        // if no request at this node has used the key, the peer's rule is the newer one
        if entry.text.is_none() && !Arc::ptr_eq(&entry.rule, rule) {
            entry.set_rule(Arc::clone(rule), share, now);
        }
        entry
    }

    fn insert(&mut self, key: KeyId, rule: Arc<Rule>, now: Now) -> usize {
        if self.len() >= self.entries_max {
            self.evict(now);
        }
        let tally = self.catalog.tally(&rule);
        let mut entry = Entry::new(key, rule, self.due_share, &self.untouched, now);
        entry.tally = tally;
        if self.clustered {
            let shared = entry.shared.get_or_insert_with(|| Box::new(Shared::default()));
            (shared.start, shared.since) = (self.totals, now.wall / 1_000_000);
        }
        self.entries.insert(entry)
    }

    /// Drops the fullest of a few entries. Avoids entries whose share has changed: the next entry of the key begins
    /// with the usual share, so that a lent part would exist twice, and a borrowed part would be lost.
    fn evict(&mut self, now: Now) {
        let mut fullest = ((false, f64::MIN), 0);
        for _ in 0..CANDIDATES {
            // Knuth's linear congruential generator, its high half
            self.dice = self.dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let place = (self.dice >> 33) as usize % self.entries.len();
            let entry = &self.entries[place];
            let is_unmoved = !entry.rule.is_sliced() || entry.share == self.untouched.share;
            let full = (is_unmoved, entry.levels(now).total as f64 / entry.rule.whole() as f64);
            if full > fullest.0 {
                fullest = (full, place);
            }
        }
        if !self.entries[fullest.1].is_idle(self.due_share, &self.untouched, now) {
            self.evictions += 1;
        }
        self.entries.remove(fullest.1);
    }

    /// Counts a grant of `cost` tokens under the entry at `place`, and notes the key to be reported to peers.
    #[inline(always)]
    pub fn note_grant(&mut self, place: usize, cost: u64) {
        self.totals.0 = self.totals.0.saturating_add(cost);
        let entry = &mut self.entries[place];
        entry.granted = entry.granted.saturating_add(cost);
        let before = entry.unreported;
        entry.unreported = entry.unreported.saturating_add(u32::try_from(cost).unwrap_or(u32::MAX));
        if !self.clustered {
            return;
        }
        // urgent once more than a twentieth of the capacity has been granted
        let soon = if entry.rule.is_sliced() { entry.rule.capacity() / 20 } else { 0 };
        let is_urgent = u64::from(before) <= soon && u64::from(entry.unreported) > soon;
        if !std::mem::replace(&mut entry.has_news, true) {
            self.news.push(entry.key);
        }
        if is_urgent {
            self.urgent.push(entry.key);
        }
    }

    /// Gives tokens back to this node's slice of a key, and returns how much fits. `is_new` says that the refund has
    /// not been counted yet; then it is reported to the peers with the next tick. A full key without an entry gets
    /// none, so that a flood of refunds can't evict other keys.
    pub fn refund(&mut self, key: KeyId, rule: &Arc<Rule>, amount: i64, is_new: bool, now: Now) -> i64 {
        let full = part_of(rule.whole(), self.untouched.share);
        if self.place(key).is_none() && self.untouched.level(rule, now) >= full {
            return 0;
        }
        let entry = self.entry_for(key, rule, now);
        let given = entry.give_back(now, amount);
        if !is_new {
            return given;
        }
        let tokens = ((given + TOKEN / 2) / TOKEN).unsigned_abs();
        if let Some(shared) = &mut entry.shared {
            shared.refunded = shared.refunded.saturating_add(tokens);
            // in whole tokens, as the peers will count it
            entry.return_total(now, tokens.cast_signed() * TOKEN);
        }
        self.totals.1 = self.totals.1.saturating_add(tokens);
        if self.clustered && tokens > 0 {
            self.urgent.push(key);
        }
        given
    }

    /// Takes the keys to report with the next tick.
    pub fn take_urgent(&mut self) -> Vec<KeyId> {
        std::mem::take(&mut self.urgent)
    }

    /// Takes all keys to report, including urgent ones that may have been reported since.
    pub fn take_news(&mut self) -> Vec<KeyId> {
        std::mem::take(&mut self.news)
    }

    /// Drops the key's entry if it is idle, see [`Entry::is_idle`].
    pub fn drop_idle(&mut self, key: KeyId, now: Now) {
        let is_idle = |place: &usize| self.entries[*place].is_idle(self.due_share, &self.untouched, now);
        if let Some(place) = self.place(key).filter(is_idle) {
            self.entries.remove(place);
        }
    }

    /// Drops all idle entries.
    pub fn sweep(&mut self, now: Now) {
        let mut place = 0;
        while place < self.entries.len() {
            let entry = &self.entries[place];
            let is_recent = entry.unreported > 0 && entry.demand.quiet_for(now.at) < VISIBLE_FOR;
            if !is_recent && entry.is_idle(self.due_share, &self.untouched, now) {
                self.entries.remove(place);
            } else {
                place += 1;
            }
        }
        self.entries.shrink();
    }

    /// Adds the key to [`Self::surplus`] if the node has borrowed a share of it.
    pub fn note_surplus(&mut self, key: KeyId) {
        let due_share = self.due_share;
        let Some(entry) = self.find(key).filter(|entry| entry.share > due_share && entry.rule.is_sliced()) else {
            return;
        };
        if !std::mem::replace(&mut entry.shared.get_or_insert_default().has_surplus, true) {
            self.surplus.push(key);
        }
    }

    /// Does the same for all keys, because a share that could not be returned earlier may be now.
    pub fn note_all_surplus(&mut self) {
        for place in 0..self.entries.len() {
            if self.entries[place].share > self.due_share {
                self.note_surplus(self.entries[place].key);
            }
        }
    }

    /// Replaces the limits. Used tokens stay used.
    pub fn set_catalog(&mut self, catalog: Arc<Catalog>, now: Now) {
        self.tallies.resize(catalog.tally_names().len());
        for entry in self.entries.iter_mut() {
            let Some(text) = &entry.text else { continue };
            if entry.rule.origin() == crate::limit::Origin::Inline {
                continue;
            }
            let Ok(rule) = catalog.rule(LimitRef::Named(entry.rule.limit()), text).cloned() else {
                // a removed limit keeps its rule until its keys are idle, but new requests for it are refused
                entry.text = None;
                continue;
            };
            entry.tally = catalog.tally(&rule);
            // blocked and unlimited rules count nothing
            entry.text = entry.text.take().filter(|_| !rule.rate().is_fixed());
            entry.set_rule(rule, self.untouched.share, now);
        }
        self.catalog = catalog;
    }

    /// Adds its busiest keys to `top`.
    pub fn top(&self, by: TopBy, n: usize, now: Option<Nanos>, top: &mut Vec<TopKey>) {
        let demand = |entry: &Entry| now.map_or_else(|| entry.demand.last_rate(), |now| entry.demand.rate(now));
        let count = |entry: &Entry| match by {
            TopBy::Granted => entry.granted,
            TopBy::Denied => u64::from(entry.denied),
            TopBy::Demand => (demand(entry) * 1000.0) as u64,
        };
        let mut busy: Vec<&Entry> = self.entries.iter().filter(|e| count(e) > 0 && e.text.is_some()).collect();
        if busy.len() > n && n > 0 {
            busy.select_nth_unstable_by_key(n - 1, |entry| std::cmp::Reverse(count(entry)));
            busy.truncate(n);
        }
        top.extend(busy.into_iter().map(|entry| TopKey {
            limit: entry.rule.limit().to_owned(),
            key: entry.text.as_deref().unwrap_or_default().to_owned(),
            granted: entry.granted,
            denied: u64::from(entry.denied),
            demand: demand(entry),
        }));
    }

    /// The tally of each entry, see [`Self::tallies`].
    pub fn tallied(&self) -> impl Iterator<Item = u16> {
        self.entries.iter().map(|e| e.tally)
    }
}
