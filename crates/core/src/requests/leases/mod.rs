//! Keeps a node's leases.
//!
//! [`crate::crdt::lease_state`] explains how leases work, and defines *settlement*, *keeper* and *booking*.
//!
//! | file | does |
//! | --- | --- |
//! | `registry` | stores the leases, and logs their changes for the peers |
//! | `slots.rs` | decides requests under a concurrency limit |
//! | `booking.rs` | charges or refunds the difference of a settlement under a rate |
//! | `idempotency.rs` | lets a charge or a refund count once, however often it is sent |
//! | `duplicates.rs` | does the same for a request for a lease |
//! | `provisional.rs` | does the same for the grants that a node has made without a share |
//! | `upkeep.rs` | expires leases, and exchanges them with the peers |
//!
//! [`Leases`] is behind the cluster's lock, which checks never take. Leases travel on the same links as counts, because
//! a peer must have a grant before it refunds that grant.

mod booking;
mod context;
mod duplicates;
mod idempotency;
mod provisional;
mod registry;
mod sending;
mod slots;
mod stays;
#[cfg(test)]
pub mod tests;
mod upkeep;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

pub use self::context::Context;
use self::duplicates::WITHDRAWN;
pub use self::registry::Lease;
use self::registry::Registry;
use self::sending::Batch;
pub use self::slots::{Ahead, rounding};
use crate::crdt::lease_state::{
    Bookings, Change, End, HOLDER_BYTES_MAX, LeaseError, LeaseId, LeaseRequest, LeaseState, LeaseView, REMEMBERED,
    State, Terms,
};
use crate::model::decision::{Check, CheckError, Decision, Refunded, validate};
use crate::model::key::KeyId;
use crate::model::limit::rate::Rate;
use crate::model::limit::{Algorithm, COST_MAX, Rule, RuleSpec, TallyId};
use crate::model::time::{Instant, Nanos, Now};
use crate::requests::reserved;
use crate::store::Settlement;

/// The results of a call that the node has to pass on. The node does so after it has unlocked the cluster.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// The keys that this node has charged or refunded for a lease.
    pub booked: Vec<KeyId>,
    /// Whether a settlement has begun to wait for a central store.
    pub has_settlements: bool,
}

/// The leases at a node.
#[derive(Debug, Default)]
pub struct Leases {
    registry: Registry,
    /// `None` stands for the default.
    max_idempotency_keys: Option<usize>,
    /// The keys of concurrency limits whose held tokens have changed.
    changed: Vec<KeyId>,
    /// How many members were silent, or had too large a backlog to be sent leases, at the last tick.
    lagging: usize,
    outcomes: Outcomes,
    /// After a pause of the process, renewals that peers have sent may still be unprocessed until this instant.
    behind_until: Instant,
    /// After a member was silent, its changes of leases may still be on their way until this instant.
    records_awaited_until: Instant,
    /// For each limit, how many leases have expired while this node was their keeper.
    expired: BTreeMap<TallyId, u64>,
    /// The leases whose bookings wait for a central store. Each has its [`Settlement`] until the driver takes that to
    /// send it.
    at_store: BTreeMap<LeaseId, Option<Settlement>>,
    /// The leases of which two nodes have refunded the same tokens, by their keys.
    booked_twice: BTreeSet<(KeyId, LeaseId)>,
    /// Whether leases have been restored since the last tick. Later states of them may follow, so nothing is booked
    /// yet.
    is_restoring: bool,
    batch: Batch,
}

