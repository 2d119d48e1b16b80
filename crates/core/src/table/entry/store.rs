//! What a key's entry exchanges with a central store.

use std::sync::Arc;

use super::{Entry, Flag, Levels};
use crate::algorithm::Meter;
use crate::amount::Amount;
use crate::store::{Account, StoreQuery, StoreUsage};
use crate::time::{Instant, Now};

impl Entry {
    /// Builds the query that a central store needs to decide on this key. The query's `owed` tokens count as reported
    /// to the store from now on. `episode` changes each time the store begins to decide. `heard` is when the peer that
    /// has been silent the longest sent its last message.
    pub fn query(&mut self, now: Now, reserved: u64, episode: u32, heard: Instant) -> StoreQuery {
        let Levels { own, total } = self.levels(now);
        let net = self.granted.wrapping_sub(self.cold_mut().refunded).cast_signed();
        // tokens that have been refilled since are not owed; a part of a token counts as a whole one, so that the store
        // never grants too much
        let missing = (self.capacity() - own).ceil().cast_signed();
        let unheard = self.shared.as_ref().filter(|shared| shared.reported >= heard).map(|shared| shared.unheard);
        let unheard = self.unreported().granted.saturating_add(unheard.unwrap_or(0).into());
        let last = self.cold_mut().account;
        // tokens that the store counted when it last decided are not owed either
        let newer = last.map_or(i64::MAX, |account| net.wrapping_sub(account.counted).max(0));
        let unreported = i64::try_from(unheard).unwrap_or(i64::MAX).min(missing).min(newer);
        // grants that the peers know of are in every node's `known`, so only unreported grants are owed
        let new = Account { episode, heard: false, counted: net.wrapping_sub(unreported), under_way: 0, questions: 0 };
        let mut account = last.filter(|account| account.episode == episode).unwrap_or(new);
        let uncounted = net.wrapping_sub(account.counted);
        let owed = uncounted.wrapping_sub(account.under_way);
        account.under_way = uncounted;
        account.questions += 1;
        self.cold_mut().account = Some(account);
        let mut known = StoreUsage::of(&self.rule, total, now).less(uncounted);
        if let (StoreUsage::Window { number, .. }, Some(span)) = (&mut known, self.level.span()) {
            *number = span.left(now).as_millis_ceil();
        }
        let rule = Arc::clone(&self.rule);
        StoreQuery { key: self.key, rule, reserved, known, first: !account.heard, owed, episode }
    }

    fn account(&mut self) -> Option<&mut Account> {
        self.shared.as_mut()?.cold.as_mut()?.account.as_mut()
    }

    fn account_of(&mut self, query: &StoreQuery) -> Option<&mut Account> {
        self.account().filter(|account| account.episode == query.episode)
    }

    /// Makes the tokens of `query` owed again, because the store may not have received the query.
    pub fn undo_query(&mut self, query: &StoreQuery) {
        if let Some(account) = self.account_of(query) {
            account.under_way = account.under_way.wrapping_sub(query.owed);
            account.questions = account.questions.saturating_sub(1);
        }
    }

    /// Records that the store has received `query` and has counted a grant of `cost` tokens, whether or not this node
    /// grants the tokens too.
    pub fn note_counted(&mut self, query: &StoreQuery, cost: u64) {
        if let Some(account) = self.account_of(query) {
            account.under_way = account.under_way.wrapping_sub(query.owed);
            account.counted = account.counted.wrapping_add(query.owed).wrapping_add_unsigned(cost);
            account.heard = true;
            account.questions = account.questions.saturating_sub(1);
        }
    }

    /// Records that a reset has returned `tokens`. The store learns of the reset as a refund.
    pub fn note_reset(&mut self, tokens: u64) {
        if let Some(account) = self.account() {
            account.counted = account.counted.wrapping_add_unsigned(tokens);
        }
    }

    /// Makes the window of an expiring counter end when the store's window ends.
    pub fn follow_store(&mut self, now: Now, used: StoreUsage) {
        if let StoreUsage::Window { number, .. } = used {
            self.adopt_window(number, now);
        }
    }

    /// Adopts the store's view of what is left of the whole limit. Only valid while the store is the only source of
    /// information about the peers. The level stays as it is, because the peers will report the same grants.
    ///
    /// If the store has granted more than this slice held, the slice goes into debt. The debt is at most what the
    /// peers' slices can hold, because refilled tokens need no repayment.
    pub fn align(&mut self, now: Now, used: StoreUsage) {
        let (level, whole) = (used.level(&self.rule), self.rule.whole());
        let rest = whole - self.slice.capacity(&self.rule);
        if rest == Amount::ZERO || self.slice.level(&self.rule, now) < level - rest {
            self.slice.set_level(&self.rule, now, level - rest);
        }
        let stored = &mut self.shared.get_or_insert_default().cold.get_or_insert_default().stored;
        let stored = stored.get_or_insert_with(|| Meter::full(&self.rule, whole, now));
        stored.set_span(self.level.span().unwrap_or_default());
        stored.set(&self.rule, whole, now, level);
        self.set(Flag::MoreMeters, true);
    }

    /// What is left of the whole limit according to a central store. Other nodes may then have spent tokens that this
    /// node's slice still holds.
    pub fn stored(&self) -> Option<&Meter> {
        self.cold().filter(|_| self.has(Flag::MoreMeters))?.stored.as_ref()
    }

    /// Drops the store's level, so that decisions rest on the counts again.
    pub(super) fn forget_stored(&mut self) {
        if self.has(Flag::MoreMeters) {
            self.cold_mut().stored = None;
            self.set(Flag::MoreMeters, self.cold().is_some_and(|cold| cold.next.is_some()));
        }
    }
}
