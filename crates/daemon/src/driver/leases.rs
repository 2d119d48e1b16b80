//! Grants and changes leases, and holds the responses that have to wait for tokens or for a peer.

use std::hash::BuildHasher as _;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use spillgate_core::decision::{CheckError, Decision};
use spillgate_core::lease::{Acquired, Change, LeaseError, LeaseId, LeaseRequest, LeaseView};
use spillgate_core::time::Nanos;
use tokio::sync::oneshot;

use super::Driver;
use super::stopping::cut_short;

/// How long a change waits for a lease that a peer may have just granted, or for the peer that books it.
const CHANGE_TIMEOUT: Nanos = Nanos::SECOND;
/// How often it looks meanwhile, at first and at last.
const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(32));

/// Takes a request back when its caller no longer waits.
struct Waiting<'a> {
    driver: &'a Driver,
    ticket: u64,
    /// `None` once the caller has the response.
    request: Option<&'a LeaseRequest<'a>>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let shared = &*self.driver.0;
        shared.waiting.lock().remove(&self.ticket);
        if let Some(request) = self.request {
            shared.node.abandon(request, self.driver.now(), &mut &*shared);
            self.driver.wake_after_decision();
        }
    }
}

impl Driver {
    /// An id that can't be guessed: a counter, hashed with a random key of this process.
    #[must_use]
    pub fn new_lease_id(&self) -> LeaseId {
        let serial = self.0.tickets.fetch_add(1, Relaxed);
        let [high, low] = [false, true].map(|half| u128::from(self.0.lease_key.hash_one((serial, half))));
        LeaseId::random(high << 64 | low)
    }

    /// Decides a request for a lease under a concurrency limit. The response is held until `gone`
    /// resolves at the latest. Returns `None` if the limit has a rate, see [`Self::reserve`].
    ///
    /// # Errors
    /// [`LeaseError`]. Nothing was changed then.
    pub async fn acquire(
        &self,
        request: &LeaseRequest<'_>,
        gone: impl Future<Output = ()>,
    ) -> Result<Option<Decision>, LeaseError> {
        let seat = self.seat([&request.check], request.wait);
        let request = &LeaseRequest { wait: seat.wait, ..request.clone() };
        let ticket = self.0.tickets.fetch_add(1, Relaxed);
        let (sender, response) = oneshot::channel();
        self.0.waiting.lock().insert(ticket, sender);
        let mut waiting = Waiting { driver: self, ticket, request: None };

        let start = self.now();
        // a request that has asked to wait is queued even at a stopping node, which then cuts it short
        let may_wait = seat.may_wait() && (seat.wait > Nanos::ZERO || !self.0.closing.load(Relaxed));
        let ticket = may_wait.then_some(ticket);
        let acquired = self.0.node.acquire(request, ticket, start, &mut &*self.0);
        self.wake_after_decision();
        let denied = match acquired? {
            Acquired::NeedsCheck => return Ok(None),
            Acquired::Decided(decision) => return Ok(Some(seat.explain(decision))),
            Acquired::Waiting(denied) => Decision { allowed: false, ..denied },
        };

        waiting.request = Some(request);
        self.respond_if_stopping();
        let response = tokio::select! {
            biased;
            () = gone => None,
            response = response => response.ok().and_then(|decisions| decisions.first().copied()),
        };
        if response.is_some() {
            waiting.request = None;
        }

        let decision = response.unwrap_or(denied);
        let is_cut = self.cuts_short(&[decision], start.at, seat.wait);
        Ok(Some(if is_cut { cut_short(decision) } else { seat.explain(decision) }))
    }

    /// Makes a lease of a check under a rate, which `decision` has just allowed.
    ///
    /// # Errors
    /// [`CheckError`] if the limit has been removed meanwhile.
    pub fn reserve(&self, request: &LeaseRequest<'_>, decision: &Decision) -> Result<(), CheckError> {
        self.0.node.reserve(request, decision, self.now(), &mut &*self.0).inspect(|()| self.wake_after_decision())
    }

    /// Renews, releases or settles a lease. If it `may_wait`, it waits for a lease that is on its way from a peer, and
    /// until a peer has booked a settlement. So the caller's next request sees the result.
    ///
    /// # Errors
    /// [`LeaseError`]. Nothing was changed then.
    pub async fn change_lease(&self, id: LeaseId, change: Change, may_wait: bool) -> Result<LeaseView, LeaseError> {
        let start = self.now().at;
        let mut pause = PAUSES.0;
        loop {
            let before = self.recorder().is_active().then(|| self.0.node.lease(id, self.now())).flatten();
            let changed = self.0.node.change_lease(id, change, self.now(), &mut &*self.0);
            if let (Some(before), Ok(after)) = (&before, &changed) {
                self.record_lease_change(before, after);
            }
            self.wake_after_decision();
            let is_final = match &changed {
                Ok(lease) => lease.is_booked || change == Change::Renew,
                Err(LeaseError::Unknown) => self.0.node.summary().members <= 1,
                Err(error) => *error != LeaseError::Unavailable,
            };
            if is_final || !may_wait || self.0.closing.load(Relaxed) || self.now().at.since(start) >= CHANGE_TIMEOUT {
                return changed;
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(PAUSES.1);
        }
    }
}
