//! The calls for a node with a central store. Events go in, and queries come out. See [`crate::store`].

use std::sync::Arc;

use arcstr::ArcStr;
use parking_lot::Mutex;

use super::{Attempt, Node, Outbox, Suspension};
use crate::decision::{Check, CheckError, Decision};
use crate::limit::Rule;
use crate::requests::Answer;
use crate::store::{
    Changes, Debt, Decider, Episode, Heartbeat, Link, Presences, Report, Settlement, Status, StoreOp, StoreQuery,
    StoreReply, StoreResult, Surroundings, When, limit_of,
};
use crate::table::Cursor;
use crate::time::Now;

/// A node's side of a central store.
///
/// The caller carries the messages. It sends a [`heartbeat`](Self::heartbeat) several times a second, calls
/// [`tick`](Self::tick) and [`begin_report`](Self::begin_report) about every 50 ms, and sends a [`query`](Self::query) for each
/// request while [`super::Limiter::store_decides`]. The store must get the queries in the order in which they were made.
#[derive(Clone, Copy, Debug)]
pub struct Store<'a> {
    node: &'a Node,
    link: &'a Mutex<Link>,
}

/// A search for the keys that the store has to hear of.
#[derive(Debug)]
pub struct Backlog {
    cursor: Cursor,
    report: Report,
}

impl Node {
    /// Gives the node a central store. Only the first call has an effect.
    pub fn attach_store(&self, when: When, now: Now) {
        if self.link.set(Mutex::new(Link::new(when, self.reset_stage()))).is_ok() {
            let decides = matches!(when, When::Always { .. });
            self.limiter.set_store_decides(decides);
            // other nodes that start at the same time would grant the same tokens
            self.set_suspended(Suspension::AwaitingStore, decides && !self.limiter.is_clustered(), now);
        }
    }

    /// The node's side of its central store, if it has one.
    #[must_use]
    pub fn store(&self) -> Option<Store<'_>> {
        Some(Store { node: self, link: self.link.get()? })
    }

    /// See [`super::Limiter::bound`]. Nodes that share only a central store have no bound while it is down.
    pub(super) fn bound(&self, rule: &Rule) -> f64 {
        let is_unshared = !self.limiter.is_clustered() && self.limiter.store_decides();
        if is_unshared && !rule.rate().is_fixed() && self.store().is_some_and(|store| !store.status().is_up) {
            return f64::INFINITY;
        }
        self.limiter.bound(rule)
    }
}

