//! Fills in a query with what the node knows and owes.

use super::Account;
use super::imports::SyncAs;
use super::receipt::receipt_part;
use crate::crdt::reset::Reset;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Now};
use crate::store::{Agreement, Compare, Episode, Handover, Receipt, StoreOp, StoreQuery, StoreUsage};

/// The queries that an account has sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Queries {
    /// The number of queries without a response. The key's entry must stay until all are answered, because a response
    /// may grant tokens.
    pub open: u32,
    /// The tokens that the open queries carry.
    pub under_way: i64,
    /// See [`Account::take_ended_query`].
    pub has_ended: bool,
    /// The [`Episode::server`] of the newest query.
    pub server: u32,
    /// The last [`Episode::server`] that has corrected its count by this node's receipt. That undoes the earlier
    /// queries which had no response yet.
    pub corrected_by: u32,
}

/// What the node itself has counted under a key.
#[derive(Clone, Copy, Debug)]
pub struct KeyCounts {
    /// The usage that the node knows of.
    pub known: StoreUsage,
    /// The tokens of [`Self::known`].
    pub used: u64,
    /// Whether [`Self::known`] comes from the store, and not from the counts.
    pub is_stored: bool,
    /// The tokens that are missing from the whole limit, according to the counts.
    pub missing: u64,
    /// See [`crate::crdt::CellUpdate::missing`].
    pub missing_before_refunds: u64,
    /// Whether a peer may have refunded tokens that this node still owes the store.
    pub has_refunds: bool,
    /// The number of the window's current part.
    pub part: u64,
    pub reset: Reset,
}

impl Account {
    /// Adds to `query` what this node knows and owes under `rule`. The owed tokens count as synced from now on.
    pub fn complete_query(&mut self, query: &mut StoreQuery, rule: &Rule, own: &KeyCounts, granted: i64, now: Now) {
        let episode = query.episode;
        let has_receipt = episode.server > 0 && rule.is_slow();
        let part = receipt_part(rule, own.part);
        self.forget_ended_windows(rule, own, granted);

        let is_first = self.response.is_none() && !own.is_stored;
        let owes_only_grants = self.owed(granted) > 0 && !self.unsynced.is_urgent;
        if episode.sends_totals && rule.is_slow() && is_first && owes_only_grants {
            self.counted = granted.wrapping_sub(self.queries.under_way);
        }

        self.add_receipt(query, has_receipt, part, now.at);

        query.account = Some(self.id);
        query.owed = self.owed(granted);
        query.uncounted = self.uncounted(granted);
        self.queries.under_way = query.uncounted;
        self.queries.open += 1;
        if episode.server > self.queries.server && self.has_valid_receipt(&episode) {
            self.queries.corrected_by = episode.server;
        }
        self.queries.server = episode.server;
        self.has_lowered |= query.op.lowers();

        if own.is_stored || self.unsynced.is_urgent {
            query.agreement = query.agreement.min(Agreement::Later);
        }
        query.compare = self.compare(&episode, has_receipt);
        let was_unused = query.compare == Compare::Never && self.answered_by == episode.server;
        let is_own_receipt = query.inherited.is_none();
        if was_unused
            && is_own_receipt
            && let Some(receipt) = &mut query.receipt
        {
            // If the store has deleted the receipt since, its tokens must not come back.
            receipt.sum = None;
        }
        self.add_usage(query, own, granted);
        if matches!(query.compare, Compare::Restore | Compare::IfMissing) {
            self.add_unadopted(query, rule, now);
        }
        if self.response.is_some_and(|response| !response.had_key) {
            // The store may have responded after it had lost the key. Such a total must not replace another node's.
            query.answered = 0;
        }
        self.add_reset(query, rule, own.reset, now);
    }

    /// Stops owing the tokens that belong to a window that has ended.
    fn forget_ended_windows(&mut self, rule: &Rule, own: &KeyCounts, granted: i64) {
        let most_owed = own.used.cast_signed().max(self.queries.under_way);
        let owes_more_than_used = !own.has_refunds && self.uncounted(granted) > most_owed;
        if rule.algorithm().windowed() && owes_more_than_used {
            // The node can't owe more than the window has used. The rest was granted in a window that has ended, and is
            // no longer owed.
            self.counted = granted.wrapping_sub(most_owed);
        }
        let owes_withdrawal = self.owed(granted) < 0 && !self.unsynced.is_urgent;
        let is_past = |wall| receipt_part(rule, rule.part_at(wall)) < receipt_part(rule, own.part);
        if owes_withdrawal && self.response.is_some_and(|response| is_past(response.wall)) {
            // The node owes the return of a grant that the store made and the node denied. That grant's window has
            // ended, so the tokens must not be returned to the current one.
            self.counted = granted.wrapping_sub(self.queries.under_way);
        }
    }

