//! Tells a key's [`Account`] what the node has counted, and takes over the level that a central store reports.

use std::sync::Arc;

use super::{Entry, Flag};
use crate::algorithm::{Meter, Span};
use crate::amount::Amount;
use crate::limit::Rule;
use crate::store::{Account, Debt, Doubt, Episode, KeyCounts, StoreQuery, StoreUsage, Unreported, receipt_part};
use crate::time::{Instant, Nanos, Now};

/// A key's entry, for the steps that only a central store needs.
#[derive(Debug)]
pub struct AtStore<'a>(pub &'a mut Entry);

impl Entry {
    pub fn account(&self) -> Option<&Account> {
        self.cold()?.account.as_deref()
    }

    /// Passes the key's account and this node's grants to `edit`, if the key has an account.
    pub fn edit_account<T>(&mut self, edit: impl FnOnce(&mut Account, i64) -> T) -> Option<T> {
        let granted = self.granted.cast_signed();
        Some(edit(self.cold_if_any()?.account.as_deref_mut()?, granted))
    }

    /// What is left of the whole limit according to a central store. Other nodes may then have spent tokens that this
    /// node's slice still holds.
    pub fn stored(&self) -> Option<&Meter> {
        self.cold().filter(|_| self.flags.has(Flag::MoreMeters))?.account.as_ref()?.level()
    }

    /// Drops the store's level, so that decisions rest on the counts again.
    pub fn forget_stored(&mut self) {
        if self.flags.has(Flag::MoreMeters) {
            self.edit_account(|account, _| account.drop_level());
            self.flags.set(Flag::MoreMeters, self.cold().is_some_and(|cold| cold.division.has_level()));
            self.edit_account(|account, _| account.set_adopted(false));
        }
    }
}

