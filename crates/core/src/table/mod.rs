//! One shard of the table: keys and their entries, up to a fixed number.

mod cursor;
mod entries;
mod entry;
mod eviction;
mod index;
mod news;
mod periods;
mod sweep;
mod tallies;
mod upkeep;
mod usage;

use std::borrow::Cow;
use std::sync::Arc;

pub use self::cursor::Cursor;
use self::entries::Entries;
pub use self::entry::{Copied, Denial, Entry, LastReset, Levels, Reporter, Timing};
use self::eviction::Eviction;
pub use self::news::{News, Urgency};
use self::periods::LeftPeriods;
pub use self::sweep::Sweep;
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
/// A method that takes the time touches the entry that it returns, see [`Entry::touch`].
#[derive(Debug)]
#[repr(C)]
pub struct Shard {
    /// Counts by limit.
    pub tallies: Tallies,
    /// Whether the node has peers.
    clustered: bool,
    /// Whether a level may have changed since this was last reset.
    pub has_changed: bool,
    entries: Entries,
    steps: Steps,
    /// Keys with counts to report to peers.
    pub news: News,
    entries_max: usize,
    /// Keys of which this node has borrowed a share.
    pub surplus: Vec<KeyId>,
    eviction: Eviction,
    periods: LeftPeriods,
    /// The value of [`crate::counts::Runs::folds`] at the last sweep.
    folds: u32,
    /// Whether the sweep under way folds slots.
    must_fold: bool,
    /// Whether a step has made all entries due.
    has_woken_all: bool,
    /// The rules.
    pub catalog: Arc<Catalog>,
    /// The number of evicted entries that held information.
    pub evictions: u64,
    /// Whether an eviction has dropped a share, which only a recount brings back.
    pub needs_recount: bool,
}

