//! Keeps leases up to date: with the time, with the peers, and with recounts.

use std::sync::Arc;

use super::Leases;
use super::context::Context;
use super::queue::{Queue, Wanted};
use super::registry::Lease;
use super::slots::REPEAT_EVERY;
use crate::amount::Amount;
use crate::counts::{Counted, RunId};
use crate::decision::Decision;
use crate::key::KeyId;
use crate::lease::{LEASES_MAX, LeaseId, REMEMBERED, Record, State, Want};
use crate::limit::Rule;
use crate::peers::{PeerIndex, Peers};
use crate::slice::share::WHOLE;
use crate::time::{Instant, Nanos, Now};
use crate::wire::KeyItem;

/// A lease that waits for its keeper or for a silent node is reviewed this often.
const REVIEW_EVERY: Nanos = Nanos::from_millis(100);
/// The most leases that one tick reviews.
const REVIEWED_PER_TICK: usize = 4096;
/// Leases are not queued for a peer that has left this many bytes unconfirmed. The peer gets their latest states once
/// its backlog has shrunk.
const BACKLOG_MAX: usize = 2 << 20;
/// The most keys for which a node remembers what peers wait for.
const QUEUES_MAX: usize = 65_536;

impl Leases {
    /// Brings the counts up to date with a lease's current state, and schedules its next review. Must be called after
    /// each change of the lease.
    pub(super) fn review(&mut self, cx: &mut Context<'_>, id: LeaseId, now: Now) {
        let is_unbooked = |lease: &&Lease| lease.unbooked(now.at) != Counted::default();
        let unbooked = self.registry.get(id).filter(is_unbooked);
        if unbooked.is_some_and(|lease| !self.is_restoring && cx.is_keeper(&lease.record.run, now.at)) {
            self.book(cx, id, now);
        }
        let Some(lease) = self.registry.get(id) else { return };
        if let Some(unsaved) = self.unsaved.as_mut().filter(|all| lease.rule.is_metered() && all.len() < 4 * LEASES_MAX)
        {
            unsaved.insert(id);
        }
        let state = lease.state(now.at);
        let (is_held, is_expired) = (state == State::Held, state == State::Expired);
        let is_paid = is_held || is_expired && lease.is_paid() && self.may_be_renewed(cx, lease, now.at);
        let due = match is_held {
            _ if is_unbooked(&lease) || is_paid != is_held => now.at.plus(REVIEW_EVERY),
            true => lease.until.minus(REMEMBERED),
            false => lease.until,
        };
        if is_expired && lease.is_held() && cx.is_keeper(&lease.record.run, now.at) {
            *self.expired.entry(cx.table().catalog().tally(&lease.rule)).or_default() += 1;
        }
        let is_changed = lease.takes_slots() && (lease.is_held(), lease.is_paid()) != (is_held, is_paid);
        let (key, rule, is_over) = (lease.key, is_changed.then(|| Arc::clone(&lease.rule)), now.at >= lease.until);
        let is_freed = lease.is_own() && lease.is_paid() && !is_paid;
        let is_freed = is_freed && cx.peers.membership().paying_division() == Some(lease.record.division);
        let freed = Amount::tokens(if is_freed && cx.peers.membership().is_closed() { lease.record.cost } else { 0 });
        self.registry.count(id, is_held, is_paid, due);
        if let Some(rule) = rule {
            let mut shard = cx.table().lock(key);
            let entry = self.follow_leases(cx, &mut shard, key, &rule, now);
            // a closed slice only gets back what it has granted since it closed
            entry.slice.give_back(&entry.rule, now, freed);
            let (tally, debt) = (entry.tally, -entry.levels(now).total);
            shard.tallies().note_debt(tally, debt);
            self.changed.push(key);
        }
        if is_over {
            self.registry.forget(id);
        }
    }

    /// Whether a lease that has expired here must keep its tokens, because its holder may be renewing it at a node that
    /// this node does not hear. A renewal is most likely at the node that granted the lease, or at the node that last
    /// changed it.
    fn may_be_renewed(&self, cx: &Context<'_>, lease: &Lease, now: Instant) -> bool {
        let (summary, own) = (cx.limiter.summary().get(), cx.peers.membership().run_id());
        let is_heard = |run: &RunId| *run == own || cx.live_member(run, now).is_some();
        let is_near = || is_heard(&lease.record.run) && lease.source.as_ref().is_none_or(is_heard);
        let is_cut_off = summary.silent > summary.members / 2 || now < self.behind_until;
        lease.takes_slots() && (is_cut_off || summary.silent > 0 && !is_near())
    }

    /// Ends the leases that have expired, and the requests whose time is up.
    pub fn tick(&mut self, cx: &mut Context<'_>, now: Now) {
        self.is_restoring = false;
        for _ in 0..REVIEWED_PER_TICK {
            let Some(id) = self.registry.next_due(now.at) else { break };
            self.review(cx, id, now);
        }
        self.changed.extend(self.queues.keys());
    }

