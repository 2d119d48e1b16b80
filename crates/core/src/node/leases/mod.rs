//! The node's methods for leases. See [`crate::lease`] for how they work.
//!
//! All leases are behind the cluster's lock, which checks never take.

mod booking;
mod slots;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::check::{reserved, validate};
use super::cluster::Cluster;
use super::{Node, Outbox};
use crate::decision::{Check, CheckError, Decision, LimitRef, Refunded};
use crate::key::KeyId;
use crate::lease::{
    Acquired, Change, End, HOLDER_BYTES_MAX, Lease, LeaseError, LeaseId, LeaseRequest, LeaseTally, LeaseView,
    REMEMBERED, Record, State, Terms,
};
use crate::limit::{Algorithm, COST_MAX, Rule, RuleSpec};
use crate::rate::Rate;
use crate::table::Urgency;
use crate::time::{Nanos, Now};

/// A listing locks the cluster for this many leases at a time.
const LISTED_PER_LOCK: usize = 4096;

impl Node {
    /// Decides a request for a lease under a concurrency limit. If it has to wait, it does so under `ticket`; without
    /// one it is refused. Requests are served in order of arrival.
    ///
    /// # Errors
    /// [`LeaseError`].
    pub fn acquire(
        &self,
        request: &LeaseRequest<'_>,
        ticket: Option<u64>,
        now: Now,
        outbox: &mut impl Outbox,
    ) -> Result<Acquired, LeaseError> {
        let LeaseRequest { check, terms, .. } = request;
        validate(check.key, check.cost)?;
        if let Some(holder) = terms.holder.as_ref().filter(|holder| holder.len() > HOLDER_BYTES_MAX) {
            return Err(LeaseError::Holder(holder.len()));
        }
        let rule = self.rule_of(check.limit, check.key, now)?;
        reserved(&rule, check.priority)?;
        let mut cluster = self.cluster.lock();
        if cluster.leasing.leases.is_full() {
            return Err(LeaseError::TooMany);
        }
        if !rule.is_concurrency() {
            return Ok(Acquired::NeedsCheck);
        }
        let acquired = self.take_slots(&mut cluster, request, &rule, ticket, now);
        self.finish_quickly(cluster, now, outbox);
        Ok(acquired)
    }

    /// Makes a lease of a check under a rate, which `decision` has just allowed.
    ///
    /// # Errors
    /// [`CheckError`] if the limit has been removed meanwhile.
    pub fn reserve(
        &self,
        request: &LeaseRequest<'_>,
        decision: &Decision,
        now: Now,
        outbox: &mut impl Outbox,
    ) -> Result<(), CheckError> {
        let LeaseRequest { check, terms, .. } = request;
        let (rule, key) = (self.rule_of(check.limit, check.key, now)?, self.key_id(check.limit, check.key));
        let mut cluster = self.cluster.lock();
        let mut lease = new_lease(&cluster, check, terms, key, &rule, decision, now);
        lease.record.is_counted &= !rule.is_concurrency();
        if rule.algorithm().windowed() {
            lease.record.window_end = now.wall.saturating_add(decision.reset_after.0);
        }
        let mut shard = self.shard(key).lock();
        lease.record.part = shard.find(key, now).map_or(0, |entry| entry.part());
        // a peer that has the lease must have its grant, or it could refund what it has never counted
        if cluster.membership.table().is_some() {
            shard.note_urgent(key);
            cluster.report_shard(&mut shard, Urgency::Urgent, now);
            cluster.end_report();
        }
        drop(shard);
        self.add_own(&mut cluster, lease, now);
        self.finish_quickly(cluster, now, outbox);
        Ok(())
    }

    /// Takes back a request whose caller has gone, whether it still waits or has its lease by now.
    pub fn abandon(&self, request: &LeaseRequest<'_>, now: Now, outbox: &mut impl Outbox) {
        let (key, id) = (self.key_id(request.check.limit, request.check.key).of_slots(), request.terms.id);
        let mut cluster = self.cluster.lock();
        if let Some(queue) = cluster.leasing.queues.get_mut(&key) {
            queue.waiters.retain(|waiter| waiter.terms.id != id);
            cluster.leasing.changed.push(key);
        }
        self.end_lease(&mut cluster, id, None, now);
        self.finish_quickly(cluster, now, outbox);
    }

    /// Renews, releases or settles a lease of any node. Only the first release or settlement counts.
    ///
    /// # Errors
    /// [`LeaseError`]. A lease that another node has just granted may be [`LeaseError::Unknown`] for a moment.
    pub fn change_lease(
        &self,
        id: LeaseId,
        change: Change,
        now: Now,
        outbox: &mut impl Outbox,
    ) -> Result<LeaseView, LeaseError> {
        let mut cluster = self.cluster.lock();
        if !cluster.keeps_leases() {
            return Err(LeaseError::Unavailable);
        }
        let lease = cluster.leasing.leases.get_mut(id).ok_or(LeaseError::Unknown)?;
        match (change, lease.state(now.at)) {
            (Change::Settle(cost), _) if cost > COST_MAX => return Err(CheckError::Cost(cost).into()),
            (Change::Settle(_), _) if lease.rule.is_concurrency() => {
                return Err(LeaseError::NoRate(lease.rule.limit().to_owned()));
            }
            (Change::Renew, State::Held) => {
                lease.record.renewed = lease.record.renewed.saturating_add(1).max(now.wall);
                lease.until = now.at.plus(Nanos(lease.record.ttl)).plus(REMEMBERED);
                cluster.leasing.leases.log(id);
                self.review(&mut cluster, id, now);
            }
            (Change::Renew, state) | (_, state @ State::Expired) => return Err(LeaseError::Ended(state)),
            (Change::Release, _) => self.end_lease(&mut cluster, id, None, now),
            (Change::Settle(cost), _) => self.end_lease(&mut cluster, id, Some(cost), now),
        }
        let view = cluster.leasing.leases.get(id).map(|lease| lease.view(now));
        self.finish_quickly(cluster, now, outbox);
        view.ok_or(LeaseError::Unknown)
    }