impl Leases {
    /// Validates a request for a lease. Under a concurrency limit, returns the id of its key and its rule. Under a
    /// rate, returns `None`.
    pub fn admit(
        &self,
        cx: &mut Context<'_>,
        LeaseRequest { check, terms, .. }: &LeaseRequest<'_>,
        now: Now,
    ) -> Result<Option<(KeyId, Arc<Rule>)>, LeaseError> {
        validate(check.key, check.cost)?;
        if let Some(holder) = &terms.holder
            && holder.len() > HOLDER_BYTES_MAX
        {
            return Err(LeaseError::Holder(holder.len()));
        }
        let rule = cx.rule_of(check, now)?;
        reserved(&rule, check.priority)?;
        let key = cx.table().key_id(check.limit, check.key);
        let key = if rule.is_concurrency() { key.of_slots() } else { key };
        self.registry.find_room(key)?;
        if rule.is_concurrency() && !rule.rate().is_blocked_or_unlimited() {
            let shard = cx.table().lock(key);
            let is_settled = cx.peers.membership().is_settled();
            if is_settled && cx.small_limits.notice(&rule, shard.portion(&rule), shard.catalog(), now.at) {
                cx.peers.membership_mut().request_recount();
            }
        }
        Ok(rule.is_concurrency().then_some((key, rule)))
    }

    /// Makes a lease for a check under a rate. `decision` has just allowed the check.
    pub fn reserve(
        &mut self,
        cx: &mut Context<'_>,
        request: &LeaseRequest<'_>,
        decision: &Decision,
        now: Now,
    ) -> Result<(), CheckError> {
        let LeaseRequest { check, terms, .. } = request;
        let rule = cx.rule_of(check, now)?;
        let key = cx.table().key_id(check.limit, check.key);
        let mut lease = new_lease(cx, check, terms, key, &rule, decision, now);
        lease.record.is_counted &= !rule.is_concurrency();
        if rule.algorithm().windowed() {
            lease.record.window_end = now.wall.saturating_add(decision.reset_after.0);
        } else if decision.delay > Nanos::ZERO {
            lease.record.window_end = now.wall.saturating_add(decision.delay.0);
        }

        let mut shard = cx.table().lock(key);
        if let Some(entry) = shard.find(key, now) {
            // A lease that is older than the key's last reset is not refunded. This one is newer, so its grant time
            // must not be before the reset's mark, even if the clock is behind.
            let reset = Nanos::from_millis(entry.reset().mark()).0;
            lease.record.granted = now.wall.max(reset);
            lease.record.part = entry.part();
            lease.rule = lease.rule.with_stay(entry.rule().stay());
        }

        // The grant is reported before the lease is sent. Otherwise a peer could refund tokens that it has never
        // counted.
        if cx.peers.membership().table().is_some() {
            cx.replication.report_key(cx.peers, &mut shard, key, now);
        }
        drop(shard);

        self.add_own(cx, lease, now);
        Ok(())
    }

    /// Releases a lease whose holder has gone before it got the response.
    pub fn abandon(&mut self, cx: &mut Context<'_>, id: LeaseId, now: Now) {
        if !id.has_idempotency_key() {
            return self.end_lease(cx, id, None, now);
        }
        // A retry that has got the lease has renewed it. A later retry gets a new one.
        if self.get(id).is_some_and(|lease| lease.record.renewed == 0 && lease.record.end.is_none()) {
            self.withdraw(cx, id, now);
        }
    }

    pub const fn set_max_idempotency_keys(&mut self, max: usize) {
        self.max_idempotency_keys = Some(max);
    }

    /// Renews, releases or settles a lease of any node. Only the first release or settlement counts.
    pub fn change(
        &mut self,
        cx: &mut Context<'_>,
        id: LeaseId,
        change: Change,
        now: Now,
    ) -> Result<LeaseView, LeaseError> {
        if !cx.keeps_leases() {
            return Err(LeaseError::Unavailable);
        }
        let id = self.original(id).unwrap_or(id);
        let lease = self.registry.get_mut(id).ok_or(LeaseError::Unknown)?;
        match (change, lease.state(now.at)) {
            (Change::Settle(cost), _) if cost > COST_MAX => return Err(CheckError::Cost(cost).into()),
            (Change::Settle(_), _) if lease.rule.is_concurrency() => {
                return Err(LeaseError::NoRate(lease.rule.limit().to_owned()));
            }
            (Change::Renew, State::Held) => {
                lease.renew(now.at.plus(Nanos(lease.record.ttl)).plus(REMEMBERED), now);
                self.registry.log(id);
                self.review(cx, id, now);
            }
            // The lease that replaces it has yet to arrive.
            (Change::Renew, _) if lease.record.end == Some(WITHDRAWN) => return Err(LeaseError::Unknown),
            (Change::Renew, state) | (_, state @ State::Expired) => return Err(LeaseError::Ended(state)),
            (Change::Release, _) => self.end_lease(cx, id, None, now),
            (Change::Settle(cost), _) => self.end_lease(cx, id, Some(cost), now),
        }
        self.get(id).map(|lease| lease.view(now)).ok_or(LeaseError::Unknown)
    }