impl Shard {
    /// Empty, for at most `entries_max` keys.
    pub fn new(catalog: Arc<Catalog>, entries_max: usize, clustered: bool) -> Self {
        Self {
            tallies: Tallies::new(catalog.tally_names().len()),
            clustered,
            has_changed: false,
            entries: Entries::new(),
            steps: Steps::new(if clustered { 0 } else { WHOLE }),
            news: News::default(),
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

    /// Keys in it.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether another key would evict one.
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

    /// The timing of a count of this node under the entry at `place`.
    #[inline]
    pub fn timing(&self, place: usize) -> Timing {
        Timing::of_own(self.steps.closed(), &self.entries[place])
    }

    /// The index of the key's entry. Valid until an entry is added or removed.
    #[inline]
    pub fn place(&self, key: KeyId) -> Option<usize> {
        self.entries.find(key)
    }

    /// The entry at an index.
    #[inline(always)]
    pub fn at(&mut self, place: usize, now: Now) -> &mut Entry {
        let entry = &mut self.entries[place];
        entry.touch(&self.steps, now);
        entry
    }

    /// The entry at an index, which has been touched since the shard was locked.
    #[inline(always)]
    pub fn at_touched(&mut self, place: usize) -> &mut Entry {
        &mut self.entries[place]
    }

    /// The key's entry. The next sweep visits it.
    #[inline]
    pub fn find(&mut self, key: KeyId, now: Now) -> Option<&mut Entry> {
        let place = self.place(key)?;
        self.entries.wake(place);
        Some(self.at(place, now))
    }

    /// The key's entry as it is, for a level that no recount changes.
    pub fn entry(&self, key: KeyId) -> Option<&Entry> {
        self.place(key).map(|place| &self.entries[place])
    }

    /// The key's entry, for what depends on neither its counts nor its slice.
    pub fn find_untouched(&mut self, key: KeyId) -> Option<&mut Entry> {
        self.place(key).map(|place| &mut self.entries[place])
    }

    /// The state of a key without an entry.
    pub fn absent(&self, key: KeyId, rule: Arc<Rule>, now: Now) -> Entry {
        let share = if self.eviction.has_moved(key) { 0 } else { self.usual_share(key, &rule) };
        let tally = self.catalog.tally(&rule);
        let mut entry = Entry::new(key, rule, share, &self.steps, now);
        entry.tally = tally;
        entry
    }

    /// Whether the entry at `place` is known to have the rule of `limit`. That rule is neither blocked nor unlimited,
    /// and the key is not banned.
    #[inline(always)]
    pub fn has_rule(&self, place: usize, limit: LimitRef<'_>) -> bool {
        let entry = &self.entries[place];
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
        match self.place(id).filter(|place| self.has_rule(*place, limit)) {
            Some(place) => Ok(Cow::Borrowed(&self.entries[place].rule)),
            None => self.catalog.rule(limit, key, now),
        }
    }

    /// The plan that the last check of a key has named, if the limit still has it.
    pub fn last_plan(&self, id: KeyId, limit: LimitRef<'_>) -> Option<Arc<str>> {
        let plan = self.entry(id).or_else(|| self.entry(id.of_slots()))?.rule.asked_plan()?;
        self.catalog.limits.find(limit.name())?.find_plan(plan).map(|_| Arc::clone(plan))
    }

    /// Returns the index of the entry for a request at this node, and makes the entry if there is none. It gets the
    /// rule of the request or of the configuration, which must be neither blocked nor unlimited.
    ///
    /// # Errors
    /// [`CheckError::UnknownLimit`].
    pub fn locate(&mut self, id: KeyId, limit: LimitRef<'_>, key: &str, now: Now) -> Result<usize, CheckError> {
        self.locate_and(id, limit, key, now, |_| {})
    }

    /// Like [`Self::locate`]. Passes the entry to `visit` if it may have got another rule.
    pub fn locate_and(
        &mut self,
        id: KeyId,
        limit: LimitRef<'_>,
        key: &str,
        now: Now,
        visit: impl FnOnce(&mut Entry),
    ) -> Result<usize, CheckError> {
        let known = self.place(id);
        if let Some(place) = known.filter(|place| self.has_rule(*place, limit)) {
            return Ok(place);
        }
        let rule = self.catalog.rule(limit, key, now)?.into_owned();
        debug_assert!(!rule.rate().is_fixed());
        let tally = self.catalog.tally(&rule);
        let place = known.unwrap_or_else(|| self.insert(id, Arc::clone(&rule), now));
        self.note_changed(place);
        let entry = self.at(place, now);
        entry.set_rule(rule, now);
        entry.tally = tally;
        entry.text.get_or_insert_with(|| key.into());
        visit(entry);
        Ok(place)
    }

    /// Returns the entry for a message of a peer or for a snapshot, and makes it if there is none.
    pub fn entry_for(&mut self, key: KeyId, rule: &Arc<Rule>, now: Now) -> &mut Entry {
        let place = self.place(key).unwrap_or_else(|| self.insert(key, Arc::clone(rule), now));
        self.note_changed(place);
        let Entry { rule: own, text, .. } = &self.entries[place];
        let is_other = (own.rate(), own.capacity()) != (rule.rate(), rule.capacity());
        let has_new_plan = is_other && text.as_ref().is_some_and(|key| self.catalog.has_choice(own, key, now));
        let entry = self.at(place, now);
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

    /// Lets the next sweep visit an entry.
    pub fn wake(&mut self, place: usize) {
        self.entries.wake(place);
    }

    /// Notes that the level of an entry may change in another way than by a grant.
    fn note_changed(&mut self, place: usize) {
        self.entries.wake(place);
        self.has_changed = true;
    }

    fn insert(&mut self, key: KeyId, rule: Arc<Rule>, now: Now) -> usize {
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

    fn remove(&mut self, place: usize) {
        self.eviction.note_removed(&self.entries[place].rule);
        self.entries.remove(place);
    }

    fn evict(&mut self, now: Now) {
        let portion = Arc::clone(self.portion());
        let is_usual = |entry: &Entry| entry.slice.share() == portion.share(entry.key, &entry.rule);
        let place = self.eviction.choose(&self.entries, is_usual, now);
        let entry = self.at(place, now);
        let (key, has_moved, is_full) = (entry.key, !is_usual(entry), entry.is_full(now));
        self.evictions += u64::from(!is_full);
        if has_moved {
            self.eviction.note_moved(key, self.entries_max);
            self.needs_recount = true;
        }
        self.remove(place);
    }

    /// Counts a grant of `cost` tokens under the entry at `place`, and notes the key to be reported to peers. The slice
    /// pays `paid`. `levels` are the entry's levels before the grant.
    #[inline(always)]
    pub fn grant(&mut self, place: usize, cost: u64, paid: Amount, levels: Levels, now: Now) {
        let (timing, members) = (self.timing(place), self.portion().members());
        self.has_changed = true;
        let entry = &mut self.entries[place];
        if cost > 0 && entry.begin_window(now) && self.clustered {
            // the peers should not begin windows of their own
            self.news.add(entry.key, Urgency::Urgent);
        }
        let before = entry.grant(cost, paid, levels, timing, members, now);
        if self.clustered {
            self.news.note_grant(entry.key, &entry.rule, before, cost);
        }
    }

    /// Notes that the key's counts have changed, and are to be reported with the next tick.
    pub fn note_urgent(&mut self, key: KeyId) {
        if let Some(place) = self.place(key) {
            self.note_changed(place);
        }
        if self.clustered {
            self.news.add(key, Urgency::Urgent);
        }
    }

    /// Applies a step of a recount to all slices.
    pub fn take_step(&mut self, step: Step) {
        if self.steps.taken().is_multiple_of(Steps::MISSED_MAX / 2) {
            // the sweep touches all entries in time, unless it has fallen behind by this many steps
            for place in 0..self.len() {
                if self.has_woken_all && self.entries.is_awake(place) {
                    self.at(place, step.at);
                }
            }
            self.entries.wake_all();
            self.has_woken_all = true;
        }
        if step.change == Change::Divide {
            self.eviction.forget_moved();
        }
        self.steps.push(step);
    }

    /// Removes all entries.
    pub fn take_entries(&mut self) -> Vec<Entry> {
        (self.news, self.surplus, self.eviction) = Default::default();
        self.entries.take()
    }
}
