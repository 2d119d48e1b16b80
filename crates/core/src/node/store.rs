//! The calls for a node with a central store (Redis). Events go in, and queries come out. [`crate::store`] explains the
//! terms.

use std::sync::Arc;

use arcstr::ArcStr;
use parking_lot::Mutex;

use super::{Attempt, Node, Suspension};
use crate::gossip::peers::Peers;
use crate::model::decision::{Check, CheckError, Decision};
use crate::model::limit::Rule;
use crate::model::time::{Instant, Now};
use crate::requests::StoreResponse;
use crate::store::{
    Changes, Connection, Decider, Episode, Handover, Heartbeat, Load, Presences, Scan, Settlement, StoreOp, StoreQuery,
    StoreReply, StoreResult, StoreStatus, Surroundings, When, is_denied, limit_of,
};
use crate::table::Cursor;

/// A node's interface to its central store.
///
/// The caller transports the messages. It has three duties:
///
/// - Send a [`heartbeat`](Self::heartbeat) several times a second.
/// - Call [`tick`](Self::tick) and [`begin_sync`](Self::begin_sync) about every 50 ms.
/// - Send a [`query`](Self::query) for each request while [`super::Limiter::store_decides`].
///
/// The store must get the queries in the order in which they were made.
#[derive(Clone, Copy, Debug)]
pub struct Store<'a> {
    node: &'a Node,
    connection: &'a Mutex<Connection>,
}

/// The progress of a scan of the table for keys with changes that the store may lack. See [`Store::begin_sync`].
#[derive(Debug)]
pub struct Backlog {
    cursor: Cursor,
    scan: Scan,
}

impl Backlog {
    /// Whether the store may have lost counts, which are wrong until the scan has ended.
    #[must_use]
    pub const fn restores(&self) -> bool {
        self.scan.lost.is_some()
    }
}

#[doc(hidden)]
impl Node {
    /// Gives the node a central store. Only the first call has an effect.
    pub fn attach_store(&self, when: When, now: Now) {
        if self.connection.set(Mutex::new(Connection::new(when, self.reset_stage()))).is_ok() {
            let decides = matches!(when, When::Always { .. });
            self.limiter.set_store_decides(decides);
            // A node without a cluster grants nothing until the store responds. By itself it has the whole limit, so
            // nodes that start at the same time would all grant the same tokens.
            self.set_suspended(Suspension::AwaitingStore, decides && !self.limiter.is_clustered(), now);
        }
    }

    /// The node's side of its central store, if it has one.
    #[must_use]
    pub fn store(&self) -> Option<Store<'_>> {
        Some(Store { node: self, connection: self.connection.get()? })
    }

    /// See [`super::Limiter::bound`]. Nodes that share only a central store have no bound while it is down.
    pub(super) fn bound(&self, rule: &Rule) -> f64 {
        let is_unshared = !self.limiter.is_clustered() && self.limiter.store_decides();
        let depends_on_store = is_unshared && !rule.rate().is_blocked_or_unlimited();
        if depends_on_store && self.store().is_some_and(|store| !store.status().is_up) {
            return f64::INFINITY;
        }
        self.limiter.bound(rule)
    }
}