    /// The lease with that id, held or ended.
    pub fn get(&self, id: LeaseId) -> Option<Cow<'_, Lease>> {
        self.registry.read(id)
    }

    /// The leases in the order of their ids. If `id` is given, the list begins after that id.
    ///
    /// The list may lack leases that have ended and are booked, if they are [pinned](Self::is_pinned).
    pub fn after(&self, id: Option<LeaseId>) -> impl Iterator<Item = &Lease> {
        self.registry.after(id)
    }

    /// The first `n` ids after `id`, each with the rule of its lease. Unlike [`Self::after`], this leaves out no lease.
    pub fn ids_after(&self, id: Option<LeaseId>, n: usize) -> Vec<(LeaseId, &Arc<Rule>)> {
        self.registry.ids((id.map_or(Unbounded, Excluded), Unbounded), n)
    }

    /// Whether the lease is no longer held, and is remembered for its idempotency key.
    pub fn is_pinned(&self, id: LeaseId) -> bool {
        self.registry.is_pinned(id)
    }

    pub fn is_empty(&self) -> bool {
        self.ids_after(None, 1).is_empty()
    }

    /// How many leases of a limit have expired while this node was their keeper.
    pub fn expired(&self, tally: TallyId) -> u64 {
        self.expired.get(&tally).copied().unwrap_or(0)
    }

    /// The keys of concurrency limits whose held tokens have changed since the last call.
    pub fn take_freed(&mut self) -> Vec<KeyId> {
        std::mem::take(&mut self.changed)
    }

    /// Returns whether a lease has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        self.registry.take_changed()
    }

    /// Begins to track which leases change, for a snapshot that is about to get them all.
    pub fn track_changes(&mut self) {
        self.registry.changes = Some(BTreeSet::new());
    }

    /// Whether [`Self::take_changes`] has all changes.
    pub const fn knows_changes(&self) -> bool {
        self.registry.changes.is_some()
    }

    /// Returns the leases that have changed since the last call, for the snapshot's next round.
    pub fn take_changes(&mut self) -> Vec<LeaseId> {
        self.registry.changes.as_mut().map(std::mem::take).into_iter().flatten().collect()
    }

    /// Returns the leases that are [saved at once](is_saved_at_once), and may have changed since the last call. The
    /// first call returns none, and begins to track them.
    pub fn take_unsaved(&mut self) -> BTreeSet<LeaseId> {
        self.registry.unsaved.replace(BTreeSet::new()).unwrap_or_default()
    }

    /// Whether [`Self::take_unsaved`] would return a lease.
    pub fn has_unsaved(&self) -> bool {
        self.registry.unsaved.as_ref().is_some_and(|unsaved| !unsaved.is_empty())
    }

    pub fn take_outcomes(&mut self) -> Outcomes {
        std::mem::take(&mut self.outcomes)
    }

    /// Forgets the leases that were restored from an outdated snapshot. Two kinds of leases under metered limits are
    /// kept:
    ///
    /// - Leases that have ended and are booked. The node may bring the booked tokens to the cluster, and no other node
    ///   must book them again.
    /// - If the node `brings_counts`, leases that are too young for the cluster to have forgotten them. The cluster may
    ///   never have heard of such a lease, and gets its estimated cost with those counts.
    pub fn forget_outdated(&mut self, brings_counts: bool, now: Now) {
        self.registry.retain(|lease| is_kept(lease, brings_counts, now), now);
    }

    /// Releases all leases of a key under a concurrency limit.
    pub fn release_all(&mut self, cx: &mut Context<'_>, key: KeyId, rule: &Rule, now: Now) -> Refunded {
        let refunded = self.registry.held(key).ceil();
        let all = self.registry.after(None).filter(|lease| lease.key == key && lease.is_paid());
        let ids: Vec<LeaseId> = all.map(|lease| lease.record.id).collect();
        for id in ids {
            self.end_lease(cx, id, None, now);
        }
        Refunded { refunded, capacity: rule.capacity(), remaining: rule.capacity() }
    }

    fn add_own(&mut self, cx: &mut Context<'_>, lease: Lease, now: Now) {
        let id = lease.record.id;
        self.registry.merge(lease);
        self.registry.log(id);
        self.review(cx, id, now);
        self.withdraw_duplicates(cx, id, now);
    }

    /// Releases a lease or settles it at `cost`, unless its holder has ended it before.
    fn end_lease(&mut self, cx: &mut Context<'_>, id: LeaseId, cost: Option<u64>, now: Now) {
        if let Some(lease) = self.registry.get_mut(id)
            && matches!(lease.record.end, None | Some(WITHDRAWN))
        {
            lease.record.end = Some(End { at: now.wall, cost });
            self.registry.log(id);
            self.review(cx, id, now);
        }
    }
}

