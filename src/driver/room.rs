//! Bounds the requests that wait at this node, so that one key's crowd leaves room for the others.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use parking_lot::Mutex;
use spillgate_core::decision::{Check, Decision, LimitRef, Reason};
use spillgate_core::key::KeyId;
use spillgate_core::pool::has_room;
use spillgate_core::time::Nanos;
use spillgate_core::waiting::hold_time;

use super::Driver;

/// The most requests that wait at a node because their callers are willing to. Each takes some kilobytes, and usually
/// a connection. As many again may wait for a peer's piece.
pub const WAITING_MAX: usize = 8192;

/// How many requests wait for a key.
#[derive(Clone, Debug)]
pub struct Crowd {
    /// The limit's name.
    pub limit: String,
    /// The key's text.
    pub key: String,
    /// The number of requests.
    pub waiting: usize,
}

/// The requests of one kind that wait.
#[derive(Debug, Default)]
pub(super) struct Pool {
    all: usize,
    by_key: HashMap<KeyId, Crowd>,
}

impl Pool {
    /// Adds a request that waits for these keys, unless one of them has no room.
    fn enter(&mut self, keys: &HashMap<KeyId, &Check<'_>>) -> bool {
        let own = keys.keys().filter_map(|id| self.by_key.get(id)).map(|crowd| crowd.waiting).max().unwrap_or(0);
        if !has_room(own, self.all, WAITING_MAX) {
            return false;
        }
        self.all += 1;
        for (id, check) in keys {
            let new = || Crowd { limit: check.limit.name().to_owned(), key: check.key.to_owned(), waiting: 0 };
            self.by_key.entry(*id).or_insert_with(new).waiting += 1;
        }
        true
    }

    fn leave(&mut self, keys: &[KeyId]) {
        self.all -= 1;
        for id in keys {
            match self.by_key.entry(*id) {
                Entry::Occupied(crowd) if crowd.get().waiting == 1 => _ = crowd.remove(),
                crowd => _ = crowd.and_modify(|crowd| crowd.waiting -= 1),
            }
        }
    }
}

/// The requests that wait. Those that only wait for a peer's piece have a pool of their own, so that no crowd of
/// patient callers keeps them out.
#[derive(Debug, Default)]
pub(super) struct Room {
    patient: Mutex<Pool>,
    brief: Mutex<Pool>,
}

/// A request's permission to wait. The request counts as waiting until the seat is dropped.
pub(super) struct Seat<'a> {
    /// `None` if the request may not even wait for a peer's piece.
    pool: Option<&'a Mutex<Pool>>,
    keys: Vec<KeyId>,
    /// How long the caller is willing to wait, and how long it may.
    asked: Nanos,
    pub wait: Nanos,
}

impl Seat<'_> {
    /// Whether the response may be held at all.
    pub const fn may_wait(&self) -> bool {
        self.pool.is_some()
    }

    /// Names the bound as the reason of a refusal, if the request was to wait longer than it might.
    pub fn explain(&self, decision: Decision) -> Decision {
        let is_cut = (self.wait < self.asked || !self.may_wait()) && hold_time(&decision, self.asked) > Nanos::ZERO;
        if is_cut && !decision.allowed && !decision.is_unavailable() {
            Decision { reason: Some(Reason::QueueFull), ..decision }
        } else {
            decision
        }
    }
}

impl Drop for Seat<'_> {
    fn drop(&mut self) {
        self.pool.inspect(|pool| pool.lock().leave(&self.keys));
    }
}

impl Driver {
    /// Finds room for a request that lacks the tokens of `checks`, and whose caller is willing to `wait`.
    pub(super) fn seat<'c>(&self, checks: impl IntoIterator<Item = &'c Check<'c>>, wait: Nanos) -> Seat<'_> {
        let keys = checks.into_iter().map(|check| (self.0.node.key_id(check.limit, check.key), check)).collect();
        let Room { patient, brief } = &self.0.room;
        let (pool, allowed) = match wait > Nanos::ZERO && patient.lock().enter(&keys) {
            true => (Some(patient), wait),
            false => (brief.lock().enter(&keys).then_some(brief), Nanos::ZERO),
        };
        Seat { pool, keys: keys.into_keys().collect(), asked: wait, wait: allowed }
    }

    /// How many requests wait for a key at this node, because their callers are willing to.
    #[must_use]
    pub fn waiting_for(&self, limit: LimitRef<'_>, key: &str) -> usize {
        let id = self.0.node.key_id(limit, key);
        self.0.room.patient.lock().by_key.get(&id).map_or(0, |crowd| crowd.waiting)
    }

    /// The keys for which such requests wait, the one with the most requests first.
    #[must_use]
    pub fn crowds(&self) -> Vec<Crowd> {
        let mut crowds: Vec<Crowd> = self.0.room.patient.lock().by_key.values().cloned().collect();
        crowds.sort_by(|a, b| (b.waiting, &a.limit, &a.key).cmp(&(a.waiting, &b.limit, &b.key)));
        crowds
    }
}