/// The connection.
impl Store<'_> {
    /// Whether the store is up, and how it shares the decisions with the nodes.
    #[must_use]
    pub fn status(&self) -> StoreStatus {
        self.connection.lock().status()
    }

    /// How often the store has become reachable or has turned out to have lost data. The first response counts too.
    #[must_use]
    pub fn returns(&self) -> u32 {
        self.episode().server
    }

    /// Notes that a connection has begun or ended, so that the next response may come from another server. The store
    /// counts as down until enough heartbeats have succeeded.
    pub fn note_new_connection(&self) {
        self.connection.lock().note_new_connection();
    }

    /// Notes that the store has responded to a request in time.
    pub fn note_response(&self) {
        self.connection.lock().note_response();
    }

    /// Notes that a request, a heartbeat or an attempt to connect has failed. Returns true if the store counts as down
    /// because of this failure.
    #[must_use]
    pub fn note_failure(&self) -> bool {
        let mut connection = self.connection.lock();
        let was_up = connection.status().is_up;
        connection.note_failure();
        let is_up = connection.status().is_up;
        drop(connection);

        // the requests that find the store down say so themselves
        if was_up {
            self.note_bypass();
        }
        was_up && !is_up
    }

    /// Must precede the node's own decision on a request that the store may not get. The peers then hear of the bypass
    /// before they hear of the grant, or are asked for its tokens.
    fn note_bypass(&self) {
        let is_new = self.connection.lock().note_bypass();
        if is_new {
            let peers = &mut self.node.lock().peers;
            peers.tell_bypass(self.connection.lock().is_bypassed());
        }
    }

    /// Tells the `peers` whether this node bypasses the store, and notes whether one of them does.
    pub(super) fn exchange_bypasses(&self, peers: &mut Peers, now: Instant) {
        let mut connection = self.connection.lock();
        connection.set_bypassed_by_peer(peers.has_bypass(now));
        peers.tell_bypass(connection.is_bypassed());
    }

    /// Lets a starting node grant, although the store has not responded yet.
    pub fn stop_holding_back(&self, now: Now) {
        self.node.set_suspended(Suspension::AwaitingStore, false, now);
    }

    /// The next heartbeat.
    #[must_use]
    pub fn heartbeat(&self, now: Now) -> Heartbeat {
        let peers = self.node.peers(now.at);
        let has_evicted = self.node.table().evictions() > 0;
        self.connection.lock().heartbeat(&peers, has_evicted)
    }

    /// Takes the response to a heartbeat. Returns true if the store counts as up again because of this response. A
    /// starting node then stops waiting for the store.
    #[must_use]
    pub fn note_heartbeat(&self, reply: Presences, now: Now) -> bool {
        let peers = self.node.peers(now.at);
        let mut connection = self.connection.lock();
        let was_up = connection.status().is_up;
        connection.note_heartbeat(reply, &peers, now.at);
        let is_back = !was_up && connection.status().is_up;
        drop(connection);
        if is_back {
            self.stop_holding_back(now);
        }
        is_back
    }

    /// Does the periodic work: decides from the state of the peers whether the store or the nodes decide requests.
    #[must_use]
    pub fn tick(&self, now: Now) -> Changes {
        let node = self.node;
        let limiter = &self.node.limiter;
        let summary = self.node.summary();

        let mut guard = node.lock();
        self.exchange_bypasses(&mut guard.peers, now.at);
        let cluster = guard.replication.lineage().cluster;
        let has_joined = guard.replication.has_table();
        drop(guard);

        let around = Surroundings {
            peers: node.peers(now.at),
            has_joined,
            has_table: summary.is_ready() && !summary.is_recounting && summary.members > 1,
            heard_all: limiter.heard_all(),
            cluster,
            reset_stage: node.reset_stage(),
        };

        let changes = self.connection.lock().tick(&around, now.at);
        if changes.decider == Some(Decider::Nodes) {
            limiter.drop_spent_tokens(now);
        }
        if let Some(decider) = changes.decider {
            limiter.set_store_decides(decider == Decider::Store);
        }
        // The peers' reports are current again, so the levels that came from the store are dropped. They would keep the
        // node from granting the tokens that it borrows from peers.
        if changes.has_counts_again {
            limiter.forget_stored_levels();
        }
        if changes.has_given_up {
            self.stop_holding_back(now);
        }
        changes
    }

    fn episode(&self) -> Episode {
        self.connection.lock().episode()
    }

    pub(super) fn fall_behind(&self) {
        self.connection.lock().fall_behind();
    }
}

