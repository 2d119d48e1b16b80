//! A node's state for one key: what is left of the whole limit, and the node's own part of it.
//!
//! An entry has two gauges. The *level* says how many tokens are left of the whole limit, after all grants and refunds
//! that this node knows of. The *slice* is the part of the limit that this node may grant without asking its peers.
//! [`crate::table`] says where the other terms are defined.

mod counts;
mod credit;
mod definition;
mod division;
mod fields;
mod flags;
mod lapse;
mod late;
mod level;
mod merge;
mod metering;
mod old_debt;
mod recount;
mod report;
mod reset;
mod roll;
mod slots;
mod store;
mod transfer;
mod unsliced;
mod window;

use std::sync::{Arc, LazyLock};

use arcstr::ArcStr;

use self::credit::Credit;
use self::definition::Parked;
use self::division::Division;
pub use self::flags::Flag;
use self::flags::Flags;
pub use self::lapse::Lapse;
pub use self::level::Timing;
pub use self::merge::Received;
use self::metering::History;
pub use self::store::AtStore;
use super::Denials;
use crate::crdt::reset::Reset;
use crate::crdt::{Counter, Pending};
use crate::escrow::share::Share;
use crate::escrow::{Search, Slice, Steps};
use crate::model::algorithm::Gauge;
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::{Origin, Rule, TallyId};
use crate::model::time::{Instant, Nanos, Now, WallNanos};
use crate::store::Account;

/// A key's state. It fills exactly two cache lines, because cache misses take most of a check's time in a large table.
#[derive(Clone, Debug)]
#[repr(align(64))]
pub struct Entry {
    key: KeyId,
    rule: Arc<Rule>,
    text: Option<ArcStr>,
    slice: Slice,
    /// What is left of the whole limit after all grants and refunds that this node knows of.
    level: Gauge,
    granted: u64,
    denials: Denials,
    /// The tokens that this node has granted since it last reported the key to its peers. They all belong to the
    /// current part of the window.
    unreported: u32,
    tally: TallyId,
    /// How many steps of recounts the entry has applied, modulo 256. See [`Steps::taken`].
    steps_taken: u8,
    flags: Flags,
    shared: Option<Box<Shared>>,
}

const _: () = assert!(size_of::<Entry>() <= 128);

/// State of a key that only nodes with peers or with a central store need, and the key's earlier periods.
#[derive(Clone, Debug, Default)]
struct Shared {
    counter: Counter,
    /// The granted tokens that this node has reported while a peer was silent, and which that peer may therefore have
    /// missed.
    unheard: u32,
    /// When this node last reported counts of the key.
    reported: Instant,
    /// Whether the key is on the shard's list of keys with a borrowed share.
    has_surplus: bool,
    /// Whether the clock was set back, and has taken this metered key into a period that already had usage.
    is_reopened: bool,
    /// Whether the next report must begin a new cell. The current cell was begun before the key became metered, so a
    /// peer may have assigned it to another period.
    begins_cell: bool,
    search: Option<Box<Search>>,
    cold: Option<Box<ColdState>>,
    history: History,
}

/// State that few keys need.
#[derive(Clone, Debug, Default)]
struct ColdState {
    /// This node's unreported tokens that don't fit into [`Entry::unreported`], such as refunds and the grants of
    /// earlier parts of the window.
    pending: Vec<Pending>,
    reset: Reset,
    /// The wall-clock time at which a request last switched this metered key to another plan. See
    /// [`crate::cluster::wire::Name::named_at`].
    named_at: WallNanos,
    division: Division,
    /// The share with which the slice was made after a rule without slices, unless that was the usual one.
    first_share: Option<Share>,
    credit: Credit,
    /// For a bucket that has been in real debt or was parked, the instant at which it is full again. Until then, the level
    /// is trusted without a tolerance, see `Entry::doubt`.
    owes_until: Instant,
    lapse: Option<Box<Lapse>>,
    /// What the slice lacks, if a lower rate or burst has left it in debt.
    old_debt: Option<Box<Lapse>>,
    /// The gauges for other windows that the key's requests have defined.
    parked: Vec<Parked>,
    /// Beside parked windows, `Entry::granted` without the unreported grants under the current window.
    granted_before: u64,
    /// What the node knows of the key's state in a central store, and has yet to sync to that store.
    account: Option<Box<Account>>,
    /// At a node without peers, the tokens refunded since the entry was made. A node with peers keeps its refunds in
    /// the PN-counter instead.
    refunded: u64,
    /// At a node without peers, `Entry::granted` when the key was last banned under a limit whose bans grow.
    granted_at_ban: u64,
    /// At a node without peers, whether a central store has shown a grant since that ban, or since the entry was made.
    has_grant_at_store: bool,
}

