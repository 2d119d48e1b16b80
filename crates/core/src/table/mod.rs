//! The table of keys: one [`Entry`] for each key that is in use, within a memory bound.
//!
//! The [`Table`] hashes a key, and keeps its entry in one of many [`Shard`]s. Each shard has a lock of its own, so
//! checks for different keys rarely wait for each other. A key is *full* if it has all its tokens, and a key without an
//! entry counts as full. So a periodic sweep drops the entries that are full again. A shard without room evicts entries
//! that are nearly full.

mod cursor;
mod dirty;
mod entries;
mod entry;
mod eviction;
mod hasher;
mod index;
mod periods;
mod queued;
mod saved;
mod shards;
mod sweep;
mod tallies;
mod upkeep;
mod usage;

use std::borrow::Cow;
use std::sync::Arc;

pub use self::cursor::{Cursor, ShardIndex};
use self::dirty::DirtyKeys;
pub use self::dirty::Urgency;
use self::entries::Entries;
pub use self::entries::EntryIndex;
pub use self::entry::{Copied, Denial, Entry, LastReset, Levels, Reporter, Timing};
use self::eviction::Eviction;
use self::periods::LeftPeriods;
use self::queued::QueuedTokens;
pub use self::shards::Table;
pub use self::sweep::{Sweep, Sweeper};
pub use self::tallies::{Tallies, Tally};
use crate::amount::Amount;
use crate::decision::{CheckError, LimitRef};
use crate::key::KeyId;
use crate::limit::{Catalog, Rule};
use crate::slice::portion::Portion;
use crate::slice::share::{Share, WHOLE};
use crate::slice::{Change, Step, Steps};
use crate::time::Now;

/// A part of the table. The fields that every check writes come first, so that they share a cache line with the lock.
///
/// A method that takes the time brings the entry that it returns up to date, see [`Entry::touch`].
#[derive(Debug)]
#[repr(C)]
pub struct Shard {
    /// The requests that this shard has decided, by limit.
    tallies: Tallies,
    /// Whether the node has peers.
    clustered: bool,
    /// Whether a level may have changed since this flag was last cleared.
    has_changed: bool,
    entries: Entries,
    queued: QueuedTokens,
    steps: Steps,
    /// The keys whose counts have yet to be reported to peers.
    dirty: DirtyKeys,
    entries_max: usize,
    /// The keys of which this node has borrowed a share.
    surplus: Vec<KeyId>,
    eviction: Eviction,
    periods: LeftPeriods,
    /// The value of [`crate::counts::Runs::folds`] at the last sweep.
    folds: u32,
    /// Whether the current sweep drops the slots of folded runs.
    must_fold: bool,
    /// Whether a step of a recount has made all entries due for a sweep.
    has_woken_all: bool,
    /// The configured limits. Each shard has its own reference, so that a check takes no second lock.
    catalog: Arc<Catalog>,
    /// The number of entries that were evicted although they were not full.
    evictions: u64,
    /// Whether an eviction has dropped a share, which only a recount brings back.
    needs_recount: bool,
}

impl Shard {
    /// An empty shard for at most `entries_max` keys.
    pub fn new(catalog: Arc<Catalog>, entries_max: usize, clustered: bool) -> Self {
        Self {
            tallies: Tallies::new(catalog.tally_names().len()),
            clustered,
            has_changed: false,
            entries: Entries::new(),
            queued: QueuedTokens::default(),
            steps: Steps::new(if clustered { 0 } else { WHOLE }),
            dirty: DirtyKeys::default(),
            entries_max: entries_max.max(1),
            surplus: Vec::new(),
            eviction: Eviction::default(),
            periods: LeftPeriods::default(),
            folds: 0,
            must_fold: false,
            has_woken_all: false,
            catalog,
            evictions: 0,
            needs_recount: false,
        }
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.entries.all().len()
    }

    /// The indices of all entries.
    pub fn indices(&self) -> impl Iterator<Item = EntryIndex> + use<> {
        (0..self.len()).map(EntryIndex)
    }

    pub const fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    #[inline(always)]
    pub const fn tallies(&mut self) -> &mut Tallies {
        &mut self.tallies
    }

    /// Returns whether an eviction has dropped a share since the last call.
    pub fn take_needs_recount(&mut self) -> bool {
        std::mem::take(&mut self.needs_recount)
    }

    /// Removes and returns the keys to report with the given urgency or a higher one. `None` if there are no such keys.
    pub fn take_dirty(&mut self, urgency: Urgency) -> Option<impl Iterator<Item = KeyId> + use<>> {
        let mut keys = self.dirty.take(urgency).peekable();
        keys.peek()?;
        // a report changes the slots, and a snapshot contains the slots that peers lack
        self.has_changed = true;
        Some(keys)
    }

    /// Whether adding a key would evict another key.
    pub fn is_full(&self) -> bool {
        self.len() >= self.entries_max
    }

    /// What the last division has given this node.
    #[inline]
    pub const fn portion(&self) -> &Arc<Portion> {
        &self.steps.division().portion
    }

