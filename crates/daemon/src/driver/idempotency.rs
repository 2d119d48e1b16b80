//! Lets one request at a time have an idempotency key, and records what it has counted.

use std::collections::HashSet;
use std::time::Duration;

use parking_lot::Mutex;
use spillgate_core::lease::{IdempotencyError, IdempotentRequest};
use tokio::sync::Notify;

use super::Driver;

/// How often a refund looks whether its grant has arrived.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// The idempotency keys of the requests that are under way at this node.
#[derive(Default)]
pub(super) struct UnderWay {
    keys: Mutex<HashSet<String>>,
    ended: Notify,
}

/// Keeps other requests with the same idempotency key waiting, until it is dropped.
pub struct KeyGuard<'a> {
    under_way: &'a UnderWay,
    idempotency_key: &'a str,
}

impl Drop for KeyGuard<'_> {
    fn drop(&mut self) {
        self.under_way.keys.lock().remove(self.idempotency_key);
        self.under_way.ended.notify_waiters();
    }
}

/// The right to carry out a request with an idempotency key. The request is recorded when this is dropped, because it also
/// counts if its caller goes before Redis has responded.
pub struct Turn<'a> {
    driver: &'a Driver,
    request: IdempotentRequest<'a>,
    _guard: KeyGuard<'a>,
    /// The tokens to record. `None` if the request has been carried out before, or has failed.
    tokens: Option<u64>,
    /// The tokens that the request has charged or refunded when it was sent before.
    pub done: Option<u64>,
}

impl Turn<'_> {
    /// Ends the turn of a request that has charged or refunded `tokens`. `None` means that it has failed.
    pub fn end(mut self, tokens: Option<u64>) {
        self.tokens = self.tokens.and(tokens);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let shared = &*self.driver.0;
        if let Some(tokens) = self.tokens {
            // if the limit has been removed meanwhile, a repetition fails too
            let _ = shared.node.note_done(&self.request, tokens, self.driver.now(), &mut &*shared);
            self.driver.wake_after_decision();
        }
    }
}

impl Driver {
    /// Waits until no other request with the same idempotency key is under way at this node.
    pub async fn lock_idempotency_key<'a>(&'a self, idempotency_key: &'a str) -> KeyGuard<'a> {
        let under_way = &self.0.under_way;
        loop {
            let ended = under_way.ended.notified();
            if under_way.keys.lock().insert(idempotency_key.to_owned()) {
                return KeyGuard { under_way, idempotency_key };
            }
            ended.await;
        }
    }

    /// Records that a check with an idempotency key has just taken its cost.
    pub fn note_check_done(&self, request: &IdempotentRequest<'_>) {
        // if the limit has been removed meanwhile, a repetition fails too
        let _ = self.0.node.note_done(request, request.cost, self.now(), &mut &*self.0);
        self.wake_after_decision();
    }

    /// Waits until a charge or a refund can be carried out. A refund also waits for a grant that a peer has just made.
    ///
    /// # Errors
    /// [`IdempotencyError`].
    pub async fn take_turn<'a>(&'a self, request: IdempotentRequest<'a>) -> Result<Turn<'a>, IdempotencyError> {
        let guard = self.lock_idempotency_key(request.idempotency_key).await;
        let since = self.now().at;
        loop {
            let done = self.0.node.find_done(&request)?;
            let is_new_refund = request.is_refund && done.is_none();
            if !is_new_refund || !self.0.node.awaits_grant(&request, since, self.now()) {
                let tokens = done.is_none().then_some(request.cost);
                return Ok(Turn { driver: self, request, _guard: guard, tokens, done });
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}
