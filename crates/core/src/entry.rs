//! A node's state for one key: its slice of the limit, and what it knows of the rest.

mod central;
mod denial;
mod shares;

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, LazyLock};

use arcstr::ArcStr;

pub use self::denial::Denial;
pub use self::shares::still_missing;
use crate::account::Account;
use crate::algorithm::{Meter, TOKEN};
use crate::counter::{Count, Slot};
use crate::demand::Demand;
pub use crate::key::KeyId;
use crate::limit::Rule;
use crate::policy::Search;
use crate::share::{Share, WHOLE, part_of};
use crate::time::{Nanos, Now};
use crate::untouched::Untouched;

/// A key's state. It fills exactly two cache lines, because cache misses take most of a check's time in a large table.
#[derive(Clone, Debug)]
#[repr(align(64))]
pub struct Entry {
    pub key: KeyId,
    pub rule: Arc<Rule>,
    /// The key's text. `None` until a request at this node names the key.
    pub text: Option<ArcStr>,
    /// This node's share of the limit.
    pub share: Share,
    /// The tokens in this node's slice, from which it grants.
    pub own: Meter,
    /// An estimate of the whole limit: the known grants of all nodes are taken from it. Used for `remaining`,
    /// snapshots, nodes that join, and under `on_partition = "continue"`.
    pub total: Meter,
    /// Tokens granted here since the entry was made.
    pub granted: u64,
    /// Requests denied here.
    pub denied: u32,
    /// Why and when the last of them was denied.
    pub last_denial: Option<Denial>,
    /// Tokens granted since the last report to peers.
    pub unreported: u32,
    pub demand: Demand,
    /// The tally that counts its requests.
    pub tally: u16,
    /// Whether the shard's list of keys to report contains it.
    pub has_news: bool,
    /// Whether [`Shared::reported`] counts instead of [`Self::total`], because a central store or a snapshot was the
    /// last to say how much is left. Other nodes may then have spent tokens that this node's slice still holds.
    pub is_reported: bool,
    pub shared: Option<Box<Shared>>,
}

const _: () = assert!(size_of::<Entry>() <= 128);

/// State of a key that only nodes with peers or with a central store need.
#[derive(Clone, Debug, Default)]
pub struct Shared {
    /// Where this node's counters began: granted and refunded. No count that it has sent earlier is larger.
    pub start: (u64, u64),
    /// Tokens refunded here.
    pub refunded: u64,
    /// For each peer: its counters, when they arrived, and its grants since it made its entry.
    pub counts: Vec<(Slot, Count, Nanos, u32)>,
    /// Whether the shard's list of borrowed keys contains it.
    pub has_surplus: bool,
    /// By how much the share grows once all members have confirmed the current list.
    pub growth: Share,
    /// Tokens without a share, beyond those of a key without an entry. They fill that growth or are handed over.
    pub gift: i64,
    /// When the key was reset last: milliseconds since the epoch, 0 for never.
    pub reset: u64,
    /// When the entry was made, on the same clock. Earlier resets have no effect on it.
    pub since: u64,
    /// The search for tokens at peers.
    pub search: LazySearch,
    /// Whether [`Self::reported`] comes from a snapshot.
    pub restored: bool,
    /// Granted tokens in reports that some peer may not have received, and when the last of them was sent.
    pub unheard: (u32, Nanos),
    /// What a central store has counted.
    pub account: Option<Box<Account>>,
    /// What is left of the whole limit, according to a central store or a snapshot.
    pub reported: Option<Box<Meter>>,
}

/// The meters of an entry before a grant.
pub struct SavedMeters(Meter, Meter, Option<Box<Meter>>);

/// A search that is allocated only when it begins, because most keys never lack tokens.
#[derive(Clone, Debug, Default)]
pub struct LazySearch(Option<Box<Search>>);

impl Deref for LazySearch {
    type Target = Search;

    fn deref(&self) -> &Search {
        static NONE: LazyLock<Search> = LazyLock::new(Search::default);
        self.0.as_deref().unwrap_or(&NONE)
    }
}

impl DerefMut for LazySearch {
    fn deref_mut(&mut self) -> &mut Search {
        self.0.get_or_insert_default()
    }
}

/// The tokens left under a key, in millionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    /// In this node's slice.
    pub own: i64,
    /// Of the whole limit, as far as this node knows.
    pub total: i64,
    /// Whether tokens are missing that no node has granted, because they were lost in a crash.
    pub is_lost: bool,
}

impl Levels {
    /// Whole tokens left of the whole limit; 0 if in debt.
    pub fn whole(self) -> u64 {
        u64::try_from(self.tokens()).unwrap_or(0)
    }