impl ColdState {
    fn is_empty(&self) -> bool {
        let Self {
            pending,
            reset,
            named_at,
            division,
            first_share,
            credit,
            owes_until,
            lapse,
            old_debt,
            parked,
            granted_before: _,
            account,
            refunded,
            granted_at_ban,
            has_grant_at_store,
        } = self;
        let has_counts = !pending.is_empty() || !division.is_empty() || !credit.is_empty() || *refunded > 0;
        account.is_none()
            && first_share.is_none()
            && lapse.is_none()
            && old_debt.is_none()
            && parked.is_empty()
            && *granted_at_ban == 0
            && !has_grant_at_store
            && !has_counts
            && reset.mark() == 0
            && *named_at == 0
            && *owes_until == Instant::START
    }
}

/// The tokens left under a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    /// What this node may grant.
    pub own: Amount,
    /// What is left of the whole limit, as far as this node knows.
    pub total: Amount,
}

impl Levels {
    /// Whole tokens left of the whole limit; 0 if in debt.
    pub fn remaining(self) -> u64 {
        u64::try_from(self.total.floor()).unwrap_or(0)
    }
}

impl Entry {
    /// Creates the state of a key that has had no entry, and so has all its tokens. `share` is the share of the key
    /// that the last recount has given this node.
    pub fn new(key: KeyId, rule: Arc<Rule>, share: Share, steps: &Steps, now: Now) -> Self {
        let begun = if steps.closed(&rule).is_some() { steps.division_for(&rule).0.at } else { now };
        let mut entry = Self {
            level: Gauge::full(&rule, rule.whole(), now),
            slice: Slice::full(&rule, share, begun),
            key,
            rule,
            text: None,
            granted: 0,
            denials: Denials::default(),
            unreported: 0,
            tally: 0,
            steps_taken: steps.taken(),
            flags: Flags::default(),
            shared: None,
        };
        if steps.closed(&entry.rule).is_some() {
            let rule = Arc::clone(&entry.rule);
            steps.since_division(&rule).for_each(|step| entry.apply_step(step));
        }
        entry
    }

    /// Allocates the state that a node with peers needs.
    pub fn make_shared(&mut self) {
        self.shared.get_or_insert_default();
        self.flags.set(Flag::Clustered, true);
    }

    /// Frees the state that few keys need, if it holds nothing.
    pub fn shrink(&mut self) {
        if let Some(shared) = &mut self.shared {
            shared.cold.take_if(|cold| cold.is_empty());
        }
    }

    fn cold_if_any(&mut self) -> Option<&mut ColdState> {
        self.shared.as_mut()?.cold.as_deref_mut()
    }

    fn cold(&self) -> Option<&ColdState> {
        self.shared.as_ref()?.cold.as_deref()
    }

    fn cold_mut(&mut self) -> &mut ColdState {
        self.shared.get_or_insert_default().cold.get_or_insert_default()
    }

    /// The search for tokens at peers.
    pub fn search(&self) -> &Search {
        static NONE: LazyLock<Search> = LazyLock::new(Search::default);
        self.shared.as_ref().and_then(|shared| shared.search.as_deref()).unwrap_or(&NONE)
    }

    pub fn search_mut(&mut self) -> &mut Search {
        self.shared.get_or_insert_default().search.get_or_insert_default()
    }