/// The connection.
impl Store<'_> {
    /// How the node stands with the store.
    #[must_use]
    pub fn status(&self) -> Status {
        self.link.lock().status()
    }

    /// How often the store has come back, or has turned out to have lost data.
    #[must_use]
    pub fn returns(&self) -> u32 {
        self.episode().server
    }

    /// Notes that a connection has begun or ended, so that the next response may come from another server.
    pub fn note_new_connection(&self) {
        self.link.lock().note_new_connection();
    }

    /// Notes that the store has responded to a request in time.
    pub fn note_response(&self) {
        self.link.lock().note_response();
    }

    /// Notes that a request, a heartbeat or an attempt to connect has failed. Returns whether the store has been up until now,
    /// and no longer is.
    #[must_use]
    pub fn note_failure(&self) -> bool {
        let link = &mut *self.link.lock();
        let was_up = link.status().is_up;
        link.note_failure();
        was_up && !link.status().is_up
    }

    /// Lets a starting node grant, although the store has not responded yet.
    pub fn stop_holding_back(&self, now: Now) {
        self.node.set_suspended(Suspension::AwaitingStore, false, now);
    }

    /// The next heartbeat.
    #[must_use]
    pub fn heartbeat(&self, now: Now) -> Heartbeat {
        let (peers, has_evicted) = (self.node.peers(now.at), self.node.table().evictions() > 0);
        self.link.lock().heartbeat(&peers, has_evicted)
    }

    /// Takes the response to a heartbeat. Returns whether the store has been down until now, and no longer is.
    #[must_use]
    pub fn note_heartbeat(&self, reply: Presences, now: Now) -> bool {
        let peers = self.node.peers(now.at);
        let mut link = self.link.lock();
        let was_up = link.status().is_up;
        link.note_heartbeat(reply, &peers, now.at);
        let is_back = !was_up && link.status().is_up;
        drop(link);
        if is_back {
            self.stop_holding_back(now);
        }
        is_back
    }

    /// Follows the time and the peers, and switches between the store and the nodes.
    #[must_use]
    pub fn tick(&self, now: Now) -> Changes {
        let (node, limiter, summary) = (self.node, &self.node.limiter, self.node.summary());
        let (cluster, has_joined) = {
            let replication = &node.lock().replication;
            (replication.lineage().cluster, replication.has_table())
        };
        let around = Surroundings {
            peers: node.peers(now.at),
            has_joined,
            has_table: summary.is_ready() && !summary.is_recounting && summary.members > 1,
            heard_all: limiter.heard_all(),
            cluster,
            reset_stage: node.reset_stage(),
        };
        let changes = self.link.lock().tick(&around, now.at);
        let Status { is_alone, is_up, .. } = self.status();
        limiter.set_alone_with_store(is_alone && is_up);
        if changes.decider == Some(Decider::Nodes) {
            limiter.drop_spent_tokens(now);
        }
        if let Some(decider) = changes.decider {
            limiter.set_store_decides(decider == Decider::Store);
        }
        // the store's levels would keep the node from granting the tokens that it borrows
        if changes.has_counts_again {
            limiter.forget_stored_levels();
        }
        if changes.has_given_up {
            self.stop_holding_back(now);
        }
        changes
    }

    fn episode(&self) -> Episode {
        self.link.lock().episode()
    }

    fn fall_behind(&self) {
        self.link.lock().fall_behind();
    }
}

/// Requests that the store carries out.
impl Store<'_> {
    /// The query that lets the store carry out `op` with the key and the cost of `check`. `None` if the result does not depend
    /// on a count that the store keeps.
    ///
    /// Each query must end with [`Self::apply_check`], [`Self::apply_change`], [`Self::note_provisional`],
    /// [`Self::note_unapplied`] or [`Self::note_unanswered`].
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn query(&self, check: &Check<'_>, op: StoreOp, now: Now) -> Result<Option<StoreQuery>, CheckError> {
        self.node.limiter.store_query(check, op, self.episode(), now)
    }

    /// See [`super::Limiter::apply_check`].
    ///
    /// # Errors
    /// The limit has been removed meanwhile.
    pub fn apply_check(
        &self,
        (key, query, reply): (&str, &StoreQuery, &StoreReply),
        attempt: Attempt,
        is_batch_granted: bool,
        now: Now,
    ) -> Result<Decision, CheckError> {
        let answer = Answer { key, query, reply, is_alone: self.status().is_alone };
        self.node.limiter.apply_check(answer, attempt, is_batch_granted, now)
    }

    /// See [`super::Limiter::apply_change`].
    ///
    /// # Errors
    /// The limit has been removed meanwhile.
    pub fn apply_change(
        &self,
        (key, query, reply): (&str, &StoreQuery, &StoreReply),
        now: Now,
    ) -> Result<StoreResult, CheckError> {
        self.node.limiter.apply_change(Answer { key, query, reply, is_alone: self.status().is_alone }, now)
    }

    /// Returns a `result` without its [`StoreResult::doubt`], and with the tokens that the cluster's count gives back.
    #[must_use]
    pub fn resolve_doubt(&self, result: StoreResult, now: Now) -> StoreResult {
        let refundable = result.doubt.map_or(0, |doubt| self.node.limiter.refundable(doubt, now));
        StoreResult { refunded: result.refunded.max(refundable), doubt: None, ..result }
    }

    /// Notes a grant of the store that the node's share has to allow too. If it does not, the next report gives the tokens
    /// back.
    pub fn note_provisional(&self, query: &StoreQuery, reply: &StoreReply, now: Now) {
        self.node.limiter.note_counted(query, reply, now);
        self.fall_behind();
    }

    /// Notes a response that has come too late. What the store has counted is set against what the node has done by itself.
    pub fn note_unapplied(&self, query: &StoreQuery, reply: &StoreReply, now: Now) {
        self.node.limiter.note_late(query, reply, now);
        self.fall_behind();
    }

    /// Notes that the store may not have received a query, so that the node tells it again what it has granted.
    ///
    /// If only the response was lost, those few tokens count twice in the store. Under a slow limit, the receipt corrects that
    /// once the store is back.
    pub fn note_unanswered(&self, query: &StoreQuery) {
        self.node.limiter.undo_query(query);
        self.fall_behind();
    }
}

