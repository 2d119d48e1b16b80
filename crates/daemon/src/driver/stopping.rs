//! Ends the waits of requests when the node stops.
//!
//! Such a request is cut short. It is denied with the reason `unavailable`, and has taken nothing, so its caller can
//! send it to another node. It must not become an error, because clients would then start all queued work at once.

use std::sync::atomic::Ordering::Relaxed;

use spillgate_core::decision::{Decision, Reason};
use spillgate_core::internals::deadlines::next;
use spillgate_core::time::{Instant, Nanos};

use super::{Driver, StoreFuture};

/// When a caller without another address should try again.
const RETRY_AFTER: Nanos = Nanos::SECOND;
/// The `used` of a decision that is cut short. No key has this count, and no response to a waiting request shows it.
const MARK: u64 = u64::MAX;

/// Whether a request is denied because its node has stopped while it waited.
#[must_use]
pub const fn is_cut_short(decision: &Decision) -> bool {
    decision.is_unavailable() && decision.used == MARK
}

/// Whether a request is neither allowed nor denied.
#[must_use]
#[inline]
pub const fn is_undecided(decision: &Decision) -> bool {
    decision.is_unavailable() && !is_cut_short(decision)
}

/// The denial that takes the place of `denied`.
pub(super) const fn cut_short(denied: Decision) -> Decision {
    Decision { reason: Some(Reason::Unavailable), retry_after: RETRY_AFTER, used: MARK, ..denied }
}

impl Driver {
    /// Sends all held responses, and holds none from now on.
    pub fn respond_to_waiting(&self) {
        self.0.closing.store(true, Relaxed);
        self.0.closed.notify_waiters();
        self.0.node.answer_all(&mut &*self.0);
    }

    /// Must follow the queueing of a request, which may have come just too late for [`Self::respond_to_waiting`].
    pub(super) fn respond_if_stopping(&self) {
        if self.0.closing.load(Relaxed) {
            self.respond_to_waiting();
        }
    }

    /// Sleeps for `pause`. Returns false, and does so at once, if the node stops.
    pub async fn sleep_unless_stopping(&self, pause: Nanos) -> bool {
        let closed = self.0.closed.notified();
        !self.0.closing.load(Relaxed) && tokio::time::timeout(pause.into(), closed).await.is_err()
    }

    /// Lets the node do what its store has not done yet, as if the store had failed.
    pub fn give_up_store(&self) {
        self.0.has_given_up_store.send_replace(true);
    }

    /// Awaits a `response` of the store. Returns `None` after [`Self::give_up_store`].
    pub(super) async fn unless_given_up<T>(&self, response: StoreFuture<'_, T>) -> Option<T> {
        let mut has_given_up = self.0.has_given_up_store.subscribe();
        if *has_given_up.borrow() {
            return None;
        }

        tokio::select! {
            biased;
            response = response => Some(response),
            _ = has_given_up.changed() => None,
        }
    }

    /// Whether only the node's stop keeps a request with these `decisions` from the rest of its `wait`.
    pub(super) fn cuts_short(&self, decisions: &[Decision], start: Instant, wait: Nanos) -> bool {
        if !self.0.closing.load(Relaxed) {
            return false;
        }

        let now = self.now().at;
        let would_wait = now < start.plus(wait) && next(decisions, start, wait, now).is_some();
        would_wait && decisions.iter().any(|decision| !decision.allowed)
    }
}
