//! Lets requests wait for tokens, retries them when tokens arrive, and responds when their time is up.

use parking_lot::Mutex;

use super::Limiter;
use super::check::Attempt;
use crate::decision::{Check, Decision, Reason};
use crate::key::KeyId;
use crate::outbox::Outbox;
use crate::time::{Instant, Nanos, Now};
use crate::waiting::{Request, Waiting, next};

/// The requests that wait for tokens under a rate. The requests that wait for a lease are kept in `leasing`.
#[derive(Debug, Default)]
pub struct Retries {
    waiting: Mutex<Waiting>,
}

impl Retries {
    /// Lets a request that was just `refused` wait under `ticket`, see [`crate::node::Node::wait`].
    pub fn add(
        &self,
        limiter: &Limiter,
        ticket: u64,
        (checks, refused): (&[Check<'_>], &[Decision]),
        wait: Nanos,
        now: Now,
    ) -> bool {
        let Some(again) = next(refused, now.at, wait, now.at) else { return false };
        let keys = checks.iter().map(|check| limiter.table.key_id(check.limit, check.key)).collect();
        let request = Request::new(checks, keys, refused.to_vec(), now.at, wait);
        let mut waiting = self.waiting.lock();
        // the peers may have responded before the request was added
        let is_searched =
            |key: &KeyId| limiter.table.lock(*key).entry(*key).is_some_and(|entry| !entry.search().is_idle());
        let again = if request.keys.iter().any(is_searched) { again } else { now.at };
        waiting.add(ticket, request, again);
        true
    }

    /// Removes a request whose caller has gone.
    pub fn cancel(&self, ticket: u64) {
        self.waiting.lock().remove(ticket);
    }

    /// When [`Self::retry_due`] is to be called next.
    #[must_use]
    pub fn next_due(&self) -> Option<Instant> {
        self.waiting.lock().next()
    }

    /// Retries the requests that are due.
    pub fn retry_due(&self, limiter: &Limiter, now: Now, outbox: &mut impl Outbox) {
        let due = self.waiting.lock().due(now.at);
        self.retry(limiter, due, now, outbox);
    }

    /// Retries all waiting requests.
    pub fn retry_all(&self, limiter: &Limiter, now: Now, outbox: &mut impl Outbox) {
        let all = self.waiting.lock().all();
        self.retry(limiter, all, now, outbox);
    }

    /// Responds to all waiting requests with their last decisions.
    pub fn answer_all(&self, outbox: &mut impl Outbox) {
        let mut waiting = self.waiting.lock();
        for ticket in waiting.all() {
            if let Some(request) = waiting.remove(ticket) {
                outbox.answer(ticket, request.refused);
            }
        }
    }

    /// Retries the requests that wait for one of `keys`.
    pub fn retry_keys(&self, limiter: &Limiter, keys: &[KeyId], now: Now, outbox: &mut impl Outbox) {
        for key in keys {
            let tickets = {
                let waiting = self.waiting.lock();
                if waiting.is_empty() {
                    return;
                }
                waiting.of(*key)
            };
            self.retry(limiter, tickets, now, outbox);
        }
    }

    /// Retries requests in order.
    fn retry(&self, limiter: &Limiter, tickets: Vec<u64>, now: Now, outbox: &mut impl Outbox) {
        for ticket in tickets {
            let Some(mut request) = self.waiting.lock().remove(ticket) else { continue };
            if request.is_settled(now.at) {
                outbox.answer(ticket, request.refused);
                continue;
            }
            // if the request's limit has been removed, the last decision stands
            if let Some(decisions) = limiter.try_once(&request, now) {
                request.refuse(decisions, now.at);
            }
            match request.next(now.at) {
                Some(next) => self.waiting.lock().add(ticket, request, next),
                None => {
                    limiter.note_unconfirmed(&request, now.at);
                    outbox.answer(ticket, request.refused);
                }
            }
        }
    }
}

impl Limiter {
    /// Records a denial for each key whose tokens have not come from peers in time.
    fn note_unconfirmed(&self, request: &Request, now: Instant) {
        for (key, decision) in request.keys.iter().zip(&request.refused) {
            if !decision.allowed
                && decision.reason == Some(Reason::Unconfirmed)
                && let Some(entry) = self.table.lock(*key).find_untouched(*key)
            {
                entry.note_denied(decision.reason, now);
            }
        }
    }

    fn try_once(&self, request: &Request, now: Now) -> Option<Vec<Decision>> {
        let checks = request.checks();
        match (checks.as_slice(), request.refused.as_slice()) {
            ([check], [before]) => {
                let attempt = Attempt::Again(before.reason);
                self.check(check, now, attempt).ok().map(|decision| vec![decision])
            }
            _ => self.check_all(&checks, now, &request.refused).ok(),
        }
    }
}
