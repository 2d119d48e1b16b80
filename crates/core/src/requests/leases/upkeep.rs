//! Keeps leases up to date: with the time, with the peers, and with recounts.

use std::sync::Arc;

use super::context::Context;
use super::registry::Lease;
use super::sending::BACKLOG_MAX;
use super::{Leases, is_saved_at_once};
use crate::crdt::RunId;
use crate::crdt::lease_state::{LeaseId, LeaseState, REMEMBERED, State};
use crate::escrow::share::WHOLE;
use crate::gossip::peers::PeerIndex;
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::RuledKey;
use crate::model::time::{Instant, Nanos, Now};

/// A lease that waits for its keeper or for a silent node is reviewed this often.
const REVIEW_EVERY: Nanos = Nanos::from_millis(100);
/// A member that was silent has sent its changes of leases within this time after its return.
const RECORDS_AWAITED: Nanos = Nanos::SECOND;
/// The most leases that one tick reviews, and the most packed ones.
const REVIEWED_PER_TICK: usize = 4096;

impl Leases {
    /// Acts on a lease's current state: books it, updates its key's level, and schedules its next review or forgets it.
    ///
    /// Must be called after each change of the lease.
    pub(super) fn review(&mut self, cx: &mut Context<'_>, id: LeaseId, now: Now) {
        let Some(lease) = self.registry.get(id) else { return };
        let is_bookable = !lease.is_booked(now.at) && !self.is_restoring;
        if is_bookable && cx.is_keeper(&lease.record.run, now.at) {
            self.book(cx, id, now);
        }

        let Some(lease) = self.registry.get(id) else { return };
        let is_over = now.at >= lease.until;
        let is_booked = lease.is_booked(now.at);
        let is_refunded_twice = lease.record.bookings.len() > 1 && lease.unbooked(now.at).granted > 0;
        if is_refunded_twice && !is_over {
            self.booked_twice.insert((lease.key, id));
        } else {
            self.booked_twice.remove(&(lease.key, id));
        }

        if is_saved_at_once(&lease.rule)
            && let Some(unsaved) = &mut self.registry.unsaved
        {
            unsaved.insert(id);
        }
        self.update_held(cx, id, now);

        // A joining node keeps an unbooked lease beyond its time, because it may have to book the lease once it has
        // joined.
        let may_book_later = !is_booked && !cx.keeps_leases();
        if is_over && !may_book_later {
            self.registry.forget(id);
        } else if !self.at_store.contains_key(&id) {
            self.registry.pack(id, now.at);
        }
    }

    /// Notes whether a lease is held and paid for, schedules its next review, and updates the slots of its key.
    fn update_held(&mut self, cx: &Context<'_>, id: LeaseId, now: Now) {
        let Some(lease) = self.registry.get(id) else { return };
        let state = lease.state(now.at);
        let is_held = state == State::Held;
        let is_expired = state == State::Expired;
        let awaits_renewal = is_expired && lease.is_paid() && self.may_be_renewed(cx, lease, now.at);
        let is_paid = is_held || awaits_renewal;
        let due = if awaits_renewal || !lease.is_booked(now.at) {
            now.at.plus(REVIEW_EVERY)
        } else if is_held {
            lease.until.minus(REMEMBERED)
        } else {
            lease.until
        };
        let has_just_expired = is_expired && lease.is_held();
        if has_just_expired && cx.is_keeper(&lease.record.run, now.at) {
            *self.expired.entry(cx.table().catalog().tally(&lease.rule)).or_default() += 1;
        }
        let is_changed = lease.is_held() != is_held || lease.is_paid() != is_paid;
        if !is_changed || !lease.takes_slots() {
            self.registry.count(id, is_held, is_paid, due, now);
            return;
        }

        let key = lease.key;
        let rule = Arc::clone(&lease.rule);
        let cost = Amount::tokens(lease.record.cost);
        // A closed slice is not computed from the leases. It gets slots back here, but only those that it has granted
        // since it closed.
        let membership = cx.peers.membership();
        let is_from_own_slice = lease.is_own() && membership.paying_division() == Some(lease.record.division);
        let is_freed = lease.is_paid() && !is_paid;
        let freed = if is_freed && is_from_own_slice && membership.is_closed() { cost } else { Amount::ZERO };

        let held_before = self.registry.held(key);
        self.registry.count(id, is_held, is_paid, due, now);
        let is_scarce = held_before.max(self.registry.held(key)) >= rule.whole().scaled(1, 2);
        let is_large = cost >= rule.whole().scaled(1, 20);
        self.batch.is_urgent |= is_scarce || is_large;

        let mut shard = cx.table().lock(key);
        let entry = self.follow_leases(cx, &mut shard, key, &rule, now);
        entry.give_back_to_slice(now, freed);
        let tally = entry.tally();
        let debt = -entry.levels(now).total;
        shard.tallies().note_debt(tally, debt);
        self.changed.push(key);
    }

