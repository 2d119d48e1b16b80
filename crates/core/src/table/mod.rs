//! The table of keys: one [`Entry`] for each key that is in use, within a memory bound.
//!
//! The [`Table`] hashes a key, and keeps its entry in one of many [`Shard`]s. Each shard has a lock of its own, so
//! checks for different keys rarely wait for each other. A key is *full* if it has all its tokens, and a key without an
//! entry counts as full. So a periodic sweep drops the entries that are full again. A shard without room evicts entries
//! that are nearly full.
//!
//! Strictly, an entry holds one *count*: the tokens that a key has used under one rule. Most keys have only one, see
//! [`crate::model::key`]. Other terms are defined where they belong:
//!
//! - *share*, *slice*, *piece*, *recount* and *division* in [`crate::escrow`];
//! - *run*, *cell*, *update*, *report*, *level* and *fold* in [`crate::crdt`];
//! - *stay*, *row* and *move* in [`crate::metering`].

mod clock_jumps;
mod cursor;
mod denials;
mod dirty;
mod entries;
mod entry;
mod eviction;
mod handles;
mod hasher;
mod index;
mod inline;
mod metering;
mod minute;
mod outcomes;
mod plans;
mod provisional;
mod queued;
mod recent;
mod room;
mod rules;
mod shards;
mod snapshot;
mod sweep;
mod tallies;
mod upkeep;
mod usage;

use std::sync::Arc;

use arcstr::ArcStr;

use self::clock_jumps::LeftPeriods;
pub use self::cursor::{Cursor, ShardIndex};
pub use self::denials::{Denial, Denials};
use self::dirty::DirtyKeys;
pub use self::dirty::Urgency;
use self::entries::Entries;
pub use self::entries::{EntryIndex, TakenEntries};
pub use self::entry::{AtStore, Entry, Flag, Levels, Received, Timing};
use self::eviction::Eviction;
use self::hasher::Hasher;
use self::metering::MeteringState;
pub use self::outcomes::OpenDenial;
use self::plans::Peeks;
pub use self::queued::QueuedTokens;
use self::recent::Recent;
pub use self::shards::Table;
pub use self::sweep::{Sweep, Sweeper};
pub use self::tallies::{Tallies, Tally};
use crate::cluster::summary::ClusterSummary;
use crate::escrow::portion::Portion;
use crate::escrow::share::{Share, WHOLE};
use crate::escrow::{Step, Steps};
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::{Catalog, Rule};
use crate::model::time::{Nanos, Now};

/// A part of the table. The fields that every check writes come first, so that they share a cache line with the lock.
///
/// A method that takes `now` and returns an entry first brings that entry up to date, see [`Entry::touch`].
#[derive(Debug)]
#[repr(C)]
pub struct Shard {
    /// The statistics of the requests that this shard has decided, for each limit.
    tallies: Tallies,
    /// Whether the node has peers.
    clustered: bool,
    /// Whether the level of a key that is not metered may have changed since `Table::take_changed` last cleared this
    /// flag.
    has_changed: bool,
    /// Whether the PN-counter cells of any key may have changed since `Table::take_changed` last cleared this flag.
    has_new_cells: bool,
    entries: Entries,
    queued: QueuedTokens,
    steps: Steps,
    /// The keys whose counts have yet to be reported to peers.
    dirty: DirtyKeys,
    entries_max: usize,
    /// The keys of which this node has borrowed a share from its peers, and has yet to return it.
    surplus: Vec<KeyId>,
    eviction: Eviction,
    left_periods: LeftPeriods,
    peeks: Peeks,
    /// Whether the rule of any entry may be out of date, because scheduled changes are due.
    are_rules_outdated: bool,
    metering: MeteringState,
    hasher: Arc<Hasher>,
    /// The value of [`crate::crdt::Runs::folds`] at the last sweep. If it has changed, there are cells of ended runs
    /// to drop.
    folds: u32,
    /// Whether the current sweep drops the PN-counter cells of folded runs, that is, of ended runs whose cells no node
    /// needs any more.
    must_fold: bool,
    /// Whether `apply_step` has ever made all entries due for a sweep.
    has_woken_all: bool,
    /// The configured limits. Each shard has its own reference, so that a check takes no second lock.
    catalog: Arc<Catalog>,
    /// The number of entries that were evicted although they were not full, or had ended periods, moves or a top-up.
    evictions: u64,
    /// The keys of those entries since [`Self::take_evicted`]. `None` until its first call.
    evicted: Option<Vec<KeyId>>,
    /// Whether a share has been lost with an entry that was evicted or merged into another. Only a recount brings it
    /// back.
    needs_recount: bool,
    /// See [`Self::take_merged`].
    has_merged: bool,
    /// The removed entries of which the snapshot still has a state.
    removed_levels: Vec<KeyId>,
    recent: Recent,
}

