//! Keeps leases up to date: with the time, with the peers, and with recounts.

use std::sync::Arc;

use parking_lot::MutexGuard;

use super::slots::{REPEAT_EVERY, follow_leases};
use crate::amount::Amount;
use crate::counts::{Counted, RunId};
use crate::decision::{Decision, LimitRef};
use crate::key::KeyId;
use crate::lease::{Lease, LeaseId, Queue, REMEMBERED, Record, State, Want, Wanted};
use crate::limit::{Origin, Rule};
use crate::link::wire::KeyItem;
use crate::node::cluster::Cluster;
use crate::node::{Node, Outbox};
use crate::time::{Instant, Nanos, Now};

/// A lease that waits for its keeper or for a silent node is reviewed this often.
const REVIEW_EVERY: Nanos = Nanos::from_millis(100);
/// The most leases that one tick reviews.
const REVIEWED_PER_TICK: usize = 4096;
/// Leases are not queued for a peer that has left this many bytes unconfirmed. It gets their later states instead.
const BACKLOG_MAX: usize = 2 << 20;
/// The most keys for which a node remembers what peers wait for.
const QUEUES_MAX: usize = 65_536;

impl Node {
    /// Counts a lease as what it is now. Must follow each change of it.
    pub(super) fn review(&self, cluster: &mut Cluster, id: LeaseId, now: Now) {
        let is_unbooked = |lease: &&Lease| lease.unbooked(now.at) != Counted::default();
        let unbooked = cluster.leasing.leases.get(id).filter(is_unbooked);
        if unbooked.is_some_and(|lease| cluster.is_keeper(&lease.record.run, now.at)) {
            self.book(cluster, id, now);
        }
        let Some(lease) = cluster.leasing.leases.get(id) else { return };
        let state = lease.state(now.at);
        let (is_held, is_expired) = (state == State::Held, state == State::Expired);
        let is_paid = is_held || is_expired && lease.is_paid() && self.may_be_renewed(cluster, lease, now.at);
        let due = match is_held {
            _ if is_unbooked(&lease) || is_paid != is_held => now.at.plus(REVIEW_EVERY),
            true => lease.until.minus(REMEMBERED),
            false => lease.until,
        };
        if is_expired && lease.is_held() && cluster.is_keeper(&lease.record.run, now.at) {
            *cluster.leasing.expired.entry(self.catalog.read().tally(&lease.rule)).or_default() += 1;
        }
        let is_changed = lease.takes_slots() && (lease.is_held(), lease.is_paid()) != (is_held, is_paid);
        let (key, rule, is_over) = (lease.key, is_changed.then(|| Arc::clone(&lease.rule)), now.at >= lease.until);
        let is_freed = lease.is_own() && lease.is_paid() && !is_paid;
        let is_freed = is_freed && cluster.membership.paying_division() == Some(lease.record.division);
        let freed = Amount::tokens(if is_freed && cluster.membership.is_closed() { lease.record.cost } else { 0 });
        cluster.leasing.leases.count(id, is_held, is_paid, due);
        if let Some(rule) = rule {
            let mut shard = self.shard(key).lock();
            let entry = follow_leases(cluster, &mut shard, key, &rule, now);
            // a closed slice only gets back what it has granted since it closed
            entry.slice.give_back(&entry.rule, now, freed);
            let (tally, debt) = (entry.tally, -entry.levels(now).total);
            shard.tallies.note_debt(tally, debt);
            cluster.leasing.changed.push(key);
        }
        if is_over {
            cluster.leasing.leases.forget(id);
        }
    }

    /// Whether a lease that has expired here must keep its tokens, because its holder may be renewing it at a node that
    /// this one does not hear. The likely nodes are the one that has granted it, and the one that has last changed it.
    fn may_be_renewed(&self, cluster: &Cluster, lease: &Lease, now: Instant) -> bool {
        let (standing, own) = (self.standing(), cluster.membership.run_id());
        let is_heard = |run: &RunId| {
            *run == own || cluster.live_members(now).any(|(place, _)| cluster.links[place].run_id() == *run)
        };
        let is_near = || is_heard(&lease.record.run) && lease.source.as_ref().is_none_or(is_heard);
        let is_cut_off = standing.silent > standing.members / 2 || now < cluster.leasing.behind_until;
        lease.takes_slots() && (is_cut_off || standing.silent > 0 && !is_near())
    }

    /// Ends the leases that have expired, and the requests whose time is up.
    pub(in crate::node) fn tick_leases(&self, cluster: &mut Cluster, now: Now) {
        for _ in 0..REVIEWED_PER_TICK {
            let Some(id) = cluster.leasing.leases.next_due(now.at) else { break };
            self.review(cluster, id, now);
        }
        cluster.leasing.changed.extend(cluster.leasing.queues.keys());
    }

    /// Makes the levels and slices of concurrency limits anew, after a division or in a new table.
    pub(in crate::node) fn divide_slots(&self, cluster: &mut Cluster, now: Now) {
        for (key, rule) in cluster.leasing.leases.keys() {
            follow_leases(cluster, &mut self.shard(key).lock(), key, rule, now);
        }
        cluster.leasing.queues.values_mut().for_each(Queue::repeat);
        cluster.leasing.changed.extend(cluster.leasing.queues.keys());
    }

