//! Takes in the store's response to a query.

use super::Account;
use super::imports::Imports;
use crate::model::algorithm::CLOCK_TOLERANCE;
use crate::model::limit::{Algorithm, Rule};
use crate::model::time::{Instant, Nanos, Now};
use crate::store::{Episode, StoreQuery, StoreReply, StoreUsage};

/// What an account remembers of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Response {
    arrived: Instant,
    /// See [`StoreReply::wall`].
    pub wall: u64,
    /// See [`StoreReply::mark`].
    pub mark: u64,
    /// Whether the response showed any used tokens.
    pub was_used: bool,
    /// Whether the store had used tokens of the key, or at least its notes.
    pub had_key: bool,
    /// Whether the node has adopted the usage in the response as the key's level.
    pub is_adopted: bool,
}

impl Response {
    /// Whether the store gave this response after `reply`. A large difference means that its clock has jumped instead.
    fn is_later_than(self, reply: &StoreReply) -> bool {
        (1..CLOCK_TOLERANCE.0).contains(&self.wall.saturating_sub(reply.wall))
    }
}

impl Account {
    /// Whether the store may lack the key, if it has lost its writes since the instant `lost`.
    ///
    /// `lost` is [`Instant::START`] if the store has lost all its data. The result is then true even for a key that was
    /// first used while the store was down.
    pub fn may_be_lost(&self, lost: Instant) -> bool {
        self.response.map_or(Instant::START, |response| response.arrived) >= lost
    }

    /// Notes that the store has received `query` and has counted `taken` tokens, whether or not this node counts them
    /// too. Returns false if the node has had a newer response, or if this one is ignored because it belongs to an
    /// earlier account or server.
    pub fn note_counted(
        &mut self,
        query: &StoreQuery,
        reply: &StoreReply,
        taken: i64,
        granted: i64,
        now: Instant,
    ) -> bool {
        self.undo_query(query);
        let Episode { server, round, is_catching_up, .. } = query.episode;
        // A response is ignored if it belongs to an earlier account, or to a server from before a failover. In the
        // second case, the receipt decides which of the old server's changes count. A loss of all data leaves no
        // receipt to decide, so the response counts: its tokens may be lost, but they are not added twice.
        let is_of_earlier_account = query.account.is_some_and(|id| id != self.id);
        let is_of_earlier_server = query.receipt.is_some() && server < self.queries.corrected_by;
        if is_of_earlier_account || is_of_earlier_server {
            return false;
        }
        self.counted = self.counted.wrapping_add(query.owed).wrapping_add(taken);
        if query.account.is_none() {
            return true;
        }
        self.forget_synced(query, reply, granted);
        if !is_catching_up {
            self.round = Some(round);
        }
        let has_later_response = self.response.is_some_and(|response| response.is_later_than(reply));
        let is_newest = server > self.answered_by || !has_later_response;
        if is_newest {
            self.note_newest(query, reply, now);
        }
        is_newest
    }

    /// Forgets the changes of which the store has heard through `query`.
    fn forget_synced(&mut self, query: &StoreQuery, reply: &StoreReply, granted: i64) {
        let store_has_reset = reply.mark >= self.unsynced.reset || self.unsynced.reset == query.reset;
        if store_has_reset {
            self.unsynced.reset = 0;
        }
        if query.inherited.is_some() {
            self.unsynced.inherited = None;
        }
        if query.imported == self.imports.usage() {
            self.imports = Imports::default();
        }
        self.unsynced.merged.retain(|tag| !query.merged.contains(tag));
        let has_updates = self.unsynced.reset > 0 || self.imports.usage().is_some() || !self.unsynced.merged.is_empty();
        let owes_refund = self.uncounted(granted) < 0;
        self.unsynced.is_urgent &= has_updates || owes_refund;
        self.unsynced.may_withdraw &= owes_refund;
    }

    fn note_newest(&mut self, query: &StoreQuery, reply: &StoreReply, now: Instant) {
        let was_used = reply.used != reply.used.less(1);
        let had_key = was_used || reply.receipt_life > Nanos::ZERO;
        self.response =
            Some(Response { arrived: now, wall: reply.wall, mark: reply.mark, was_used, had_key, is_adopted: false });
        self.unadopted = query.episode.replaces.then(|| Box::new(reply.lasting()));
        self.answered_by = query.episode.server;
        if query.inherited.is_none()
            && let Some(sent) = query.receipt
        {
            self.receipt.note_response(sent, reply, now);
        }
    }

    /// Makes `query` send the usage in the newest response back, if the node has not adopted it.
    ///
    /// A cut-off node that keeps to its slice adopts no usage. Its own counts can't restore the store's, because they
    /// lack the grants of other cut-off nodes.
    pub(super) fn add_unadopted(&self, query: &mut StoreQuery, rule: &Rule, now: Now) {
        let Some(used) = &self.unadopted else { return };
        let Some(response) = self.response else { return };
        query.answered = response.wall;
        let mut then = Now { at: response.arrived, wall: response.wall };
        let is_counter = rule.algorithm() == Algorithm::ExpiringCounter;
        if is_counter {
            // the store has returned the time that was left, which runs on this node's clock
            then.wall = now.wall.saturating_sub(now.at.since(response.arrived).0);
        }
        let gauge = used.gauge(rule, then);
        if is_counter && gauge.span_left(now) == Nanos::ZERO {
            // the store needs this node's window for the owed tokens
            return;
        }
        query.known = StoreUsage::of(&gauge, rule, now);
    }

    /// Notes whether the node decides by the usage in the newest response.
    pub fn set_adopted(&mut self, is_adopted: bool) {
        self.unadopted = None;
        if let Some(response) = &mut self.response {
            response.is_adopted = is_adopted;
        }
    }
}