    /// See [`Search::note_count`].
    fn note_count_in_search(&mut self, amount: Amount, now: Instant) {
        if let Some(search) = self.shared.as_mut().and_then(|shared| shared.search.as_mut()) {
            search.note_count(amount, &self.rule, now);
        }
    }

    /// See [`Search::forget_results`].
    fn forget_search_results(&mut self) {
        if let Some(search) = self.shared.as_mut().and_then(|shared| shared.search.as_mut()) {
            search.forget_results();
        }
    }

    /// Sets whether the key is on the shard's list of keys with a borrowed share, and returns the previous value.
    pub fn set_has_surplus(&mut self, has_surplus: bool) -> bool {
        std::mem::replace(&mut self.shared.get_or_insert_default().has_surplus, has_surplus)
    }

    /// The capacity that this node grants from.
    #[inline]
    pub fn capacity(&self) -> Amount {
        if self.rule.is_sliced() { self.slice.capacity(&self.rule) } else { self.rule.whole() }
    }

    #[inline(always)]
    pub fn levels(&self, now: Now) -> Levels {
        let total = self.known().level(&self.rule, self.rule.whole(), now);
        Levels { own: if self.rule.is_sliced() { self.slice.level(&self.rule, now) } else { total }, total }
    }

    /// The time until this node may grant `amount` without asking.
    pub fn wait_for(&self, amount: Amount, now: Now) -> Nanos {
        if !self.rule.is_sliced() {
            return self.wait_for_level(amount, now);
        }

        let wait = |amount| self.slice.wait_for(&self.rule, now, amount);
        let in_slice = |lapse| Lapse { tokens: self.lapsing_in_slice(now), ..lapse };
        match self.lapse().map(in_slice).or_else(|| self.old_debt()) {
            Some(lapse) if amount <= self.capacity() => lapse.shorten(wait(amount), wait(amount - lapse.tokens), now),
            _ => wait(amount),
        }
    }

    /// The time until the whole limit has `amount` left.
    #[inline(always)]
    pub fn wait_for_level(&self, amount: Amount, now: Now) -> Nanos {
        let wait = self.known().wait_for(&self.rule, self.rule.whole(), now, amount);
        if self.flags.has(Flag::MoreGauges) { self.shorten_by_lapse(wait, amount, now) } else { wait }
    }

    /// Sets [`Flag::MoreGauges`] according to the entry's state.
    fn note_gauges(&mut self) {
        let has_more = self.cold().is_some_and(|cold| {
            let is_stored = cold.account.as_ref().is_some_and(|account| account.level().is_some());
            let has_lapse = cold.lapse.is_some() || cold.old_debt.is_some();
            is_stored || cold.division.has_level() || has_lapse || !cold.parked.is_empty()
        });
        self.flags.set(Flag::MoreGauges, has_more);
    }

    /// The gauge for the whole limit, according to the counts that this node knows.
    pub const fn level(&self) -> &Gauge {
        &self.level
    }

    /// The gauge that best describes the whole limit. That is the central store's if the entry has one, and otherwise
    /// the level that follows from the counts.
    #[inline]
    pub fn known(&self) -> &Gauge {
        if self.flags.has(Flag::MoreGauges) { self.stored().unwrap_or(&self.level) } else { &self.level }
    }

    /// Switches the entry to another rule, which has been the key's since the wall-clock time `since`.
    ///
    /// The slice keeps its share. Used tokens stay used, unless they are metered and the new rule has shorter periods
    /// or is not metered. In that case they remain in the row of the old period.
    ///
    /// Does nothing if `rule` counts nothing, or if only one of the two rules is a concurrency limit.
    pub fn set_rule(&mut self, rule: Arc<Rule>, since: WallNanos, now: Now) {
        if !rule.can_replace(&self.rule) {
            return;
        }
        if self.rule.is_metered() || rule.is_metered() {
            return self.metered().change_metered_rule(&rule, since, now);
        }
        let would_shorten_window = rule.window() < self.rule.window() && self.level.span_left(now) > Nanos::ZERO;
        if would_shorten_window {
            // A request that defines an expiring counter with a shorter period does not shorten the running window.
            // This matches the option `ENX` of Redis's `INCREX`.
            self.convert(rule.with_period_of(&self.rule).map_or(rule, Arc::new), now);
        } else {
            self.convert(rule, now);
        }
    }