/// Requests that the store carries out.
impl Store<'_> {
    /// Returns the query that lets the store carry out `op` with the key and the cost of `check`.
    ///
    /// Returns `None` if the result does not depend on a count that the store keeps. The node then handles the request
    /// itself.
    ///
    /// Each query must end with [`Self::apply_check`], [`Self::apply_change`], [`Self::handle_replies`],
    /// [`Self::note_unapplied`] or [`Self::note_unanswered`].
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn query(&self, check: &Check<'_>, op: StoreOp, now: Now) -> Result<Option<StoreQuery>, CheckError> {
        self.node.limiter.store_query(check, op, self.episode(), now)
    }

    /// Returns the store's responses in advance if `queries` belong to a flood of used-up keys. They are one check, a
    /// batch of all or none, or the charge for a denied check.
    ///
    /// The caller must not send the queries then. It [applies](Self::apply_check) the responses to checks as usual. A
    /// charge is left to the node, which syncs it later.
    #[must_use]
    pub fn predict_denial(&self, queries: &[StoreQuery], load: Load, now: Now) -> Option<Vec<StoreReply>> {
        if !self.status().is_up {
            return None;
        }

        let replies = self.node.used_up.lock().predict_denial(queries, load, now)?;
        for query in queries {
            self.node.limiter.undo_query(query);
            // a scan may have skipped the key while this query had its tokens
            if query.owed != 0 {
                self.fall_behind();
            }
        }
        Some(replies)
    }

    /// See [`super::Limiter::apply_check`].
    ///
    /// # Errors
    /// The limit has been removed meanwhile.
    pub fn apply_check(
        &self,
        key: &str,
        query: &StoreQuery,
        reply: &StoreReply,
        attempt: Attempt,
        is_batch_granted: bool,
        now: Now,
    ) -> Result<Decision, CheckError> {
        self.node.used_up.lock().note_response(query, reply, now.at);
        let response = StoreResponse { key, query, reply, is_alone: self.status().is_alone };
        self.node.limiter.apply_check(response, attempt, is_batch_granted, now)
    }

    /// See [`super::Limiter::apply_change`].
    ///
    /// # Errors
    /// The limit has been removed meanwhile.
    pub fn apply_change(
        &self,
        key: &str,
        query: &StoreQuery,
        reply: &StoreReply,
        now: Now,
    ) -> Result<StoreResult, CheckError> {
        self.node.used_up.lock().note_response(query, reply, now.at);
        self.node.limiter.apply_change(StoreResponse { key, query, reply, is_alone: self.status().is_alone }, now)
    }

    /// Completes the `result` of a refund that has a [`StoreResult::doubt`].
    ///
    /// The refund is raised to the tokens that the cluster knew as used, and that no peer has refunded in the meantime.
    #[must_use]
    pub fn resolve_doubt(&self, result: StoreResult, now: Now) -> StoreResult {
        let refundable = result.doubt.map_or(0, |doubt| self.node.limiter.refundable(doubt, now));
        StoreResult { refunded: result.refunded.max(refundable), doubt: None, ..result }
    }

    /// Returns whether the replies to a check, or to a batch of all or none, are to be [applied](Self::apply_check).
    ///
    /// They are not if the store has granted a request that this node's slice has to allow too, see [`StoreStatus::shares`].
    /// If the node then denies the request, its next query for the key gives the tokens back to the store.
    #[must_use]
    pub fn handle_replies(&self, queries: &[StoreQuery], replies: &[StoreReply], now: Now) -> bool {
        if is_denied(queries, replies) || !self.status().shares {
            return true;
        }
        for (query, reply) in queries.iter().zip(replies) {
            self.node.used_up.lock().forget(query.key);
            self.node.limiter.note_counted(query, reply, now);
        }
        self.fall_behind();
        false
    }

    /// Notes a response that came after the node had handled the request by itself.
    ///
    /// The next query for the key makes up for any difference between the two results.
    pub fn note_unapplied(&self, query: &StoreQuery, reply: &StoreReply, now: Now) {
        self.node.used_up.lock().note_response(query, reply, now.at);
        self.node.limiter.note_late(query, reply, now);
        self.fall_behind();
    }

    /// Notes that a query got no response. The next query for the key repeats the grants that this one carried.
    ///
    /// If only the response was lost, those tokens count twice in the store. Under a slow limit, the key's
    /// [`Receipt`](crate::store::Receipt) corrects that once the store is back.
    pub fn note_unanswered(&self, query: &StoreQuery) {
        self.node.limiter.undo_query(query);
        self.fall_behind();
        self.note_bypass();
    }
}