/// Whether the leases under `rule` are saved with the metered usage. Others wait for a snapshot, as their counts do.
pub const fn is_saved_at_once(rule: &Rule) -> bool {
    rule.is_metered() || rule.is_concurrency()
}

/// Whether `forget_outdated` keeps the lease.
fn is_kept(lease: &Lease, brings_counts: bool, now: Now) -> bool {
    let is_booked = !lease.record.bookings.is_empty() && lease.is_booked(now.at);
    let is_young = Nanos(now.wall).since(Nanos(lease.record.granted)) < REMEMBERED;
    let is_finished = is_booked && lease.record.end.is_some();
    let may_be_unknown = brings_counts && is_young;
    lease.rule.is_metered() && (is_finished || may_be_unknown)
}

/// The lease for a check that `decision` allows.
fn new_lease(
    cx: &Context<'_>,
    check: &Check<'_>,
    terms: &Terms,
    key: KeyId,
    rule: &Arc<Rule>,
    decision: &Decision,
    now: Now,
) -> Lease {
    let longest = rule.spec().lease_ttl;
    let ttl = terms.ttl.map_or(longest, |ttl| ttl.min(longest));
    let is_counted_grant = decision.reason.is_none() && rule.has_counts();
    let record = LeaseState {
        id: terms.id,
        key: check.key.into(),
        holder: terms.holder.clone(),
        run: cx.peers.membership().run_id(),
        division: cx.peers.membership().paying_division().unwrap_or(0),
        cost: check.cost,
        is_counted: is_counted_grant || rule.counts_all(),
        refunds_on_expiry: terms.refunds_on_expiry,
        ttl: ttl.0,
        granted: now.wall,
        part: 0,
        window_end: u64::MAX,
        renewed: 0,
        end: None,
        bookings: Bookings::default(),
    };
    Lease::new(record, key, describable(rule), now.at.plus(ttl).plus(REMEMBERED), true)
}

/// Returns a rule of the same limit that can be sent to peers with a lease.
///
/// A blocked or unlimited rule that counts nothing has no wire format, so it is replaced by a placeholder. That is
/// safe, because its leases count no tokens.
fn describable(rule: &Arc<Rule>) -> Arc<Rule> {
    if rule.has_counts() {
        return Arc::clone(rule);
    }
    let rate = if rule.is_concurrency() { Rate::at_once(1) } else { Rate::new(1, Nanos::SECOND) };
    let other = |rate| Rule::new(rule.limit(), rule.origin(), RuleSpec::new(Algorithm::TokenBucket, rate)).ok();
    rate.ok().and_then(other).map_or_else(|| Arc::clone(rule), Arc::new)
}