    /// Makes the levels and slices of concurrency limits anew, after a division or in a new table.
    pub fn divide(&mut self, cx: &Context<'_>, now: Now) {
        for (key, rule) in self.registry.keys() {
            self.follow_leases(cx, &mut cx.table().lock(key), key, rule, now);
        }
        self.queues.values_mut().for_each(Queue::repeat);
        self.changed.extend(self.queues.keys());
    }

    /// Merges a lease from the peer `from`, or from a snapshot if `from` is `None`. The node remembers the lease for
    /// `kept`.
    pub fn merge(
        &mut self,
        cx: &mut Context<'_>,
        from: Option<PeerIndex>,
        (key, rule): (KeyId, &Arc<Rule>),
        (record, kept): (Record, Nanos),
        now: Now,
    ) {
        let id = record.id;
        self.is_restoring |= from.is_none();
        let mut lease = Lease::new(record, key, Arc::clone(rule), now.at.plus(kept), false);
        lease.source = from.map(|peer| cx.peers[peer].run_id());
        if self.registry.merge(lease) {
            if from.is_none() {
                self.registry.log(id);
            }
            self.review(cx, id, now);
        }
    }

    /// Serves the requests for the keys that have changed, and queues the changes of leases for the peers.
    pub fn serve_and_send(&mut self, cx: &mut Context<'_>, now: Now) {
        if !self.changed.is_empty() {
            let mut keys = std::mem::take(&mut self.changed);
            keys.sort_unstable();
            keys.dedup();
            keys.iter().for_each(|key| self.serve(cx, *key, now));
            self.changed.clear();
        }
        cx.peers.all().for_each(|peer| self.send_to(cx.peers, peer, now.at));
    }

    /// Refuses all requests that wait for a lease, and returns their tickets and decisions.
    pub fn refuse_waiters(&mut self) -> Vec<(u64, Decision)> {
        let waiters = self.queues.values_mut().flat_map(|queue| queue.waiters.drain(..));
        waiters.map(|waiter| (waiter.ticket, Decision { allowed: false, ..waiter.refused })).collect()
    }

    /// Whether all leases that a peer lacks have been queued for it.
    pub fn has_sent_all(&self, peers: &Peers, peer: PeerIndex) -> bool {
        self.registry.is_sent(peers[peer].feed().leases())
    }

    /// Queues the leases that a peer lacks, until the link's backlog is full.
    pub fn send_to(&self, peers: &mut Peers, peer: PeerIndex, now: Instant) {
        if self.has_sent_all(peers, peer) {
            return;
        }
        // queue nothing that can't be delivered soon, because the time that a record spends in a queue prolongs the
        // lease
        if peers[peer].feed().confirmed().is_none() || !peers.shares_counts(peer) || !peers.expects(peer, now) {
            return;
        }
        let link = &mut peers[peer];
        for (number, lease) in self.registry.logged_after(link.feed().leases()) {
            if link.backlog() >= BACKLOG_MAX {
                return;
            }
            let item = KeyItem::Lease(Box::new(lease.record.clone()), lease.until.since(now).0);
            link.queue_for_key(lease.key, &lease.rule, item);
            link.feed_mut().note_leases_sent(number);
        }
    }

    /// Takes over sending the leases whose last change came from a run that has ended or is silent. That run may not
    /// have reached all peers, and does not reach the peers that join later.
    pub fn pass_on_orphans(&mut self, peers: &Peers) {
        self.registry.adopt(|run| !peers.membership().list().has(&run.node, run.number));
        self.registry.pass_on(peers.unheard());
    }

    /// Notes that this process was paused, so renewals from peers may be unread until `until`.
    pub const fn note_pause(&mut self, until: Instant) {
        self.behind_until = until;
    }

    /// Records what a peer's run waits for under a key.
    pub fn take_want(&mut self, run: RunId, key: KeyId, rule: &Arc<Rule>, want: Want, now: Instant) {
        if rule.is_concurrency() && (self.queues.len() < QUEUES_MAX || self.queues.contains_key(&key)) {
            let until = now.plus(REPEAT_EVERY.times(4));
            self.queues.entry(key).or_default().hear(Wanted { run, want, rule: Arc::clone(rule), until });
            self.changed.push(key);
        }
    }

    /// Notes that a piece of a key has arrived.
    pub fn note_piece(&mut self, key: KeyId) {
        if let Some(queue) = self.queues.get_mut(&key) {
            queue.repeat();
            self.changed.push(key);
        }
    }

    /// Whether this node's slice of a key pays for a lease in that division, or a request waits for the key.
    pub fn is_in_use(&self, key: KeyId, division: Option<u64>) -> bool {
        self.registry.paid(key, division, WHOLE) > Amount::ZERO || self.queues.contains_key(&key)
    }
}