    /// Replaces the rule, and converts all gauges to it. The usage so far goes into the window that is current under
    /// the new rule. If the rule differs from the old one, a central store's level and the throttle are dropped.
    ///
    /// For example, a key has used 30 tokens of 100/h when its limit becomes 50/min. The 30 tokens now count in the
    /// current minute, and 20 are left. A bucket that is left in debt gets a [`Lapse`].
    ///
    /// `rule` is taken as it is, so it must include any top-up that the key is to keep.
    pub fn convert(&mut self, rule: Arc<Rule>, now: Now) {
        if *rule == *self.rule {
            self.rule = rule;
            return;
        }

        self.forget_stored();
        let full_in = self.wait_for_level(self.rule.whole(), now);
        let before = std::mem::replace(&mut self.rule, rule);

        // Convert the copy of the level that a recount is about to divide.
        let cold = self.shared.as_mut().and_then(|shared| shared.cold.as_mut());
        if let Some(next) = cold.and_then(|cold| cold.division.level_mut()) {
            next.convert((&before, &self.rule), (before.whole(), self.rule.whole()), now);
        }

        // Convert what is left in the whole cluster.
        let (counted_under, full_in) = self.exchange_gauges(&before, full_in, now);
        self.level.convert((&counted_under, &self.rule), (counted_under.whole(), self.rule.whole()), now);
        if !before.has_same_parts(&self.rule) {
            // the counts are labelled with the old rule's windows
            self.convert_parts(self.part());
        }

        self.convert_estimates(&before);

        // Convert this node's part of the limit. If the old rule had no slices, derive it from the level.
        if counted_under.is_sliced() {
            self.slice.convert(&counted_under, &self.rule, now);
        } else {
            self.make_slice(now);
        }
        self.share_window();

        // a ban or a switch leaves a lapse as it is
        let is_same_bucket = before.rate() == self.rule.rate() && before.whole() == self.rule.whole();
        if !is_same_bucket || before.algorithm() != self.rule.algorithm() {
            self.fill_within(full_in, now);
            if !self.is_slice_in_debt(now) {
                self.set_old_debt(None);
            }
            self.note_old_debt(&before, now);
        }
    }

    /// Adapts what this node has learned from its peers under the rule `before`, or drops it.
    fn convert_estimates(&mut self, before: &Rule) {
        // if definitions alternate, each request would otherwise search again
        let may_return = before.origin() == Origin::Inline && before.has_same_parts(&self.rule);
        let throttle = self.search().throttle().filter(|_| may_return).map(|old| old.converted(before, &self.rule));

        if !self.search().holds_for(&self.rule) {
            self.forget_search_results();
        }
        if self.search().throttle() != throttle.as_ref() {
            *self.search_mut().throttle_mut() = throttle;
        }
    }

    /// Whether all tokens are there, at this node and in the whole limit, and no expiring counter is running.
    pub fn is_full(&self, now: Now) -> bool {
        let levels = self.levels(now);
        let whole = self.rule.whole();
        let is_full_by_counts =
            || !self.flags.has(Flag::MoreGauges) || self.level.level(&self.rule, whole, now).covers(whole);
        levels.own.covers(self.capacity())
            && levels.total.covers(whole)
            && self.level.span_left(now) == Nanos::ZERO
            && is_full_by_counts()
            && self.parked_full_in(now) == Nanos::ZERO
    }

    /// Whether no search for tokens is running or requested, and a central store has heard all that it must about the
    /// key.
    pub fn is_answered(&self) -> bool {
        self.search().is_idle() && self.account().is_none_or(|account| account.is_settled(self.granted.cast_signed()))
    }
}