impl Shard {
    /// An empty shard for at most `entries_max` keys.
    fn new(catalog: Arc<Catalog>, hasher: Arc<Hasher>, entries_max: usize, clustered: bool) -> Self {
        Self {
            tallies: Tallies::new(catalog.tally_names().len()),
            clustered,
            has_changed: false,
            has_new_cells: false,
            entries: Entries::new(),
            queued: QueuedTokens::default(),
            steps: Steps::new(if clustered { 0 } else { WHOLE }),
            dirty: DirtyKeys::default(),
            entries_max: entries_max.max(1),
            surplus: Vec::new(),
            eviction: Eviction::default(),
            left_periods: LeftPeriods::default(),
            peeks: Peeks::default(),
            are_rules_outdated: false,
            metering: MeteringState::default(),
            hasher,
            folds: 0,
            must_fold: false,
            has_woken_all: false,
            catalog,
            evictions: 0,
            evicted: None,
            needs_recount: false,
            has_merged: false,
            removed_levels: Vec::new(),
            recent: Recent::new(entries_max, 1),
        }
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.entries.all().len()
    }

    /// The indices of all entries.
    pub fn indices(&self) -> impl DoubleEndedIterator<Item = EntryIndex> + use<> {
        (0..self.len()).map(EntryIndex)
    }

    pub const fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    #[inline(always)]
    pub const fn tallies(&mut self) -> &mut Tallies {
        &mut self.tallies
    }

    /// Returns whether a share has been lost with a removed entry since the last call, so that a recount has to bring
    /// it back.
    pub fn take_needs_recount(&mut self) -> bool {
        std::mem::take(&mut self.needs_recount)
    }

    /// Removes and returns the keys to report with the given urgency or a higher one. `None` if there are no such keys.
    pub fn take_dirty(&mut self, urgency: Urgency) -> Option<impl Iterator<Item = (KeyId, Urgency)> + use<>> {
        let mut keys = self.dirty.take(urgency).peekable();
        keys.peek()?;
        self.has_new_cells = true;
        Some(keys)
    }

    /// Puts a key back on the list of keys to report, for the next regular report.
    pub fn postpone(&mut self, key: KeyId) {
        self.dirty.add(key, Urgency::Regular);
    }

    /// Whether a recount is under way that has cut the slices down, and has not replaced them yet.
    pub fn is_closed(&self) -> bool {
        self.steps.is_closed()
    }

    /// When the last recount has ended.
    pub const fn divided_at(&self) -> Now {
        self.steps.division().at
    }

    /// Whether the shard has ever evicted a key that had usage.
    pub const fn has_evicted(&self) -> bool {
        self.evictions > 0
    }

    /// Returns the keys with usage that were evicted since the last call. Keys are only listed after the first call.
    pub fn take_evicted(&mut self) -> Vec<KeyId> {
        self.evicted.replace(Vec::new()).unwrap_or_default()
    }

    /// Returns whether two counts of some key have been merged since the last call, and a central store has to hear of
    /// that.
    pub fn take_merged(&mut self) -> bool {
        std::mem::take(&mut self.has_merged)
    }

    /// The share of each key under `rule` that the last recount or takeover has given this node.
    #[inline]
    pub fn portion(&self, rule: &Rule) -> &Arc<Portion> {
        &self.steps.division_for(rule).0.portion
    }

    /// The share of a key that the last recount or takeover has given this node, before any lending or borrowing.
    pub fn usual_share(&self, key: KeyId, rule: &Rule) -> Share {
        self.portion(rule).share(key, rule)
    }

