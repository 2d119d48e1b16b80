//! Tells a key's [`Account`] what the node has counted, and takes over the level that a central store (Redis) returns.
//!
//! The *account* has what this node owes the store: the grants, refunds and resets that the store has not heard of.
//! An account belongs to one *episode*. A new episode begins when what was owed no longer matters, because the store
//! will get the cluster's totals instead. A bucket is *fast* if it refills in less than a minute. See [`crate::store`].
//!
//! A `Handover` is what a snapshot keeps of an account.

use std::sync::Arc;

use super::{Entry, Flag, Levels};
use crate::model::algorithm::{Gauge, WindowSpan};
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos, Now, WallNanos};
use crate::store::{
    Account, Agreement, Doubt, Episode, Handover, KeyCounts, StoreQuery, StoreUsage, Unreported, receipt_part,
};

/// A key's entry, for the steps that only a central store needs.
#[derive(Debug)]
pub struct AtStore<'a>(pub &'a mut Entry);

impl Entry {
    /// Captures this node's view of the key when the store has refunded fewer than `cost` tokens.
    ///
    /// The view is later compared with a newer one, to tell whether the store lacked the tokens or a peer had just
    /// refunded them.
    pub fn doubt_refund(&self, cost: u64, now: Now) -> Doubt {
        let cells =
            self.periods().ended().iter().flat_map(|ended| ended.counter().cells()).chain(self.counter().cells());
        let refunded = cells.fold(self.unreported(), |sum, cell| sum.plus(cell.counted)).refunded;
        let used = self.missing(now).ceil();
        let mark = self.reset().mark();
        Doubt { key: self.key, cost, used, refunded, mark }
    }

    pub fn account(&self) -> Option<&Account> {
        self.cold()?.account.as_deref()
    }

    /// Calls `edit` with the key's account and the tokens that this node has granted so far, if the key has an account.
    pub fn edit_account<T>(&mut self, edit: impl FnOnce(&mut Account, i64) -> T) -> Option<T> {
        let granted = self.granted.cast_signed();
        Some(edit(self.cold_if_any()?.account.as_deref_mut()?, granted))
    }

    /// What is left of the whole limit according to a central store, if the entry has adopted the store's level.
    ///
    /// While it has, other nodes may have spent tokens that this node's slice still holds.
    pub fn stored(&self) -> Option<&Gauge> {
        if !self.flags.has(Flag::MoreGauges) {
            return None;
        }
        self.account()?.level()
    }

    /// What this node may grant of its own tokens.
    ///
    /// A central store grants without regard to the slices, so other nodes may have spent tokens that this slice still
    /// holds. The node then uses at most its share of what the store has left.
    #[inline(always)]
    pub fn spendable(&self, levels: Levels) -> Amount {
        let is_capped = self.stored().is_some() && self.rule.is_sliced();
        if is_capped { levels.own.min(self.slice.part_of(levels.total)) } else { levels.own }
    }

    /// Replaces the level of a node without peers by the `gauge` of a central store.
    ///
    /// If that lowers the level, another node has granted tokens. The key's next ban must know that.
    pub(crate) fn restore_from_store(&mut self, gauge: Gauge, now: Now) {
        /// A smaller difference can come from the clocks.
        const HALF_TOKEN: Amount = Amount::from_millionths(500_000);

        let missing_before = self.missing(now);
        self.restore(gauge, now);

        if self.rule.spec().ban.is_some() && self.missing(now) - missing_before > HALF_TOKEN {
            self.cold_mut().has_grant_at_store = true;
        }
    }

    /// Drops the central store's level, so that decisions use the level from the replicated counts again.
    pub fn forget_stored(&mut self) {
        self.edit_account(|account, _| account.drop_level());
        if self.flags.has(Flag::MoreGauges) {
            self.note_gauges();
            self.edit_account(|account, _| account.set_adopted(false));
        }
    }
}