    /// The share of a key that the last division has given this node.
    pub fn usual_share(&self, key: KeyId, rule: &Rule) -> Share {
        self.portion().share(key, rule)
    }

    /// The timing of a count that this node makes now for the entry at `index`.
    #[inline]
    pub fn timing(&self, index: EntryIndex) -> Timing {
        Timing::of_own(self.steps.closed(), &self.entries[index])
    }

    /// The index of the key's entry.
    #[inline]
    pub fn index_of(&self, key: KeyId) -> Option<EntryIndex> {
        self.entries.find(key)
    }

    /// Returns the entry at `index`, brought up to date.
    #[inline(always)]
    pub fn at(&mut self, index: EntryIndex, now: Now) -> &mut Entry {
        let entry = &mut self.entries[index];
        entry.touch(&self.steps, now);
        entry
    }

    /// Returns the entry at `index`. The caller must have brought the entry up to date since it locked the shard.
    #[inline(always)]
    pub fn at_touched(&mut self, index: EntryIndex) -> &mut Entry {
        &mut self.entries[index]
    }

    /// Returns the key's entry, and makes the entry due for the next sweep.
    #[inline]
    pub fn find(&mut self, key: KeyId, now: Now) -> Option<&mut Entry> {
        let index = self.index_of(key)?;
        self.entries.wake(index);
        Some(self.at(index, now))
    }

    /// Returns the key's entry without bringing it up to date. Use it only to read what no recount changes.
    pub fn entry(&self, key: KeyId) -> Option<&Entry> {
        self.index_of(key).map(|index| &self.entries[index])
    }

    /// Returns the key's entry without bringing it up to date. Use it only for state that depends on neither the counts
    /// nor the slice.
    pub fn find_untouched(&mut self, key: KeyId) -> Option<&mut Entry> {
        self.index_of(key).map(|index| &mut self.entries[index])
    }

    /// The state of a key without an entry.
    pub fn absent(&self, key: KeyId, rule: Arc<Rule>, now: Now) -> Entry {
        let share = if self.eviction.has_moved(key) { 0 } else { self.usual_share(key, &rule) };
        let tally = self.catalog.tally(&rule);
        let mut entry = Entry::new(key, rule, share, &self.steps, now);
        entry.tally = tally;
        entry
    }

    /// Whether the entry at `index` is known to have the rule of `limit`. If so, the rule is neither blocked nor
    /// unlimited, and the key is not banned.
    #[inline(always)]
    pub fn has_rule(&self, index: EntryIndex, limit: LimitRef<'_>) -> bool {
        let entry = &self.entries[index];
        entry.text.is_some()
            && entry.rule.banned_until().is_none()
            && match limit {
                // a rule that many requests bring is recognized by its address
                LimitRef::Inline(rule) => Arc::ptr_eq(&entry.rule, rule),
                LimitRef::Named(_) => entry.rule.asked_plan().is_none(),
                LimitRef::Plan(_, plan) => entry.rule.asked_plan().is_some_and(|own| own.eq_ignore_ascii_case(plan)),
            }
    }

