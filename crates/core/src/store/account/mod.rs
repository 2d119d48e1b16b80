//! What a node owes a central store for one key, and what the store has told it. [`super`] defines the terms.
//!
//! A grant does not update the account. Instead, the key's entry has a running total of the tokens that this node has
//! granted, which the methods here take as `granted`. The account stores how much of that total the store has counted.
//! The difference is what the node owes. Both numbers may wrap around.

mod changes;
mod handover;
mod imports;
mod query;
mod receipt;
mod response;

use self::changes::Unsynced;
use self::imports::Imports;
pub use self::query::KeyCounts;
use self::query::Queries;
use self::receipt::OwnReceipt;
pub use self::receipt::receipt_part;
use self::response::Response;
use super::{Episode, StoreQuery, StoreUsage};
use crate::model::algorithm::Gauge;
use crate::model::time::Now;

/// What a central store has counted of this node's requests for a key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Account {
    /// Differs from the ids of the key's earlier accounts.
    id: u64,
    /// The [`Episode::number`] that the account belongs to.
    episode: u32,
    /// The last [`Episode::round`] in which the store has compared its count with this node's.
    round: Option<u32>,
    /// The part of `granted` that the store has counted. The node owes the store `granted - counted`.
    counted: i64,
    /// Whether this node has refunded tokens or reset the key.
    has_lowered: bool,
    unsynced: Unsynced,
    imports: Imports,
    queries: Queries,
    /// The newest response. `None` until the store has responded.
    response: Option<Response>,
    /// The [`Episode::server`] of the newest response. Before the first, the one at which the account began.
    answered_by: u32,
    /// What is left of the whole limit according to the store, if that is more recent than the peers' counts.
    level: Option<Gauge>,
    /// In fallback mode, the usage in the newest response, unless the node has adopted it as `level`.
    unadopted: Option<Box<StoreUsage>>,
    receipt: OwnReceipt,
}

/// What a node has done with a key before an episode began, and what neither its peers nor the store may know.
#[derive(Clone, Copy, Debug)]
pub struct Unreported {
    /// The granted tokens that have not been refilled since.
    pub tokens: u64,
    /// The mark of the key's last reset.
    pub mark: u64,
}

impl Account {
    fn new(episode: u32, server: u32, now: Now) -> Self {
        let id = now.at.since_start().0;
        Self {
            id,
            episode,
            queries: Queries { server, ..Queries::default() },
            answered_by: server,
            receipt: OwnReceipt::new(id),
            ..Self::default()
        }
    }

    /// Begins a key's account in this episode. `last` is its account in an earlier one.
    pub fn begin(last: Option<&Self>, episode: &Episode, unreported: Unreported, granted: i64, now: Now) -> Self {
        // Tokens that the store has already counted in an earlier episode are not owed again.
        let newer = last.map_or(i64::MAX, |account| account.uncounted(granted).max(0));
        let owed = i64::try_from(unreported.tokens).unwrap_or(i64::MAX).min(newer);
        let reset = if episode.may_lack_reset(unreported.mark, now) { unreported.mark } else { 0 };
        let level = last.and_then(|account| account.level.clone());
        let new = Self::new(episode.number, episode.server, now);
        Self {
            // two episodes can begin at the same instant
            id: last.map_or(new.id, |account| new.id.max(account.id + 1)),
            counted: granted.wrapping_sub(owed),
            unsynced: Unsynced { reset, ..Unsynced::default() },
            level,
            ..new
        }
    }

    /// Begins an account that owes nothing, in the same episode as this one. It is meant for another count of the same
    /// key.
    pub fn for_other_count(&self, granted: i64, now: Now) -> Self {
        Self { counted: granted, ..Self::new(self.episode, self.queries.server, now) }
    }

    /// Whether the account has to begin again for this episode.
    pub const fn is_before(&self, episode: &Episode) -> bool {
        self.episode < episode.number
    }

    /// Notes that the node is about to grant `tokens` that the store has taken for `query`.
    ///
    /// If another episode has begun since the query, its response is ignored. The tokens are not owed all the same: the
    /// store has counted them, or gets them with the cluster's total.
    pub const fn note_grant_of_store(&mut self, query: &StoreQuery, tokens: u64) {
        if query.account.is_some() && query.episode.number < self.episode {
            self.counted = self.counted.wrapping_add_unsigned(tokens);
        }
    }

    /// The granted tokens that the store has not counted. Negative if more were refunded.
    pub const fn uncounted(&self, granted: i64) -> i64 {
        granted.wrapping_sub(self.counted)
    }

    /// The uncounted tokens that no query carries yet.
    pub const fn owed(&self, granted: i64) -> i64 {
        self.uncounted(granted).wrapping_sub(self.queries.under_way)
    }

    /// Whether no query waits for a response, and the store has heard of all refunds, resets, imports and withdrawn
    /// grants.
    pub const fn is_settled(&self, granted: i64) -> bool {
        let owes_withdrawal = self.unsynced.may_withdraw && self.uncounted(granted) < 0;
        self.queries.open == 0 && !self.unsynced.is_urgent && !owes_withdrawal
    }

    /// What is left of the whole limit according to the store, if that is more recent than the peers' counts.
    pub const fn level(&self) -> Option<&Gauge> {
        self.level.as_ref()
    }

    pub const fn level_mut(&mut self) -> Option<&mut Gauge> {
        self.level.as_mut()
    }

    pub fn set_level(&mut self, level: Gauge) {
        self.level = Some(level);
    }

    /// Forgets what the store has said of the key's usage.
    pub fn drop_level(&mut self) {
        self.level = None;
        self.unadopted = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::time::Nanos;

    const NOW: Now = Now::at(Nanos::SECOND);

    fn begun(last: Option<&Account>, number: u32, unreported: u64, granted: i64) -> Account {
        let episode = Episode { number, ..Episode::default() };
        Account::begin(last, &episode, Unreported { tokens: unreported, mark: 0 }, granted, NOW)
    }

    #[test]
    fn a_new_episode_owes_the_unreported_grants_but_none_that_the_store_has_counted() {
        let first = begun(None, 1, 30, 100);
        assert_eq!(first.owed(100), 30);
        assert_eq!(begun(Some(&first), 2, 80, 110).owed(110), 40);
        assert_eq!(begun(Some(&first), 2, 5, 110).owed(110), 5);
    }

    #[test]
    fn a_refund_is_owed_at_once_and_a_reset_cancels_all_that_was_owed() {
        let mut account = begun(None, 1, 30, 100);
        assert!(account.is_settled(100));
        account.note_given_back(50, 100);
        assert_eq!((account.owed(100), account.is_settled(100)), (-20, false));
        account.note_reset(7, 100);
        assert_eq!(account.owed(103), 3);
    }

    #[test]
    fn an_imported_usage_follows_later_grants_and_refunds() {
        let mut account = begun(None, 1, 0, 10);
        account.note_import(500, 10);
        account.note_given_back(40, 25);
        assert_eq!(account.imports.least_at(27), 500 + 17 - 40);
    }
}