/// What the node has done without the store. Nothing is owed for a limit that has been removed meanwhile.
impl Store<'_> {
    /// Notes that the node has carried out a request by itself, although the store is to decide. The cost of `check` is what
    /// the request has changed.
    pub fn note_done_without(&self, check: &Check<'_>, op: StoreOp, now: Now) {
        let (limiter, of) = (&self.node.limiter, (check.limit, check.key));
        let _ = match op {
            StoreOp::Refund if check.cost > 0 => limiter.owe_refund(of, check.cost, &self.episode(), now),
            StoreOp::Reset => limiter.owe_reset(of, &self.episode(), now),
            _ => Ok(()),
        };
        self.fall_behind();
    }

    /// Notes that an import has raised the key's usage at the node to the cost of `check`.
    pub fn note_import(&self, check: &Check<'_>, now: Now) {
        let is_down = !self.status().is_up;
        let _ = self.node.limiter.owe_import((check.limit, check.key), check.cost, is_down, &self.episode(), now);
    }

    /// Books a settlement of [`Node::take_settlements`]. `stored` is `None` if the store has not counted it.
    pub fn book_settlement(&self, of: &Settlement, stored: Option<&StoreResult>, now: Now, outbox: &mut impl Outbox) {
        let (limiter, key) = (&self.node.limiter, (limit_of(&of.rule), &*of.key));
        let refunded = self.node.book_settlement(of, stored, now, outbox);
        if stored.is_none() && limiter.store_decides() {
            if !of.op.takes() {
                let _ = limiter.owe_settlement(key, of.cost, refunded, &self.episode(), now);
            }
            self.fall_behind();
        }
    }

    /// The debts of the next keys after `cursor`, for a snapshot. `None` at the end of the table. Only the last snapshot of a
    /// process has debts while the store responds, because the process may still report them under the same receipt.
    pub(super) fn next_debts(&self, cursor: &mut Cursor, is_last: bool, now: Now) -> Option<Vec<(Arc<Rule>, Debt)>> {
        let episode = Some(self.link.lock()).filter(|link| link.keeps_debts(is_last))?.episode();
        self.node.limiter.search_debts(cursor, &self.node.replica().to_string(), &episode, now)
    }

    /// Takes over a debt from a snapshot.
    pub(super) fn inherit(&self, rule: &Arc<Rule>, debt: &Debt, now: Now) {
        if self.node.limiter.store_decides() {
            self.node.limiter.inherit_debt(rule, debt, &self.episode(), now);
        }
    }

    /// Begins a search for the keys that the store has to hear of, if there may be any and the store can be reached.
    #[must_use]
    pub fn begin_report(&self) -> Option<Backlog> {
        if self.node.limiter.take_merged() {
            self.fall_behind();
        }
        self.link.lock().begin_report().map(|report| Backlog { cursor: Cursor::START, report })
    }

    /// The next keys of a search, each with its rule. Each needs a query with [`StoreOp::Read`]. `None` ends the search.
    #[must_use]
    pub fn next_to_report(&self, backlog: &mut Backlog, now: Now) -> Option<Vec<(Arc<Rule>, ArcStr)>> {
        let Backlog { cursor, report } = backlog;
        if !self.link.lock().continue_report(*report) {
            return None;
        }
        let keys = self.node.limiter.search_backlog(cursor, report.lost, &self.episode(), now);
        if keys.is_none() {
            self.link.lock().end_report(*report);
        }
        keys
    }
}