    /// The same, but negative if in debt.
    pub const fn tokens(self) -> i64 {
        // rounding in the slices must not cost a token in `remaining`
        (self.total + SLACK).div_euclid(TOKEN)
    }
}

/// A slice may lack this much and still grant, so that rounding of pieces and refills never costs a whole token. It
/// goes into debt by the difference, and later grants make up for that.
pub const SLACK: i64 = 20;
/// The estimate of the whole limit is corrected only by more than this. Smaller differences are rounding.
const ROUNDING: i64 = TOKEN / 1000;

impl Entry {
    /// The state of a key without an entry.
    pub fn new(key: KeyId, rule: Arc<Rule>, due_share: Share, untouched: &Untouched, now: Now) -> Self {
        let whole = rule.whole();
        // without slices, every node counts the whole limit
        let (share, own) =
            if rule.is_sliced() { (untouched.share, untouched.depleted(&rule, now)) } else { (WHOLE, None) };
        let own = own.unwrap_or_else(|| Meter::full(&rule, part_of(whole, share), now));
        let growth = due_share.saturating_sub(share);
        let shared = (growth > 0).then(|| Box::new(Shared { growth, ..Shared::default() }));
        Self {
            total: Meter::full(&rule, whole, now),
            key,
            rule,
            text: None,
            share,
            own,
            granted: 0,
            denied: 0,
            last_denial: None,
            unreported: 0,
            demand: Demand::default(),
            tally: 0,
            has_news: false,
            is_reported: false,
            shared,
        }
    }

    /// What [`Self::restore`] needs to undo a grant.
    pub fn saved(&self) -> SavedMeters {
        let reported =
            if self.is_reported { self.shared.as_ref().and_then(|shared| shared.reported.clone()) } else { None };
        SavedMeters(self.own.clone(), self.total.clone(), reported)
    }

    /// Undoes all grants since the meters were [saved](Self::saved).
    pub fn restore(&mut self, saved: SavedMeters) {
        (self.own, self.total) = (saved.0, saved.1);
        if let (Some(shared), Some(reported)) = (&mut self.shared, saved.2) {
            shared.reported = Some(reported);
        }
    }

    /// The capacity of this node's slice.
    #[inline]
    pub fn capacity(&self) -> i64 {
        part_of(self.rule.whole(), self.share)
    }

    #[inline(always)]
    pub fn levels(&self, now: Now) -> Levels {
        let capacity = self.capacity();
        let own = self.own.level(&self.rule, capacity, now);
        if self.share == WHOLE {
            return Levels { own, total: own, is_lost: false };
        }
        let whole = self.rule.whole();
        let total = self.known().level(&self.rule, whole, now);
        // the other nodes can't hold more than their capacity
        let most = if self.is_reported { total } else { own + whole - capacity };
        Levels { own, total: total.min(most), is_lost: total - most >= TOKEN }
    }

    /// The tokens that this slice must hold to grant `need`: it must leave its part of the reserve, and the queue of
    /// a leaky bucket must stay within `max_delay`.
    #[inline]
    pub fn needed(&self, need: i64, reserved: u64) -> i64 {
        let held = if reserved == 0 { 0 } else { part_of(reserved.cast_signed() * TOKEN, self.share) };
        let Some(most) = self.rule.spec().max_delay else { return need + held };
        let capacity = self.capacity();
        (need + held).max(capacity - self.rule.fill().refilled(capacity, most.min(self.rule.window())))
    }

    /// The meter that best describes the whole limit.
    #[inline]
    pub fn known(&self) -> &Meter {
        if self.share == WHOLE {
            return &self.own;
        }
        let reported = || self.shared.as_ref()?.reported.as_deref();
        if self.is_reported { reported().unwrap_or(&self.total) } else { &self.total }
    }

    /// See [`Meter::follow_clock`].
    pub fn follow_clock(&mut self, now: Now) {
        self.own.follow_clock(&self.rule, now);
        self.total.follow_clock(&self.rule, now);
    }

    /// Takes `amount` from this node's slice, which holds `own` now.
    #[inline(always)]
    pub fn spend(&mut self, now: Now, own: i64, amount: i64) {
        let capacity = self.capacity();
        if self.shared.is_some() {
            self.spend_total(now, amount);
        }
        self.own.spend(&self.rule, capacity, now, own, amount);
        if self.is_reported {
            self.set_reported(now, self.levels(now).total.saturating_sub(amount));
        }
    }

    /// Records how much is left of the whole limit according to a central store. [`Self::total`] stays as it is,
    /// because the peers will report the same grants.
    pub fn set_reported(&mut self, now: Now, level: i64) {
        let whole = self.rule.whole();
        let reported = self
            .shared
            .get_or_insert_default()
            .reported
            .get_or_insert_with(|| Meter::full(&self.rule, whole, now).into());
        reported.set(&self.rule, whole, now, level);
        self.is_reported = true;
    }