    /// The rule of a key now.
    ///
    /// # Errors
    /// The limit or the plan is unknown.
    pub fn rule<'a>(
        &'a self,
        id: KeyId,
        limit: LimitRef<'a>,
        key: &str,
        now: Now,
    ) -> Result<Cow<'a, Arc<Rule>>, CheckError> {
        match self.index_of(id).filter(|index| self.has_rule(*index, limit)) {
            Some(index) => Ok(Cow::Borrowed(&self.entries[index].rule)),
            None => self.catalog.rule(limit, key, now),
        }
    }

    /// The plan that the last check of a key has named, if the limit still has it.
    pub fn last_plan(&self, id: KeyId, limit: LimitRef<'_>) -> Option<Arc<str>> {
        let plan = self.entry(id).or_else(|| self.entry(id.of_slots()))?.rule.asked_plan()?;
        self.catalog.limits.find(limit.name())?.find_plan(plan).map(|_| Arc::clone(plan))
    }

    /// Returns the index of the entry for a request at this node, and creates the entry if there is none. The entry
    /// gets the rule from the request or from the configuration. The rule must be neither blocked nor unlimited.
    ///
    /// # Errors
    /// [`CheckError::UnknownLimit`].
    pub fn locate(&mut self, id: KeyId, limit: LimitRef<'_>, key: &str, now: Now) -> Result<EntryIndex, CheckError> {
        self.locate_and(id, limit, key, now, |_| {})
    }

    /// Like [`Self::locate`], but passes the entry to `visit` if the entry's rule may have changed.
    pub fn locate_and(
        &mut self,
        id: KeyId,
        limit: LimitRef<'_>,
        key: &str,
        now: Now,
        visit: impl FnOnce(&mut Entry),
    ) -> Result<EntryIndex, CheckError> {
        let known = self.index_of(id);
        if let Some(index) = known.filter(|index| self.has_rule(*index, limit)) {
            return Ok(index);
        }
        let rule = self.catalog.rule(limit, key, now)?.into_owned();
        debug_assert!(!rule.rate().is_fixed());
        let tally = self.catalog.tally(&rule);
        let index = known.unwrap_or_else(|| self.insert(id, Arc::clone(&rule), now));
        self.note_changed(index);
        let entry = self.at(index, now);
        entry.set_rule(rule, now);
        entry.tally = tally;
        entry.text.get_or_insert_with(|| key.into());
        visit(entry);
        Ok(index)
    }

    /// Returns the entry for a message of a peer or for a snapshot, and makes it if there is none.
    pub fn entry_for(&mut self, key: KeyId, rule: &Arc<Rule>, now: Now) -> &mut Entry {
        let index = self.index_of(key).unwrap_or_else(|| self.insert(key, Arc::clone(rule), now));
        self.note_changed(index);
        let Entry { rule: own, text, .. } = &self.entries[index];
        let is_other = (own.rate(), own.capacity()) != (rule.rate(), rule.capacity());
        let has_new_plan = is_other && text.as_ref().is_some_and(|key| self.catalog.has_choice(own, key, now));
        let entry = self.at(index, now);
        // the peer has had a request with another plan. The next request at this node chooses again
        entry.text.take_if(|_| has_new_plan);
        // if no request at this node has used the key, the peer's rule is the newer one
        if entry.text.is_none() && !Arc::ptr_eq(&entry.rule, rule) {
            entry.set_rule(Arc::clone(rule), now);
        } else {
            entry.follow_period(rule, now);
        }
        entry
    }

    /// Like [`Self::entry_for`], but the entry gets `rule` in any case. The next request applies this node's rule
    /// again.
    pub fn entry_under(&mut self, key: KeyId, rule: &Arc<Rule>, now: Now) -> &mut Entry {
        if let Some(entry) = self.find(key, now).filter(|entry| *entry.rule != **rule) {
            entry.text = None;
        }
        self.entry_for(key, rule, now)
    }

    /// Notes that the level of an entry may change for a reason other than a grant.
    fn note_changed(&mut self, index: EntryIndex) {
        self.entries.wake(index);
        self.has_changed = true;
    }

    fn insert(&mut self, key: KeyId, rule: Arc<Rule>, now: Now) -> EntryIndex {
        if self.is_full() {
            self.evict(now);
        }
        self.eviction.note_added(&rule);
        let mut entry = self.absent(key, rule, now);
        if self.clustered {
            entry.make_shared();
        }
        self.entries.insert(entry)
    }

    fn remove(&mut self, index: EntryIndex) {
        self.eviction.note_removed(&self.entries[index].rule);
        self.entries.remove(index);
    }

    fn evict(&mut self, now: Now) {
        let portion = Arc::clone(self.portion());
        let is_usual = |entry: &Entry| entry.slice.share() == portion.share(entry.key, &entry.rule);
        let index = EntryIndex(self.eviction.choose(self.entries.all(), is_usual, now));
        let entry = self.at(index, now);
        let (key, has_moved, is_full) = (entry.key, !is_usual(entry), entry.is_full(now));
        self.evictions += u64::from(!is_full);
        if has_moved {
            self.eviction.note_moved(key, self.entries_max);
            self.needs_recount = true;
        }
        self.remove(index);
    }

    /// Counts a grant of `cost` tokens under the entry at `index`, and notes the key to be reported to peers. The slice
    /// pays `paid`. `levels` are the entry's levels before the grant.
    #[inline(always)]
    pub fn grant(&mut self, index: EntryIndex, cost: u64, paid: Amount, levels: Levels, now: Now) {
        let (timing, members) = (self.timing(index), self.portion().members());
        self.has_changed = true;
        let entry = &mut self.entries[index];
        if cost > 0 && entry.begin_window(now) && self.clustered {
            // report the new window at once, so that the peers don't begin windows of their own
            self.dirty.add(entry.key, Urgency::Urgent);
        }
        let before = entry.grant(cost, paid, levels, timing, members, now);
        if self.clustered {
            self.dirty.note_grant(entry.key, &entry.rule, before, cost);
        }
    }

    /// Notes that the key's counts have changed, and are to be reported with the next tick.
    pub fn note_urgent(&mut self, key: KeyId) {
        if let Some(index) = self.index_of(key) {
            self.note_changed(index);
        }
        if self.clustered {
            self.dirty.add(key, Urgency::Urgent);
        }
    }

    /// Applies a step of a recount to all slices.
    pub fn take_step(&mut self, step: Step) {
        if self.steps.taken().is_multiple_of(Steps::MISSED_MAX / 2) {
            // an entry must not miss too many steps, so update the entries that the sweep has not visited since all
            // entries were last made due
            for index in self.indices() {
                if self.has_woken_all && self.entries.is_awake(index) {
                    self.at(index, step.at);
                }
            }
            self.entries.wake_all();
            self.has_woken_all = true;
        }
        // the recount brings evicted shares back
        self.needs_recount &= step.change != Change::Close;
        if step.change == Change::Divide {
            self.eviction.forget_moved();
        }
        self.steps.push(step);
    }

    /// Removes all entries.
    pub fn take_entries(&mut self) -> Vec<Entry> {
        (self.dirty, self.surplus, self.eviction) = Default::default();
        self.entries.take()
    }
}