    /// The lease with that id, held or ended.
    #[must_use]
    pub fn lease(&self, id: LeaseId, now: Now) -> Option<LeaseView> {
        self.cluster.lock().leasing.leases.get(id).map(|lease| lease.view(now))
    }

    /// The leases that are held in the whole cluster, the oldest first. All, or those of one limit or of one key.
    #[must_use]
    pub fn leases(&self, limit: Option<&str>, key: Option<&str>, now: Now) -> Vec<LeaseView> {
        let mut views = Vec::new();
        self.visit_held(now, |lease| {
            if limit.is_none_or(|limit| limit == lease.rule.limit()) && key.is_none_or(|key| *key == *lease.record.key)
            {
                views.push(lease.view(now));
            }
        });
        views.sort_by_key(|view| std::cmp::Reverse(view.age));
        views
    }

    /// The leases of each limit, by the names of [`Self::tallies`].
    #[must_use]
    pub fn lease_tallies(&self, now: Now) -> Vec<(String, LeaseTally)> {
        let (catalog, mut held) = (Arc::clone(&self.catalog.read()), BTreeMap::new());
        self.visit_held(now, |lease| *held.entry(catalog.tally(&lease.rule)).or_default() += 1);
        let expired = self.cluster.lock().leasing.expired.clone();
        let of = |counts: &BTreeMap<u16, u64>, tally| counts.get(&tally).copied().unwrap_or(0);
        let names = catalog.tally_names().iter().cloned().zip(0..=u16::MAX);
        names.map(|(name, tally)| (name, LeaseTally { held: of(&held, tally), expired: of(&expired, tally) })).collect()
    }

    fn visit_held(&self, now: Now, mut visit: impl FnMut(&Lease)) {
        let mut last = None;
        loop {
            let cluster = self.cluster.lock();
            let some = cluster.leasing.leases.after(last.take()).take(LISTED_PER_LOCK);
            let some = some.inspect(|lease| last = Some(lease.record.id));
            some.filter(|lease| lease.state(now.at) == State::Held).for_each(&mut visit);
            if last.is_none() {
                return;
            }
        }
    }

    /// Releases all leases of a key under a concurrency limit.
    pub(super) fn release_all(&self, key: KeyId, rule: &Rule, now: Now) -> Refunded {
        let mut cluster = self.cluster.lock();
        let refunded = cluster.leasing.leases.held(key).ceil();
        let all = cluster.leasing.leases.after(None).filter(|lease| lease.key == key && lease.is_paid());
        let ids: Vec<LeaseId> = all.map(|lease| lease.record.id).collect();
        ids.into_iter().for_each(|id| self.end_lease(&mut cluster, id, None, now));
        Refunded { refunded, capacity: rule.capacity(), remaining: rule.capacity() }
    }

    pub(super) fn rule_of(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Result<Arc<Rule>, CheckError> {
        Ok(self.catalog.read().rule(limit, key, now)?.into_owned())
    }

    fn add_own(&self, cluster: &mut Cluster, lease: Lease, now: Now) {
        let id = lease.record.id;
        cluster.leasing.leases.merge(lease);
        cluster.leasing.leases.log(id);
        self.review(cluster, id, now);
    }

    /// Releases a lease or settles it at `cost`, unless its holder has ended it before.
    fn end_lease(&self, cluster: &mut Cluster, id: LeaseId, cost: Option<u64>, now: Now) {
        if let Some(lease) = cluster.leasing.leases.get_mut(id).filter(|lease| lease.record.end.is_none()) {
            lease.record.end = Some(End { at: now.wall, cost });
            cluster.leasing.leases.log(id);
            self.review(cluster, id, now);
        }
    }
}

/// The lease for a check that `decision` allows.
fn new_lease(
    cluster: &Cluster,
    check: &Check<'_>,
    terms: &Terms,
    key: KeyId,
    rule: &Arc<Rule>,
    decision: &Decision,
    now: Now,
) -> Lease {
    let longest = rule.spec().lease_ttl;
    let ttl = terms.ttl.map_or(longest, |ttl| ttl.min(longest));
    let record = Record {
        id: terms.id,
        key: check.key.into(),
        holder: terms.holder.clone(),
        run: cluster.membership.run_id(),
        division: cluster.membership.paying_division().unwrap_or(0),
        cost: check.cost,
        is_counted: decision.reason.is_none() && !rule.rate().is_fixed(),
        refunds_on_expiry: terms.refunds_on_expiry,
        ttl: ttl.0,
        granted: now.wall,
        part: 0,
        window_end: u64::MAX,
        renewed: 0,
        end: None,
        bookings: Vec::new(),
    };
    Lease::new(record, key, describable(rule), now.at.plus(ttl).plus(REMEMBERED), true)
}

/// A rule of the same limit that peers can be told. Blocked and unlimited rules have no description, and count nothing.
fn describable(rule: &Arc<Rule>) -> Arc<Rule> {
    if !rule.rate().is_fixed() {
        return Arc::clone(rule);
    }
    let rate = if rule.is_concurrency() { Rate::at_once(1) } else { Rate::new(1, Nanos::SECOND) };
    let other = |rate| Rule::new(rule.limit(), rule.origin(), RuleSpec::new(Algorithm::TokenBucket, rate)).ok();
    rate.ok().and_then(other).map_or_else(|| Arc::clone(rule), Arc::new)
}