    /// How a grant or refund that this node makes now for the entry at `index` relates to a recount that may be under
    /// way.
    #[inline]
    pub fn timing(&self, index: EntryIndex) -> Timing {
        let entry = &self.entries[index];
        Timing::of_own(self.steps.closed(entry.rule()), entry)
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

    /// Stores the key's text in the entry at `index`, unless the entry has it. Returns whether the text is new.
    pub fn learn_text(&mut self, index: EntryIndex, text: impl Into<ArcStr>) -> bool {
        self.entries.learn_text(index, text)
    }

    /// Builds the entry that a key without one would get, with all its tokens. The entry is not inserted.
    ///
    /// The entry has this node's usual share. It has no share if the key may have been evicted after lending or
    /// borrowing since the last recount.
    pub fn absent(&self, key: KeyId, rule: Arc<Rule>, now: Now) -> Entry {
        let (division, number) = self.steps.division_for(&rule);
        let share = if self.eviction.has_moved(key, number) { 0 } else { division.portion.share(key, &rule) };
        let tally = self.catalog.tally(&rule);
        let mut entry = Entry::new(key, rule, share, &self.steps, now);
        entry.set_tally(tally);
        entry
    }

    /// Notes that the level of an entry may change for a reason other than a grant. The entry becomes due for the
    /// sweep, and has to be saved again.
    fn note_changed(&mut self, index: EntryIndex) {
        self.entries.wake(index);
        self.note_unsaved(index);
        if !self.entries[index].rule().is_metered() && self.entries[index].is_billed() {
            // The key is no longer metered, but still has usage from when it was. That usage may change too.
            self.metered().note_unsaved_usage(index);
        }
    }

    fn insert(&mut self, key: KeyId, rule: Arc<Rule>, now: Now) -> EntryIndex {
        self.make_room(&rule, now);
        self.eviction.note_added(&rule);
        let mut entry = self.absent(key, rule, now);
        if self.clustered {
            entry.make_shared();
        }
        self.entries.insert(entry)
    }

    /// Removes the entry at `index`, so that no restart brings it back.
    fn remove_for_good(&mut self, index: EntryIndex) {
        self.metered().note_removed(index);
        self.remove(index);
    }

    /// Notes that the entry at `index` may have changed.
    #[inline(always)]
    fn note_unsaved(&mut self, index: EntryIndex) {
        self.entries[index].set(Flag::UnsavedLevel, true);
        if self.entries[index].rule().is_metered() {
            self.metered().note_unsaved_usage(index);
        } else {
            self.has_changed = true;
        }
    }

    fn remove(&mut self, index: EntryIndex) {
        self.collect_counts(index);
        self.remove_with_counts(index);
    }

    fn remove_with_counts(&mut self, index: EntryIndex) {
        self.note_removed_level(index);
        self.eviction.note_removed(self.entries.all(), index);
        self.entries.remove(index);
    }

    /// Applies a grant of `cost` tokens to the entry at `index`, and lists the key to be reported to peers.
    ///
    /// The slice pays `paid` of the cost. `levels` are the entry's levels before the grant. The `summary` says how
    /// many nodes may have granted beyond their slices, which bounds the debt that such grants explain.
    #[inline(always)]
    pub fn grant(
        &mut self,
        index: EntryIndex,
        cost: u64,
        paid: Amount,
        levels: Levels,
        summary: ClusterSummary,
        now: Now,
    ) {
        let timing = self.timing(index);
        self.note_unsaved(index);
        let entry = &mut self.entries[index];
        let has_begun_window = cost > 0 && entry.begin_window(now);
        if has_begun_window && self.clustered {
            // report the new window at once, so that the peers don't begin windows of their own
            self.dirty.add(entry.key(), Urgency::Urgent);
        }
        let before = entry.grant(cost, paid, levels, timing, summary, now);
        if self.clustered {
            self.dirty.note_grant(entry, levels.total, before, cost, summary.members);
        }
    }

    /// Resets the count at `index` under that `mark`. `stage` is as for [`Entry::make_reset`].
    pub fn reset(&mut self, index: EntryIndex, mark: u64, stage: Option<Nanos>, now: Now) {
        let key = self.at(index, now).key();
        if stage.is_some() {
            self.metered().cancel_for_reset(index, mark, now);
        }
        self.entries[index].repeat_reset(mark, stage, now);
        self.note_urgent(key);
    }

    /// Notes that the key's counts have changed, and lists the key to be reported with the next tick.
    pub fn note_urgent(&mut self, key: KeyId) {
        if let Some(index) = self.index_of(key) {
            self.note_changed(index);
        }
        if self.clustered {
            self.dirty.add(key, Urgency::Urgent);
        }
    }

    /// Adds a step of a recount. Each entry applies the step to its slice when it is next used.
    pub fn apply_step(&mut self, step: Step) {
        if self.steps.taken().is_multiple_of(Steps::MISSED_MAX / 2) {
            // An entry must not miss more than `MISSED_MAX` steps. So after every half of that many, all entries are
            // made due, and the sweep brings them up to date. Those that it has not reached since the previous time are
            // updated here.
            for index in self.indices() {
                if self.has_woken_all && self.entries.is_awake(index) {
                    self.at(index, step.at);
                }
            }
            self.entries.wake_all();
            self.has_woken_all = true;
        }
        if step.change.closes() {
            // a recount has begun, and will bring back the shares that were lost with evicted entries
            self.needs_recount = false;
        }
        if step.divides_all() {
            self.eviction.forget_moved();
        }
        self.steps.push(step);
    }

    /// Removes all entries, to make room for the copy of another table.
    pub fn take_entries(&mut self, now: Now) -> TakenEntries {
        self.metering.begin_copy(now);
        self.dirty = DirtyKeys::default();
        self.surplus = Vec::new();
        self.eviction = Eviction::default();
        self.peeks = Peeks::default();
        self.entries.take()
    }
}