impl AtStore<'_> {
    /// Applies this node's grant or refund to its copy of the store's level, because the store will hear of it too.
    pub(super) fn note_own(&mut self, amount: Amount, now: Now) {
        let cold = self.0.shared.as_mut().and_then(|shared| shared.cold.as_mut());
        if let Some(stored) = cold.and_then(|cold| cold.account.as_mut()?.level_mut()) {
            let whole = self.0.rule.whole();
            stored.resize(&self.0.rule, whole, whole, now, -amount);
        }
    }

    /// Drops the store's level when a peer responds to a search, if this node `reaches_all` members.
    ///
    /// With [`Entry::spendable`], a search could collect all tokens, and the request would still be denied. The peer has
    /// reported its grants before its response, and any such update drops the level too.
    pub fn after_peer_response(&mut self, reaches_all: impl FnOnce() -> bool) {
        if self.0.stored().is_some() && reaches_all() {
            self.0.forget_stored();
        }
    }

    /// A copy of the key's account in this episode, or the account that it would begin with if it has none.
    ///
    /// `heard` is when the peer that has been silent the longest sent its last message.
    fn account_in(&self, episode: &Episode, heard: Instant, now: Now) -> Account {
        if let Some(account) = self.0.account().filter(|account| !account.is_before(episode)) {
            return account.clone();
        }
        // The store gets the grants that all peers know of as part of the cluster's total. So this node owes only those
        // that it has not reported, or that a silent peer may have missed.
        let unheard = self.0.shared.as_ref().filter(|shared| shared.reported >= heard).map(|shared| shared.unheard);
        let unheard = self.0.unreported().granted.saturating_add(unheard.unwrap_or(0).into());
        // Grants that have been refilled since are not owed. What is still missing is rounded up, so that the store
        // never grants too much.
        let missing = (self.0.capacity() - self.0.levels(now).own).ceil();
        let unreported = Unreported { tokens: unheard.min(missing), mark: self.0.reset().mark() };
        Account::begin(self.0.account(), episode, unreported, self.0.granted.cast_signed(), now)
    }

    /// Begins the key's account in this episode, unless it has one.
    pub fn open_account(&mut self, episode: &Episode, heard: Instant, now: Now) -> &mut Account {
        if self.0.account().is_none_or(|account| account.is_before(episode)) {
            self.0.cold_mut().account = Some(Box::new(self.account_in(episode, heard, now)));
        }
        self.0.cold_mut().account.get_or_insert_default()
    }

    /// Adds to `query` what this node knows of the key, and what it owes the store. See [`Account::complete_query`].
    pub fn complete_query(&mut self, query: &mut StoreQuery, heard: Instant, now: Now) {
        // The store lets its tokens lapse by itself. A total with them would bring them back, and one without them must
        // not lower its count.
        let lapsing = if self.0.stored().is_some() { 0 } else { self.0.lapsing().ceil() };
        if lapsing > 0 {
            query.agreement = query.agreement.min(Agreement::Later);
        }

        let own = KeyCounts {
            known: StoreUsage::of(self.0.known(), &self.0.rule, now).less(lapsing.cast_signed()),
            used: (self.0.rule.whole() - self.0.levels(now).total).ceil(),
            is_stored: self.0.stored().is_some(),
            missing: self.0.missing(now).ceil(),
            missing_before_refunds: self.0.missing_before_refunds(now).ceil(),
            has_refunds: self.0.counter().has_refunds(),
            part: self.0.part(),
            reset: self.0.reset(),
        };
        let periods = self.0.periods();
        let running = self.0.running();
        query.resting = periods.resting(running, now).chain(periods.moved_elsewhere(running)).collect();
        let rule = Arc::clone(&self.0.rule);
        let granted = self.0.granted.cast_signed();
        self.open_account(&query.episode, heard, now).complete_query(query, &rule, &own, granted, now);
    }

    /// Whether this node must send the store a query for the key, even if no request comes for it.
    ///
    /// It must if it owes the store something. Owed grants are an exception if the key is full again and has no
    /// refunds. Under a slow limit, it also must if the store has responded for the key since the instant `lost`,
    /// because the store may have lost its writes since then.
    pub fn must_sync(&self, episode: &Episode, heard: Instant, lost: Option<Instant>, now: Now) -> bool {
        let may_be_lost = self.0.account().zip(lost).is_some_and(|(account, lost)| account.may_be_lost(lost));
        let account = self.account_in(episode, heard, now);
        let owed = account.owed(self.0.granted.cast_signed());
        let owes_refunds = owed < 0;
        let grants_matter = || !self.0.is_full(now) || self.0.counter().has_refunds();
        let owes_grants = owed > 0 && grants_matter();
        let must_repeat = may_be_lost && self.0.rule.is_slow();
        account.is_urgent() || must_repeat || owes_refunds || owes_grants
    }

    /// Converts the usage that the store returns into a gauge, and adds the tokens that this node still owes the store.
    /// `wall` is the store's clock.
    pub fn gauge_of(&self, used: StoreUsage, wall: WallNanos, now: Now) -> Gauge {
        let owed = self.0.account().map_or(0, |account| {
            // A node without peers replaces its own level with this gauge. So the gauge must include the imports that
            // the store has not heard of, or they would be undone.
            let imported = if self.0.flags.has(Flag::Clustered) { 0 } else { account.imported() };
            account.uncounted(self.0.granted.cast_signed()).wrapping_add(imported)
        });
        // for an expiring counter, the store returns the time that is left, so the store's clock is not needed
        let wall = if self.0.level.span().is_some() { now.wall } else { wall };
        used.less(-owed).gauge(&self.0.rule, Now { wall, ..now })
    }

    /// Adopts the store's `gauge` of the whole limit. Only valid while the store is the only source of information
    /// about the other nodes.
    ///
    /// A node without peers replaces its level with the gauge. A node with peers keeps the gauge beside its level,
    /// because the peers will report the same grants later. It also adjusts its slice:
    ///
    /// - If the store has granted more at this node than the slice held, the slice is in debt. That debt is limited to
    ///   what the peers' slices can hold, because tokens that have been refilled need no repayment.
    /// - If the store has granted less at this node, the slice of a fast bucket keeps only its share of the store's
    ///   level. The peers have spent the other tokens, and this node would grant them again if the store failed.
    pub fn align(&mut self, mut gauge: Gauge, has_peers: bool, now: Now) {
        // At the end of a period, the store and this node are in different periods for a moment. The store's usage must
        // then neither replace that of the running period nor be added to an ended one.
        let is_other_period = self.0.rule.is_metered() && gauge.uses().0 != self.0.part();
        if is_other_period && !has_peers {
            return;
        }

        self.0.edit_account(|account, _| account.set_adopted(true));
        if !has_peers {
            return self.0.restore_from_store(gauge, now);
        }

        let rule = &self.0.rule;
        let whole = self.0.rule.whole();
        let level = gauge.level(rule, whole, now);
        let rest = whole - self.0.slice.capacity(rule);
        // For a fast bucket, the store's level may cancel a debt of the slice but adds no tokens to it. After an
        // outage, the store's bucket looks full until the peers have synced their grants.
        let least = if is_fast_bucket(rule) { (level - rest).min(Amount::ZERO) } else { level - rest };
        // a peer without a share pays its grants as a debt, which only a fast bucket refills by itself
        let is_whole = rest == Amount::ZERO && is_fast_bucket(rule);
        let own = if is_whole { level } else { self.0.slice.level(rule, now).max(least) };
        if own != self.0.slice.level(rule, now) {
            self.0.slice.set_level(rule, now, own);
        }

        gauge.set_span(self.0.level.span().unwrap_or_default());
        self.0.edit_account(|account, _| account.set_level(gauge));
        self.0.flags.set(Flag::MoreGauges, true);
        self.drop_spent_tokens(now);
    }

    /// Lowers the slice of a fast bucket to its share of the key's level, because other nodes have spent the rest
    /// through the store.
    ///
    /// Other rules don't need this, because they deny a request when the level is used up, whatever the slice holds.
    /// Lowering their slices would also lose the tokens that are needed to cover a peer's debt.
    pub fn drop_spent_tokens(&mut self, now: Now) {
        if is_fast_bucket(&self.0.rule) {
            let levels = self.0.levels(now);
            let left = self.0.slice.part_of(levels.total.max(Amount::ZERO));
            self.0.slice.set_level(&self.0.rule, now, levels.own.min(left));
        }
    }

    /// Makes the window of an expiring counter end with that of a central store, in `left` milliseconds.
    pub fn adopt_window(&mut self, left: u64, now: Now) {
        if left == 0 {
            return;
        }
        let Some(own) = self.0.level.span() else { return };
        // The store's response is late by a varying time, so even the same window never has exactly the same end. It is
        // taken to be the next window only if it ends at least half a period later. This node's window is then ended
        // first.
        if Nanos::from_millis(left).since(own.left(now)).times(2) >= self.0.rule.window() {
            self.0.set_window(own.to_ended());
        }
        self.0.set_window(WindowSpan::ending_in(left, now));
    }

    /// What this node owes the store for the key, in the form that a snapshot keeps. `owner` names this process.
    ///
    /// `None` unless the limit is slow, and a refund or a reset is owed.
    pub fn handover(&self, owner: &str, episode: &Episode, now: Now) -> Option<Handover> {
        let entry = &*self.0;
        if !entry.rule.is_slow() {
            return None;
        }
        let key = entry.text.as_deref()?;
        let part = receipt_part(&entry.rule, entry.part());
        entry.account()?.handover(owner, key, part, episode, entry.granted.cast_signed(), now)
    }

    /// Takes over what an earlier process of this node still owed the store for the key, unless that belongs to a
    /// period which has ended.
    pub fn inherit(&mut self, handover: Handover, episode: &Episode, now: Now) {
        if handover.part == receipt_part(&self.0.rule, self.0.part()) {
            self.open_account(episode, Instant::NEVER, now).inherit(handover);
        }
    }
}

fn is_fast_bucket(rule: &Rule) -> bool {
    rule.is_sliced() && !rule.is_slow() && !rule.algorithm().windowed() && !rule.is_concurrency()
}