/// Changes that the node has made without the store, and has to sync to it. Changes under a limit that has since been
/// removed are not synced.
impl Store<'_> {
    /// Notes that the node has carried out a request by itself, although the store is to decide. The cost of `check` is
    /// what the request has changed.
    pub(super) fn note_done_without(&self, check: &Check<'_>, op: StoreOp, now: Now) {
        let limiter = &self.node.limiter;
        let _ = match op {
            StoreOp::Refund if check.cost > 0 => {
                limiter.owe_refund(check.limit, check.key, check.cost, &self.episode(), now)
            }
            StoreOp::Reset => limiter.owe_reset(check.limit, check.key, &self.episode(), now),
            _ => Ok(()),
        };
        self.fall_behind();
    }

    /// Notes that an import has raised the key's usage at the node to the cost of `check`.
    pub fn note_import(&self, check: &Check<'_>, now: Now) {
        let is_down = !self.status().is_up;
        let _ = self.node.limiter.owe_import(check.limit, check.key, check.cost, is_down, &self.episode(), now);
    }

    /// Like [`Self::note_done_without`], for a settlement that has `refunded` so many tokens at this node.
    pub(super) fn note_settled_without(&self, of: &Settlement, refunded: u64, now: Now) {
        if !of.op.takes() {
            let _ =
                self.node.limiter.owe_settlement(limit_of(&of.rule), &of.key, of.cost, refunded, &self.episode(), now);
        }
        self.fall_behind();
    }

    /// Returns the unsynced refunds and resets of the next keys after `cursor`, for a snapshot. `None` at the end of
    /// the table.
    ///
    /// While the store responds, only the last snapshot of a process has them. Until then, the process may still sync
    /// them itself under the same receipt.
    pub(super) fn next_handovers(
        &self,
        cursor: &mut Cursor,
        is_last: bool,
        now: Now,
    ) -> Option<Vec<(Arc<Rule>, Handover)>> {
        let connection = self.connection.lock();
        if !connection.keeps_handovers(is_last) {
            return None;
        }
        let episode = connection.episode();
        drop(connection);
        self.node.limiter.search_handovers(cursor, &self.node.replica().to_string(), &episode, now)
    }

    /// Takes over refunds and resets that an earlier process could not sync to the store. They are dropped unless the
    /// store decides.
    pub(super) fn inherit(&self, rule: &Arc<Rule>, handover: &Handover, now: Now) {
        if self.node.limiter.store_decides() {
            self.node.limiter.inherit_handover(rule, handover, &self.episode(), now);
        }
    }

    /// Begins a scan for keys with changes that the store may lack. Returns `None` if no scan is due, if the store
    /// can't be reached, or if the nodes decide in fallback mode.
    #[must_use]
    pub fn begin_sync(&self) -> Option<Backlog> {
        if self.node.limiter.take_merged() {
            self.fall_behind();
        }
        self.connection.lock().begin_sync().map(|scan| Backlog { cursor: Cursor::START, scan })
    }

    /// The query that carries what this node knows and owes of a key. `None` if its limit has been removed.
    #[must_use]
    pub fn sync_query(&self, rule: &Arc<Rule>, key: &str, now: Now) -> Option<StoreQuery> {
        self.query(&Check { limit: limit_of(rule), key, cost: 0, priority: "normal" }, StoreOp::Read, now).ok()?
    }

    /// Returns the next keys of a scan, each with its rule. `None` ends the scan.
    ///
    /// The caller must send the [`Self::sync_query`] of each key.
    #[must_use]
    pub fn next_to_sync(&self, backlog: &mut Backlog, now: Now) -> Option<Vec<(Arc<Rule>, ArcStr)>> {
        let Backlog { cursor, scan } = backlog;
        if !self.connection.lock().continue_sync(*scan) {
            return None;
        }
        let keys = self.node.limiter.search_backlog(cursor, scan.lost, &self.episode(), now);
        if keys.is_none() {
            self.connection.lock().end_sync(*scan);
        }
        keys
    }
}