impl AtStore<'_> {
    /// The key's account in this episode, as it is or as it would begin. `heard` is when the peer that has been silent
    /// the longest sent its last message.
    fn account_in(&self, episode: &Episode, heard: Instant, now: Now) -> Account {
        if let Some(account) = self.0.account().filter(|account| account.is_of(episode)) {
            return account.clone();
        }
        // grants that the peers know of are in every node's total, so only unreported grants are owed
        let unheard = self.0.shared.as_ref().filter(|shared| shared.reported >= heard).map(|shared| shared.unheard);
        let unheard = self.0.unreported().granted.saturating_add(unheard.unwrap_or(0).into());
        // a part of a token counts as a whole one, so that the store never grants too much
        let missing = (self.0.capacity() - self.0.levels(now).own).ceil();
        let unreported = Unreported { tokens: unheard.min(missing), mark: self.0.reset().mark() };
        Account::begin(self.0.account(), episode, unreported, self.0.granted.cast_signed(), now)
    }

    /// Begins the key's account in this episode, unless it has one.
    pub fn open_account(&mut self, episode: &Episode, heard: Instant, now: Now) -> &mut Account {
        let account = self.account_in(episode, heard, now);
        let own = self.0.cold_mut().account.get_or_insert_default();
        **own = account;
        own
    }

    /// See [`Account::complete_query`].
    pub fn complete_query(&mut self, query: &mut StoreQuery, heard: Instant, now: Now) {
        let own = KeyCounts {
            known: StoreUsage::of(self.0.known(), &self.0.rule, now),
            used: (self.0.rule.whole() - self.0.levels(now).total).ceil(),
            is_stored: self.0.stored().is_some(),
            missing: self.0.missing(now).ceil(),
            missing_before_refunds: self.0.missing_before_refunds(now).ceil(),
            has_refunds: self.0.counter().has_refunds(),
            part: self.0.part(),
            reset: self.0.reset(),
        };
        let (periods, running) = (self.0.periods(), self.0.running());
        query.resting = periods.resting(running, now).chain(periods.moved_elsewhere(running)).collect();
        let (rule, granted) = (Arc::clone(&self.0.rule), self.0.granted.cast_signed());
        self.open_account(&query.episode, heard, now).complete_query(query, &rule, &own, granted, now);
    }

    /// Whether the store has to hear of the key although no request may come for it. It has to if this node owes it
    /// something. It also has to if it may have lost a response that it has given since `lost`.
    pub fn must_report(&self, episode: &Episode, heard: Instant, lost: Option<Instant>, now: Now) -> bool {
        let may_be_lost = self.0.account().zip(lost).is_some_and(|(account, lost)| account.may_be_lost(lost));
        let account = self.account_in(episode, heard, now);
        let owed = account.owed(self.0.granted.cast_signed());
        let is_owed = owed < 0 || owed > 0 && (!self.0.is_full(now) || self.0.counter().has_refunds());
        account.is_urgent() || may_be_lost && self.0.rule.is_slow() || is_owed
    }

    /// The store's usage as a meter, with what this node still owes the store. `wall` is the store's clock.
    pub fn meter_of(&self, used: StoreUsage, wall: u64, now: Now) -> Meter {
        let owed = self.0.account().map_or(0, |account| {
            // a node without peers replaces its count with this meter, which must not undo an import
            let imported = if self.0.flags.has(Flag::Clustered) { 0 } else { account.imported() };
            account.uncounted(self.0.granted.cast_signed()).wrapping_add(imported)
        });
        // an expiring counter tells the time that is left, so it does not depend on the store's clock
        let wall = if self.0.level.span().is_some() { now.wall } else { wall };
        used.less(-owed).meter(&self.0.rule, Now { wall, ..now })
    }

    /// Adopts the store's meter of the whole limit. Only valid while the store is the only source of information about
    /// the other nodes.
    ///
    /// A node with peers keeps its level, because the peers will report the same grants. If the store has granted more
    /// than its slice held, the slice goes into debt. The debt is at most what the peers' slices can hold, because
    /// refilled tokens need no repayment. If the store has granted less, the slice of a fast bucket keeps only its share
    /// of the level. The peers have spent the other tokens, and this node would grant them again if the store failed.
    pub fn align(&mut self, mut meter: Meter, has_peers: bool, now: Now) {
        // At the end of a period, the store and this node are in different ones for a moment. The store's usage must then
        // neither replace the running row nor be added to an ended one.
        if self.0.rule.is_metered() && !has_peers && meter.uses().0 != self.0.part() {
            return;
        }
        self.0.edit_account(|account, _| account.set_adopted(true));
        if !has_peers {
            return self.0.restore(meter, now);
        }
        let (rule, whole) = (&self.0.rule, self.0.rule.whole());
        let (level, rest) = (meter.level(rule, whole, now), whole - self.0.slice.capacity(rule));
        // after an outage, a fast bucket in the store looks refilled until the peers have reported their grants
        let least = if is_fast_bucket(rule) { (level - rest).min(Amount::ZERO) } else { level - rest };
        // a peer without a share pays its grants as a debt, which only a fast bucket refills by itself
        let is_whole = rest == Amount::ZERO && is_fast_bucket(rule);
        let own = if is_whole { level } else { self.0.slice.level(rule, now).max(least) };
        if own != self.0.slice.level(rule, now) {
            self.0.slice.set_level(rule, now, own);
        }
        meter.set_span(self.0.level.span().unwrap_or_default());
        self.0.edit_account(|account, _| account.set_level(meter));
        self.0.flags.set(Flag::MoreMeters, true);
        self.drop_spent_tokens(now);
    }

    /// Lowers the slice of a fast bucket to its share of the key's level. Other rules deny a request when the level is used
    /// up, whatever the slice holds, and would lose the tokens that a peer's debt needs.
    pub fn drop_spent_tokens(&mut self, now: Now) {
        if is_fast_bucket(&self.0.rule) {
            let levels = self.0.levels(now);
            let left = self.0.slice.part_of(levels.total.max(Amount::ZERO));
            self.0.slice.set_level(&self.0.rule, now, levels.own.min(left));
        }
    }

    /// Makes the window of an expiring counter end with that of a central store, in `left` milliseconds.
    pub fn adopt_window(&mut self, left: u64, now: Now) {
        let Some(own) = self.0.level.span().filter(|_| left > 0) else { return };
        // the store's response is late by a varying time, so the same window never has exactly the same end
        if Nanos::from_millis(left).since(own.left(now)).times(2) >= self.0.rule.window() {
            self.0.set_window(own.to_ended());
        }
        self.0.set_window(Span::ending_in(left, now));
    }

    /// What this node owes the store for the key, if that includes a refund or a reset. `owner` names this process.
    pub fn debt(&self, owner: &str, episode: &Episode, now: Now) -> Option<Debt> {
        let (entry, key) = (&*self.0, self.0.text.as_deref().filter(|_| self.0.rule.is_slow())?);
        let part = receipt_part(&entry.rule, entry.part());
        entry.account()?.debt((owner, key), part, episode, entry.granted.cast_signed(), now)
    }

    /// This node's counts of the key, for a refund of `cost` tokens that is in doubt.
    pub fn doubt(&self, cost: u64, now: Now) -> Doubt {
        let entry = &*self.0;
        let slots =
            entry.periods().ended().iter().flat_map(|ended| ended.counter().slots()).chain(entry.counter().slots());
        let refunded = slots.fold(entry.unreported(), |sum, slot| sum.plus(slot.counted)).refunded;
        let (used, mark) = (entry.missing(now).ceil(), entry.reset().mark());
        Doubt { key: entry.key, cost, used, refunded, is_of_lease: false, mark }
    }

    /// Takes over the debt of an earlier process, unless its period has ended.
    pub fn inherit(&mut self, debt: Debt, episode: &Episode, now: Now) {
        if debt.part == receipt_part(&self.0.rule, self.0.part()) {
            self.open_account(episode, Instant::NEVER, now).inherit(debt);
        }
    }
}

fn is_fast_bucket(rule: &Rule) -> bool {
    rule.is_sliced() && !rule.is_slow() && !rule.algorithm().windowed() && !rule.is_concurrency()
}