    /// Lowers the estimate of the whole limit by the tokens that a node has granted.
    #[inline(always)]
    pub fn spend_total(&mut self, now: Now, amount: i64) {
        let whole = self.rule.whole();
        let level = self.total.level(&self.rule, whole, now);
        self.total.spend(&self.rule, whole, now, level, amount);
    }

    /// Raises the estimate of the whole limit by the tokens that a node has refunded.
    pub fn return_total(&mut self, now: Now, amount: i64) {
        self.total.give_back(&self.rule, self.rule.whole(), now, amount);
    }

    /// Gives tokens back to this node's slice, and returns how much fits.
    pub fn give_back(&mut self, now: Now, amount: i64) -> i64 {
        let capacity = self.capacity();
        self.own.give_back(&self.rule, capacity, now, amount)
    }

    /// Lowers the estimate of the whole limit to `level`, if it is higher.
    pub fn lower_total(&mut self, now: Now, level: i64) {
        let (whole, is_sliced) = (self.rule.whole(), self.rule.is_sliced());
        let meter = if is_sliced { &mut self.total } else { &mut self.own };
        if level.saturating_add(ROUNDING) < meter.level(&self.rule, whole, now) {
            meter.set(&self.rule, whole, now, level);
        }
    }

    /// Fills the key again, as every node does after a reset.
    pub fn fill(&mut self, now: Now) {
        self.is_reported = false;
        let capacity = self.capacity();
        self.own.set(&self.rule, capacity, now, capacity);
        self.total = Meter::full(&self.rule, self.rule.whole(), now);
    }

    /// Changes this node's share, and adds `amount` to its slice. A negative amount goes to other nodes.
    pub fn set_share(&mut self, share: Share, amount: i64, now: Now) {
        let (from, to) = (self.capacity(), part_of(self.rule.whole(), share));
        self.own.resize(&self.rule, from, to, now, amount);
        self.share = share;
    }

    /// Applies another rule. The number of used tokens and the share stay the same. `share` is the share of a key
    /// without an entry, for a limit that had no shares before.
    pub fn set_rule(&mut self, rule: Arc<Rule>, share: Share, now: Now) {
        if *self.rule == *rule {
            self.rule = rule;
            return;
        }
        if rule.rate().is_fixed() {
            // entries are never used under such a rule
            return;
        }
        let (levels, was_sliced) = (self.levels(now), self.rule.is_sliced());
        let (used, all) = (self.capacity() - levels.own, self.rule.whole() - levels.total);
        self.rule = rule;
        self.is_reported = false;
        if !self.rule.is_sliced() {
            self.share = WHOLE;
        } else if !was_sliced {
            self.share = share;
        }
        let remade = |capacity: i64, level: i64| {
            let mut meter = Meter::full(&self.rule, capacity, now);
            meter.set(&self.rule, capacity, now, level);
            meter
        };
        let (whole, capacity) = (self.rule.whole(), self.capacity());
        let total = whole - all;
        let own = if was_sliced && self.rule.is_sliced() { capacity - used } else { part_of(total, self.share) };
        (self.own, self.total) = (remade(capacity, own), remade(whole, total));
    }

    /// This node's cumulative counters as sent to peers: granted and refunded.
    pub fn counted(&self) -> (u64, u64) {
        let Some(shared) = &self.shared else { return (self.granted, 0) };
        (shared.start.0.saturating_add(self.granted), shared.start.1.saturating_add(shared.refunded))
    }

    /// Whether tokens were granted or refunded here since the entry was made.
    pub fn has_counted(&self) -> bool {
        self.granted > 0 || self.shared.as_ref().is_some_and(|shared| shared.refunded > 0)
    }

    /// Whether dropping the entry loses nothing: its share is `due_share`, it is full, and nothing is pending.
    pub fn is_idle(&self, due_share: Share, untouched: &Untouched, now: Now) -> bool {
        let (due_share, full) = match self.rule.is_sliced() {
            true => (due_share, untouched.level(&self.rule, now)),
            false => (WHOLE, self.rule.whole()),
        };
        let levels = self.levels(now);
        let is_answered = |s: &Shared| s.account.as_ref().is_none_or(|account| account.questions == 0);
        let is_quiet = |s: &Shared| s.growth == 0 && s.gift == 0 && s.search.is_idle() && is_answered(s);
        let is_quiet = self.shared.as_ref().is_none_or(|shared| is_quiet(shared));
        self.share == due_share
            && (self.unreported == 0 || !self.has_news)
            && is_quiet
            && levels.own + SLACK >= full
            // after a crash and a reset, it holds more than a key without an entry
            && levels.own <= full + ROUNDING
            && levels.total + SLACK >= self.rule.whole()
    }
}
