//! A lease, with what one node knows about it beyond its replicated state.

use std::sync::Arc;

use crate::crdt::lease_state::{End, LeaseState, LeaseView, REMEMBERED, State};
use crate::crdt::{Counted, RunId};
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos, Now};

/// A lease at one node.
#[derive(Clone, Debug)]
pub struct Lease {
    pub record: LeaseState,
    /// The id of the entry of the lease's key.
    pub key: KeyId,
    pub rule: Arc<Rule>,
    /// When the node forgets the lease, which is [`REMEMBERED`] after the expiry. The expiry itself is not stored,
    /// because an [`Instant`] can't express a time before the node's start.
    pub until: Instant,
    /// The peer whose message has last changed the lease. `None` if this node has changed the lease since.
    pub source: Option<RunId>,
    /// The wall-clock time at which this node has last seen the lease change while several runs had booked it.
    pub corrected_at: u64,
    /// Whether this node has granted the lease.
    is_own: bool,
    /// Whether the lease counts as held.
    ///
    /// `is_paid` says whether its tokens are subtracted from slices. They may still be after the lease has expired,
    /// while a silent node could be renewing it.
    pub(super) is_held: bool,
    pub(super) is_paid: bool,
    /// The lease's number in the log, or 0 if it is not in the log.
    pub(super) logged: u64,
    /// When the lease is next reviewed. `None` until the first review.
    pub(super) due: Option<Instant>,
    /// The time of the first review.
    pub(super) known_since: Instant,
}

impl Lease {
    /// A lease that the node forgets at `until`.
    pub const fn new(record: LeaseState, key: KeyId, rule: Arc<Rule>, until: Instant, is_own: bool) -> Self {
        Self {
            record,
            key,
            rule,
            until,
            source: None,
            corrected_at: 0,
            is_own,
            is_held: false,
            is_paid: false,
            logged: 0,
            due: None,
            known_since: Instant::START,
        }
    }

    pub const fn is_own(&self) -> bool {
        self.is_own
    }

    pub const fn is_held(&self) -> bool {
        self.is_held
    }

    pub const fn is_paid(&self) -> bool {
        self.is_paid
    }

    /// Whether the lease takes tokens of a concurrency limit while it is held.
    pub fn takes_slots(&self) -> bool {
        self.record.is_counted && self.record.cost > 0 && self.rule.is_concurrency()
    }

    pub const fn expires_in(&self, now: Instant) -> Nanos {
        self.until.since(now).since(REMEMBERED)
    }

    /// Until when the lease must be remembered for its idempotency key, if it has one. That is [`REMEMBERED`] after its
    /// end or its expiry.
    pub(super) fn pinned_until(&self, now: Now) -> Option<Instant> {
        if self.record.is_once() {
            return Some(self.until);
        }
        let after_end = |end: End| now.at.plus(Nanos(end.at).plus(REMEMBERED).since(Nanos(now.wall)));
        let until = self.record.end.map_or(Instant::NEVER, after_end).min(self.until);
        self.record.id.has_idempotency_key().then_some(until)
    }

    /// Renews the lease, so that it is remembered `until` then.
    pub(in crate::requests::leases) fn renew(&mut self, until: Instant, now: Now) {
        self.record.renewed = self.record.renewed.saturating_add(1).max(now.wall);
        self.until = until;
    }

    /// The lease's state at `now`. A lease that has expired here is held again if a renewal arrives late.
    pub fn state(&self, now: Instant) -> State {
        match self.record.end {
            Some(End { cost: None, .. }) => State::Released,
            Some(End { cost: Some(_), .. }) => State::Settled,
            None if self.expires_in(now) > Nanos::ZERO => State::Held,
            None => State::Expired,
        }
    }

    /// What a lease under a rate should cost by now.
    pub fn due_cost(&self, now: Instant) -> u64 {
        match self.record.end {
            Some(end) => end.cost.unwrap_or(0),
            None if self.record.refunds_on_expiry && self.state(now) == State::Expired => 0,
            None => self.record.cost,
        }
    }

    /// The tokens that the lease's keeper has yet to charge or to refund.
    pub fn unbooked(&self, now: Instant) -> Counted {
        if !self.record.is_counted || self.rule.is_concurrency() {
            return Counted::default();
        }
        self.record.unbooked(self.due_cost(now))
    }

    /// Whether nothing is left to charge or to refund.
    pub(in crate::requests::leases) fn is_booked(&self, now: Instant) -> bool {
        self.unbooked(now) == Counted::default()
    }

    pub fn view(&self, now: Now) -> LeaseView {
        let record = &self.record;
        let state = self.state(now.at);
        LeaseView {
            id: record.id,
            rule: Arc::clone(&self.rule),
            key: Arc::clone(&record.key),
            cost: record.end.and_then(|end| end.cost).unwrap_or(record.cost),
            holder: record.holder.clone(),
            node: Arc::clone(&record.run.node),
            state,
            age: Nanos(now.wall.saturating_sub(record.granted)),
            ttl: Nanos(record.ttl),
            expires_in: if state == State::Held { self.expires_in(now.at) } else { Nanos::ZERO },
            is_booked: self.is_booked(now.at),
            delay: Nanos(self.delayed_until().unwrap_or(0).saturating_sub(now.wall)),
        }
    }

    /// The wall-clock time until which a leaky bucket has delayed the holder's work.
    pub fn delayed_until(&self) -> Option<u64> {
        let has_delay =
            !self.rule.algorithm().windowed() && !self.record.is_once() && self.record.window_end != u64::MAX;
        has_delay.then_some(self.record.window_end)
    }
}