    /// Takes in a lease from the peer at `place`, or else from a snapshot. It is to be kept for `kept`.
    pub(in crate::node) fn merge_lease(
        &self,
        cluster: &mut Cluster,
        place: Option<usize>,
        (key, rule): (KeyId, &Arc<Rule>),
        (record, kept): (Record, Nanos),
        now: Now,
    ) {
        let id = record.id;
        let mut lease = Lease::new(record, key, Arc::clone(rule), now.at.plus(kept), false);
        lease.source = place.map(|place| cluster.links[place].run_id());
        if cluster.leasing.leases.merge(lease) {
            if place.is_none() {
                cluster.leasing.leases.log(id);
            }
            self.review(cluster, id, now);
        }
    }

    /// Serves the requests for the keys that have changed, and queues the changes of leases for the peers.
    pub(in crate::node) fn tend_leases(&self, cluster: &mut Cluster, now: Now) {
        if !cluster.leasing.changed.is_empty() {
            let mut keys = std::mem::take(&mut cluster.leasing.changed);
            keys.sort_unstable();
            keys.dedup();
            keys.iter().for_each(|key| self.serve(cluster, *key, now));
            cluster.leasing.changed.clear();
        }
        (0..cluster.links.len()).for_each(|place| cluster.feed_leases(place, now.at));
    }

    /// Ends a call that has not changed the members.
    pub(in crate::node) fn finish_quickly(
        &self,
        mut cluster: MutexGuard<'_, Cluster>,
        now: Now,
        outbox: &mut impl Outbox,
    ) {
        if !cluster.refunds.is_empty() {
            return self.finish_call(cluster, now, outbox);
        }
        self.tend_leases(&mut cluster, now);
        cluster.send_due(now, |to, bytes| outbox.send(to, bytes));
        self.unlock(cluster, now, outbox);
    }

    /// Unlocks the cluster, and passes on what has become of leases meanwhile.
    pub(in crate::node) fn unlock(&self, mut cluster: MutexGuard<'_, Cluster>, now: Now, outbox: &mut impl Outbox) {
        let leasing = &mut cluster.leasing;
        let (answers, booked) = (std::mem::take(&mut leasing.answers), std::mem::take(&mut leasing.booked));
        drop(cluster);
        answers.into_iter().for_each(|(ticket, decision)| outbox.answer(ticket, vec![decision]));
        for (id, rule, key) in booked {
            let is_inline = rule.origin() == Origin::Inline;
            outbox.booked(if is_inline { LimitRef::Inline(&rule) } else { LimitRef::Named(rule.limit()) }, &key);
            self.retry_keys(&[id], now, outbox);
        }
    }

    /// Refuses all requests that wait for a lease.
    pub(in crate::node) fn refuse_waiters(&self, outbox: &mut impl Outbox) {
        let mut cluster = self.cluster.lock();
        let waiters: Vec<_> = cluster.leasing.queues.values_mut().flat_map(|queue| queue.waiters.drain(..)).collect();
        drop(cluster);
        for waiter in waiters {
            outbox.answer(waiter.ticket, vec![Decision { allowed: false, ..waiter.refused }]);
        }
    }
}

impl Cluster {
    /// Queues the leases that the peer at `place` lacks, as far as its link takes them.
    pub(in crate::node) fn feed_leases(&mut self, place: usize, now: Instant) {
        let link = &self.links[place];
        if self.leasing.leases.is_sent(link.feed.leases) {
            return;
        }
        // the time that a record spends in a queue would prolong the lease
        if link.feed.confirmed.is_none() || !self.shares_counts(link) || !self.expects(link, now) {
            return;
        }
        let link = &mut self.links[place];
        for (number, lease) in self.leasing.leases.logged_after(link.feed.leases) {
            if link.channel.backlog() >= BACKLOG_MAX {
                return;
            }
            let item = KeyItem::Lease(Box::new(lease.record.clone()), lease.until.since(now).0);
            link.queue_for_key(lease.key, &lease.rule, item, &self.runs);
            link.feed.leases = number;
        }
    }

    /// Records what the peer at `place` waits for.
    pub(in crate::node) fn hear_want(&mut self, place: usize, key: KeyId, rule: &Arc<Rule>, want: Want, now: Instant) {
        let (run, queues) = (self.links[place].run_id(), &mut self.leasing.queues);
        if rule.is_concurrency() && (queues.len() < QUEUES_MAX || queues.contains_key(&key)) {
            let until = now.plus(REPEAT_EVERY.times(4));
            queues.entry(key).or_default().hear(Wanted { run, want, rule: Arc::clone(rule), until });
            self.leasing.changed.push(key);
        }
    }

    /// Notes that a piece of a key has arrived.
    pub(in crate::node) fn note_piece(&mut self, key: KeyId) {
        if let Some(queue) = self.leasing.queues.get_mut(&key) {
            queue.repeat();
            self.leasing.changed.push(key);
        }
    }

    /// The link to that run, if it can exchange pieces with this node now.
    pub(super) fn partner(&self, run: &RunId, now: Instant) -> Option<usize> {
        let is_it = |place: usize| self.links[place].run == run.number && self.links[place].replica.node == run.node;
        let (place, peer) = self.live_members(now).find(|(place, _)| is_it(*place))?;
        self.membership.shares_division_with(peer).then_some(place)
    }
}