    /// Whether a lease that has expired here must keep its tokens, because its holder may be renewing it at a node that
    /// this node does not hear. A renewal is most likely at the node that granted the lease, or at the node that last
    /// changed it.
    fn may_be_renewed(&self, cx: &Context<'_>, lease: &Lease, now: Instant) -> bool {
        if !lease.takes_slots() {
            return false;
        }
        let summary = cx.limiter.summary().get();
        let own = cx.peers.membership().run_id();
        let is_heard = |run: &RunId| *run == own || cx.live_member(run, now).is_some();
        let is_near = || is_heard(&lease.record.run) && lease.source.as_ref().is_none_or(is_heard);
        let is_cut_off = summary.silent > summary.members / 2 || now < self.behind_until;
        if is_cut_off {
            return true;
        }
        summary.silent > 0 && !is_near()
    }

    /// Reviews the leases that are due, which ends the expired ones. Also notes whether members may be missing changes.
    pub fn tick(&mut self, cx: &mut Context<'_>, now: Now) {
        self.is_restoring = false;
        self.batch.sent_at_once = 0;
        let peers = &*cx.peers;
        let members = peers.membership().members();
        let is_current = |(peer, _): &(PeerIndex, _)| peers[*peer].backlog() < BACKLOG_MAX;
        let lagging = members.saturating_sub(1 + peers.live_members(now.at).filter(is_current).count());
        if lagging > self.lagging {
            self.registry.note_lagging(now.at);
        }
        self.lagging = lagging;
        if cx.limiter.summary().get().silent > 0 {
            self.records_awaited_until = now.at.plus(RECORDS_AWAITED);
        }
        for _ in 0..REVIEWED_PER_TICK {
            let Some(id) = self.registry.next_due(now.at) else { break };
            self.review(cx, id, now);
        }
        for _ in 0..REVIEWED_PER_TICK {
            let Some(id) = self.registry.unpack_due(now.at) else { break };
            self.review(cx, id, now);
        }
    }

    /// Makes the levels and slices of concurrency limits anew, after a division or in a new table.
    pub fn divide(&mut self, cx: &Context<'_>, now: Now) {
        for (key, rule) in self.registry.keys() {
            self.follow_leases(cx, &mut cx.table().lock(key), key, rule, now);
        }
    }

    /// Merges a lease from the peer `from`, or from a snapshot if `from` is `None`. The node remembers the lease for
    /// `kept`.
    ///
    /// A lease from a snapshot is also logged for the peers. After such a lease, none is booked until the next tick.
    pub fn merge(
        &mut self,
        cx: &mut Context<'_>,
        from: Option<PeerIndex>,
        RuledKey { key, rule }: RuledKey<'_>,
        record: LeaseState,
        kept: Nanos,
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
            self.await_reports(cx, id, now);
            self.review(cx, id, now);
            if from.is_some() {
                self.withdraw_duplicates(cx, id, now);
            }
        }
    }

    /// Whether [`Self::tick`] has to look at a lease by that time.
    pub fn is_review_due(&self, by: Instant) -> bool {
        self.registry.is_due(by)
    }

    /// Notes that this process was paused, so renewals that peers have sent may still be unprocessed until `until`.
    pub const fn note_pause(&mut self, until: Instant) {
        self.behind_until = until;
    }

    /// Whether this node's slice of a key pays for a lease in that division.
    pub fn is_in_use(&self, key: KeyId, division: Option<u64>) -> bool {
        self.registry.paid(key, division, WHOLE) > Amount::ZERO
    }
}
