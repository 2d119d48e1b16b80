//! The calls that take, change and list leases. [`crate::requests::leases`] does the work.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Node, Outbox};
use crate::crdt::lease_state::{
    Acquired, Change, IdempotencyError, IdempotentRequest, LeaseError, LeaseId, LeaseRequest, LeaseTally, LeaseView,
    State,
};
use crate::model::decision::{CheckError, Decision};
use crate::model::pace::{REPORT_ALL_EVERY, REPORT_SLOW_WITHIN};
use crate::model::time::{Instant, Now};
use crate::requests::leases::{Context, Lease, Leases};
use crate::store::{REPORTED_WITHIN, Settlement, StoreResult};

/// A list of leases locks the cluster for this many leases at a time.
const LISTED_PER_LOCK: usize = 4096;

impl Node {
    /// Decides a request for a lease under a concurrency limit. Requests are served in order of arrival. Under a rate,
    /// the request is only validated, and the result is `Acquired::NeedsCheck`.
    ///
    /// If the request has to wait, [`Outbox::answer`] later receives its decision with `ticket`. Without a ticket, the
    /// request is denied instead.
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
        let mut cluster = self.lock();
        let acquired =
            cluster.with_queues(&self.limiter, |queues, leases, cx| queues.acquire(leases, cx, request, ticket, now));
        self.send_urgent(cluster, now, outbox);
        acquired
    }

    /// Makes a lease for a check under a rate. `decision` has just allowed that check.
    ///
    /// # Errors
    /// [`CheckError`] if the limit has been removed meanwhile.
    #[doc(hidden)]
    pub fn reserve(
        &self,
        request: &LeaseRequest<'_>,
        decision: &Decision,
        now: Now,
        outbox: &mut impl Outbox,
    ) -> Result<(), CheckError> {
        self.call_leases(now, outbox, |leases, cx| leases.reserve(cx, request, decision, now))
    }

    /// Takes back a request whose caller has gone, whether it still waits or has its lease by now.
    #[doc(hidden)]
    pub fn abandon(&self, request: &LeaseRequest<'_>, now: Now, outbox: &mut impl Outbox) {
        let key = self.key_id(request.check.limit, request.check.key).of_slots();
        let id = request.terms.id;
        self.lock().queues.cancel_lease(self.table(), key, id);
        self.call_leases(now, outbox, |leases, cx| leases.abandon(cx, id, now));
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
        self.call_leases(now, outbox, |leases, cx| leases.change(cx, id, change, now))
    }

    /// Returns the tokens that `request` has charged or refunded, if this node knows that it has been carried out.
    ///
    /// On `None`, the caller carries the request out, and then calls [`Self::note_done`]. No request with the same
    /// idempotency key may come between the two calls.
    ///
    /// # Errors
    /// [`IdempotencyError`].
    #[doc(hidden)]
    pub fn find_done(&self, request: &IdempotentRequest<'_>) -> Result<Option<u64>, IdempotencyError> {
        self.lock().with_leases(&self.limiter, |leases, cx| leases.find_done(cx, request))
    }

    /// Notes that `request` has just charged or refunded `tokens`, and tells the peers.
    ///
    /// # Errors
    /// [`CheckError`] if the limit has been removed meanwhile.
    #[doc(hidden)]
    pub fn note_done(
        &self,
        request: &IdempotentRequest<'_>,
        tokens: u64,
        now: Now,
        outbox: &mut impl Outbox,
    ) -> Result<(), CheckError> {
        self.call_leases(now, outbox, |leases, cx| leases.note_done(cx, request, tokens, now))
    }

    /// The id for the lease of a request with an idempotency key. See [`Self::original_lease`].
    ///
    /// # Errors
    /// [`IdempotencyError`].
    #[doc(hidden)]
    pub fn lease_id_for(&self, idempotency_key: &str, request: &LeaseRequest<'_>) -> Result<LeaseId, IdempotencyError> {
        self.lock().with_leases(&self.limiter, |leases, cx| leases.id_for(cx, idempotency_key, request))
    }

    /// The lease that any node has granted for the request to which [`Self::lease_id_for`] has given this id.
    #[must_use]
    #[doc(hidden)]
    pub fn original_lease(&self, id: LeaseId) -> Option<LeaseId> {
        self.lock().leases.original(id)
    }

    /// For how many more checks the node has room to remember an idempotency key.
    #[must_use]
    #[doc(hidden)]
    pub fn room_for_checks(&self) -> usize {
        self.lock().leases.room_for_checks()
    }

    /// Sets how many idempotency keys the node has room for.
    #[doc(hidden)]
    pub fn set_max_idempotency_keys(&self, max: usize) {
        self.lock().leases.set_max_idempotency_keys(max);
    }

    /// Whether a refund that has arrived at `since` should wait, because a peer's report of its grant may be on the way.
    /// See [`Self::refund_known`].
    #[must_use]
    #[doc(hidden)]
    pub fn awaits_grant(&self, refund: &IdempotentRequest<'_>, since: Instant, now: Now) -> bool {
        let summary = self.summary();
        let Ok(usage) = self.usage(refund.limit, refund.key, now) else { return false };
        let may_lack_grant = summary.members > 1 && usage.used < refund.cost && usage.rule.has_counts();
        if !may_lack_grant || usage.rule.is_concurrency() {
            return false;
        }
        let reported = if usage.rule.is_slow() { REPORT_SLOW_WITHIN } else { REPORT_ALL_EVERY };
        now.at < since.plus(reported).plus(REPORTED_WITHIN).plus(summary.trip())
    }

    /// The settlements that a central store has to count. [`Self::finish_settlement`] must follow for each.
    #[must_use]
    #[doc(hidden)]
    pub fn take_settlements(&self) -> Vec<Settlement> {
        self.lock().leases.take_settlements()
    }

    /// Applies a settlement that has waited for the central store. Returns the tokens that it has refunded to the key's
    /// running period.
    ///
    /// `stored` is the store's result, or `None` if the store has not counted the settlement.
    pub(super) fn book_settlement(
        &self,
        of: &Settlement,
        stored: Option<&StoreResult>,
        now: Now,
        outbox: &mut impl Outbox,
    ) -> u64 {
        self.call_leases(now, outbox, |leases, cx| leases.book_settlement(cx, of, stored, now))
    }

    /// The lease with that id, held or ended.
    #[must_use]
    pub fn lease(&self, id: LeaseId, now: Now) -> Option<LeaseView> {
        self.lock().leases.get(id).map(|lease| lease.view(now))
    }

    /// The leases that are held in the whole cluster, the oldest first. All, or those of one limit or of one key.
    #[must_use]
    pub fn leases(&self, limit: Option<&str>, key: Option<&str>, now: Now) -> Vec<LeaseView> {
        let mut views = Vec::new();
        self.visit_held(now, |lease| {
            let matches_limit = limit.is_none_or(|limit| limit == lease.rule.limit());
            let matches_key = key.is_none_or(|key| *key == *lease.record.key);
            if matches_limit && matches_key {
                views.push(lease.view(now));
            }
        });
        views.sort_by_key(|view| std::cmp::Reverse(view.age));
        views
    }

    /// The leases of each limit, by the names of [`Self::tallies`].
    #[must_use]
    pub fn lease_tallies(&self, now: Now) -> Vec<(String, LeaseTally)> {
        let catalog = Arc::clone(&self.table().catalog());
        let mut held = BTreeMap::new();
        self.visit_held(now, |lease| *held.entry(catalog.tally(&lease.rule)).or_default() += 1);
        let cluster = self.lock();
        let of = |id| LeaseTally { held: held.get(&id).copied().unwrap_or(0), expired: cluster.leases.expired(id) };
        let names = catalog.tally_names().iter().cloned().zip(0..=u16::MAX);
        names.map(|(name, tally)| (name, of(tally))).collect()
    }

    fn visit_held(&self, now: Now, mut visit: impl FnMut(&Lease)) {
        self.visit_leases(|lease| {
            if lease.state(now.at) == State::Held {
                visit(lease);
            }
        });
    }

    /// Passes all leases to `visit` that are held or have yet to be booked, and some others.
    pub(super) fn visit_leases(&self, mut visit: impl FnMut(&Lease)) {
        let mut last = None;
        loop {
            let cluster = self.lock();
            for lease in cluster.leases.after(last.take()).take(LISTED_PER_LOCK) {
                last = Some(lease.record.id);
                visit(lease);
            }
            if last.is_none() {
                return;
            }
        }
    }

    fn call_leases<T>(
        &self,
        now: Now,
        outbox: &mut impl Outbox,
        call: impl FnOnce(&mut Leases, &mut Context<'_>) -> T,
    ) -> T {
        let mut cluster = self.lock();
        let result = cluster.with_leases(&self.limiter, call);
        self.send_urgent(cluster, now, outbox);
        result
    }
}
