//! Decides a request with regard to the requests that wait before it.

use super::Queues;
use super::waiter::Waiter;
use crate::crdt::lease_state::{Acquired, LeaseError, LeaseRequest};
use crate::model::decision::{Decision, Reason};
use crate::model::key::KeyId;
use crate::model::limit::RuledKey;
use crate::model::time::{Instant, Nanos, Now};
use crate::requests::Attempt;
use crate::requests::leases::{Ahead, Context, Leases};
use crate::requests::queues::deadlines::{awaited, hold_time};

impl Queues {
    /// Decides a new request for a lease, see [`crate::node::Node::acquire`].
    pub fn acquire(
        &mut self,
        leases: &mut Leases,
        cx: &mut Context<'_>,
        request: &LeaseRequest<'_>,
        ticket: Option<u64>,
        now: Now,
    ) -> Result<Acquired, LeaseError> {
        let LeaseRequest { check, wait, terms } = request;
        let Some((key, rule)) = leases.admit(cx, request, now)? else { return Ok(Acquired::NeedsCheck) };
        let ahead = self.queues.get(&key).map_or_else(Ahead::default, |queue| Ahead {
            here: queue.cost(),
            elsewhere: queue.wanted_before(cx, (0, now.wall), now.at),
            waited: Nanos::ZERO,
        });
        let decision = leases.decide(cx, key, check, &rule, ahead, now);
        let may_wait = hold_time(&decision, *wait) > Nanos::ZERO;
        let ticket = if may_wait { ticket } else { None };
        let Some(ticket) = ticket else {
            return Ok(Acquired::Decided(leases.conclude(
                cx,
                RuledKey { key, rule: &rule },
                check,
                terms,
                decision,
                now,
            )));
        };
        let mut waiter = Waiter::new(cx.table(), &[*check], Some(terms.clone()), vec![decision], *wait, now);
        let places = waiter.find_places(cx, now);
        let next = waiter.deadline();
        self.move_to(ticket, &mut waiter, places);
        self.insert(cx.table(), ticket, waiter, next);
        Ok(Acquired::Waiting(decision))
    }

    /// Decides a request again, and keeps the decisions in `waiter`. Returns when to retry if no tokens arrive, or
    /// `None` if the decisions are final.
    pub(super) fn attempt(
        &self,
        leases: &mut Leases,
        cx: &mut Context<'_>,
        ticket: u64,
        waiter: &mut Waiter,
        now: Now,
    ) -> Option<Instant> {
        if is_settled(waiter, now.at) {
            return None;
        }
        waiter.hash_keys(cx.table());
        if waiter.terms.is_some() {
            return self.attempt_lease(leases, cx, ticket, waiter, now);
        }

        let ahead = |key| self.ahead(cx, ticket, waiter, key, now).map(|(here, elsewhere)| here + elsewhere);
        let ahead: Vec<_> = waiter.keys.iter().copied().map(ahead).collect();
        let checks = waiter.checks();
        let decisions = match (checks.as_slice(), waiter.denied.as_slice()) {
            ([check], [before]) => {
                let decision = cx.limiter.check_behind(check, now, Attempt::Again(before.reason), ahead[0]);
                decision.ok().map(|decision| vec![decision])
            }
            _ => cx.limiter.check_all_behind(&checks, now, &waiter.denied, &ahead).ok(),
        };
        // if the request's limit has been removed, the last decision stands
        if let Some(decisions) = decisions {
            waiter.note_attempt(decisions, now.at);
        }

        let again = waiter.next(now.at);
        if again.is_none() {
            note_unconfirmed(cx, waiter, now.at);
        }
        again
    }

    fn attempt_lease(
        &self,
        leases: &mut Leases,
        cx: &mut Context<'_>,
        ticket: u64,
        waiter: &mut Waiter,
        now: Now,
    ) -> Option<Instant> {
        let check = waiter.checks()[0];
        let key = waiter.keys[0];
        let terms = waiter.terms.as_ref()?;
        // the limit may have been removed, or replaced by a rate
        let Some(rule) = cx.rule_of(&check, now).ok().filter(|rule| rule.is_concurrency()) else {
            waiter.denied[0].allowed = false;
            return None;
        };
        let (here, elsewhere) = self.ahead(cx, ticket, waiter, key, now).unwrap_or_default();
        let waited = now.at.since(waiter.start.at);
        let decision = leases.decide(cx, key, &check, &rule, Ahead { here, elsewhere, waited }, now);
        let is_final = waited >= hold_time(&decision, waiter.wait);
        let decision = if is_final {
            leases.conclude(cx, RuledKey { key, rule: &rule }, &check, terms, decision, now)
        } else {
            decision
        };
        waiter.denied[0] = decision;
        if is_final { None } else { waiter.next(now.at) }
    }

    /// The tokens that earlier requests for a key want, at this node and at peers. `None` unless the request is in the
    /// key's queue.
    fn ahead(&self, cx: &Context<'_>, ticket: u64, waiter: &Waiter, key: KeyId, now: Now) -> Option<(u64, u64)> {
        let place = waiter.places.iter().find(|place| place.key == key)?;
        Some(self.queues.get(&key)?.before(cx, ticket, place, now.at))
    }
}

/// Whether a request outside any queue can be answered with its last decision, without another attempt.
///
/// That is so if it may wait no longer, and its tokens can't have arrived since that decision.
fn is_settled(waiter: &Waiter, now: Instant) -> bool {
    let is_over = |d: &Decision| !d.awaits_peers() && waiter.tried.plus(d.retry_after) > now;
    let is_check_aside = waiter.places.is_empty() && waiter.terms.is_none();
    is_check_aside && waiter.next(now).is_none() && awaited(&waiter.denied).all(is_over)
}

/// Stores a denial for each key whose tokens have not come from peers in time.
fn note_unconfirmed(cx: &Context<'_>, waiter: &Waiter, now: Instant) {
    for (key, decision) in waiter.keys.iter().zip(&waiter.denied) {
        let is_unconfirmed = !decision.allowed && decision.reason == Some(Reason::Unconfirmed);
        if is_unconfirmed && let Some(entry) = cx.table().lock(*key).find_untouched(*key) {
            entry.set_last_denial(decision.reason, now);
        }
    }
}