    /// Adds the receipt for the period `part`. That of an inherited handover takes the place of this account's.
    fn add_receipt(&mut self, query: &mut StoreQuery, has_receipt: bool, part: u64, now: Instant) {
        query.receipt = if has_receipt { Some(self.next_receipt(&query.episode, part, now)) } else { None };
        self.unsynced.inherited.take_if(|handover| handover.part != part);
        if let Some(handover) = &self.unsynced.inherited {
            query.receipt = Some(Receipt { id: handover.id, server: handover.server, sum: handover.sum });
            query.inherited = Some(Handover::clone(handover));
        }
    }

    /// Adds the usage that this node knows, and its imports. `query` must have its agreement.
    fn add_usage(&self, query: &mut StoreQuery, own: &KeyCounts, granted: i64) {
        // Imported tokens are left out of `known`, because an import must reach the store as a separate change. As a
        // part of the total, it would be in no receipt, and another node's newer total could replace it.
        let raised = if own.is_stored || query.agreement == Agreement::Now { 0 } else { self.imports.raised };
        let unreported = self.uncounted(granted).wrapping_add(raised).wrapping_add(self.imports.over_refunded);
        query.known = own.known.less(unreported);
        // `least` is capped at the current usage, because the period of an import may have ended meanwhile.
        query.least = self.imports.least_at(granted).min(own.missing);
        query.merged = self.unsynced.merged.clone();
        if self.imports.sync_as == SyncAs::AddedTokens && self.unsynced.merged.is_empty() {
            // The store adds at most the imported tokens, and stops at the node's total before refunds. Peers may have
            // yet to sync their refunds, so only a count above that total is sure to include the import.
            query.least = own.missing_before_refunds;
            query.most_added = Some(self.imports.raised.unsigned_abs());
        }
        query.answered = match self.response {
            Some(response) if response.is_adopted => response.wall,
            _ => 0,
        };
        query.imported = self.imports.usage();
    }

    /// Adds the marks of resets. `query` must have its owed tokens and its comparison.
    fn add_reset(&self, query: &mut StoreQuery, rule: &Rule, reset: Reset, now: Now) {
        let mark = reset.mark();
        // The key's reset is sent only if the store needs it: to separate the owed tokens from earlier ones, or because
        // this node's usage replaces the store's count.
        let store_needs_reset = self.unsynced.is_urgent || query.owed != 0 || query.compare == Compare::Replace;
        if store_needs_reset {
            query.reset = self.unsynced.reset;
        }
        // A peer that made a reset may have stopped before it could tell the store, so this node repeats the reset. No
        // usage is lost, because the store then raises its count to the cluster's total since the reset.
        let may_be_peers_reset = query.episode.reset_stage.is_some() && reset.last().matters(rule, now);
        if may_be_peers_reset && query.compare == Compare::Raise {
            query.reset = query.reset.max(mark);
        }
        query.mark = if query.op == StoreOp::Reset {
            query.mark.max(mark.saturating_add(1))
        } else {
            self.response.map_or(0, |response| response.mark)
        };
    }

    /// What the store has to do with the usage that this node knows.
    fn compare(&self, episode: &Episode, has_receipt: bool) -> Compare {
        if episode.is_catching_up {
            // If the store had the key before and it is missing now, the store has lost it, and takes this node's
            // usage. What it has lost in the outage itself is repeated from the receipts instead.
            let store_had_key = self.response.is_some_and(|response| response.was_used);
            let repeats_writes = has_receipt && self.answered_by < episode.server;
            return if store_had_key && !repeats_writes { Compare::IfMissing } else { Compare::Never };
        }
        if self.round == Some(episode.round) {
            return Compare::IfMissing;
        }
        let has_stored_usage = self.unadopted.is_some() || self.response.is_some_and(|response| response.is_adopted);
        match self.response {
            Some(_) if episode.restores && has_stored_usage => Compare::Restore,
            None if episode.replaces => Compare::Replace,
            _ => Compare::Raise,
        }
    }

    /// Makes the tokens of `query` owed again, because the store may not have received the query.
    pub fn undo_query(&mut self, query: &StoreQuery) {
        if query.account == Some(self.id) {
            self.queries.under_way = self.queries.under_way.wrapping_sub(query.owed);
            self.queries.open = self.queries.open.saturating_sub(1);
            self.queries.has_ended = true;
        }
    }

    /// Returns whether a query has ended since the last call.
    ///
    /// The node may then be about to carry out that query's request by itself. If the account were dropped before
    /// that, the node would not owe the store the tokens that it grants.
    pub const fn take_ended_query(&mut self) -> bool {
        std::mem::replace(&mut self.queries.has_ended, false)
    }
}
