//! Bounds the requests that wait at this node, so that one key's crowd leaves room for the others.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use spillgate_core::decision::{Check, Decision, LimitRef, Reason};
use spillgate_core::internals::deadlines::hold_time;
use spillgate_core::internals::key::KeyId;
use spillgate_core::internals::pool::has_room;
use spillgate_core::limit::Origin;
use spillgate_core::time::{Instant, Nanos};

use super::Driver;

/// The most requests that wait at a node because their callers are willing to. Each takes some kilobytes, and usually
/// a connection. As many again may wait for a peer's piece.
pub const WAITING_MAX: usize = 8192;

/// How many requests wait for a key.
#[derive(Clone, Debug)]
pub struct Crowd {
    /// The limit's name.
    pub limit: String,
    /// Whether the limit is configured, or defined by the requests.
    pub origin: Origin,
    /// The key's text.
    pub key: String,
    /// The number of requests.
    pub waiting: usize,
    /// For how long the first of them has waited.
    pub longest_wait: Nanos,
}

/// The requests that wait for one key.
#[derive(Debug)]
struct Queue {
    limit: String,
    origin: Origin,
    key: String,
    /// When each request began to wait, by the number of its seat.
    arrivals: BTreeMap<u64, Instant>,
}

/// The requests of one kind that wait.
#[derive(Debug, Default)]
pub(super) struct Pool {
    all: usize,
    by_key: HashMap<KeyId, Queue>,
}

impl Pool {
    /// Adds a request that waits for these keys, unless one of them has no room.
    fn enter(&mut self, seat: u64, keys: &HashMap<KeyId, &Check<'_>>, now: Instant) -> bool {
        let own = keys.keys().map(|id| self.waiting_for(*id)).max().unwrap_or(0);
        if !has_room(own, self.all, WAITING_MAX) {
            return false;
        }
        self.all += 1;
        for (id, Check { limit, key, .. }) in keys {
            let new = || Queue {
                limit: limit.name().to_owned(),
                origin: limit.origin(),
                key: (*key).to_owned(),
                arrivals: BTreeMap::new(),
            };
            self.by_key.entry(*id).or_insert_with(new).arrivals.insert(seat, now);
        }
        true
    }

    fn leave(&mut self, seat: u64, keys: &[KeyId]) {
        self.all -= 1;
        for id in keys {
            if let Entry::Occupied(mut queue) = self.by_key.entry(*id) {
                queue.get_mut().arrivals.remove(&seat);
                if queue.get().arrivals.is_empty() {
                    queue.remove();
                }
            }
        }
    }

    fn waiting_for(&self, id: KeyId) -> usize {
        self.by_key.get(&id).map_or(0, |queue| queue.arrivals.len())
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
    /// A later seat has a higher number.
    number: u64,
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

    /// Names the bound as the reason of a denial, if the request was to wait longer than it might.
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
        if let Some(pool) = self.pool {
            pool.lock().leave(self.number, &self.keys);
        }
    }
}

impl Driver {
    /// Finds room for a request that lacks the tokens of `checks`, and whose caller is willing to `wait`.
    pub(super) fn seat<'c>(&self, checks: impl IntoIterator<Item = &'c Check<'c>>, wait: Nanos) -> Seat<'_> {
        let keys = checks.into_iter().map(|check| (self.0.node.key_id(check.limit, check.key), check)).collect();
        let Room { patient, brief } = &self.0.room;
        let number = self.0.tickets.fetch_add(1, Relaxed);
        let now = self.now().at;
        let (pool, allowed) = if wait > Nanos::ZERO && patient.lock().enter(number, &keys, now) {
            (Some(patient), wait)
        } else {
            (brief.lock().enter(number, &keys, now).then_some(brief), Nanos::ZERO)
        };
        Seat { pool, number, keys: keys.into_keys().collect(), asked: wait, wait: allowed }
    }

    /// How many requests wait for a key at this node, because their callers are willing to.
    #[must_use]
    pub fn waiting_for(&self, limit: LimitRef<'_>, key: &str) -> usize {
        let id = self.0.node.key_id(limit, key);
        self.0.room.patient.lock().waiting_for(id)
    }

    /// The keys for which such requests wait, the one with the most requests first.
    #[must_use]
    pub fn crowds(&self) -> Vec<Crowd> {
        let now = self.now().at;
        let crowd = |queue: &Queue| Crowd {
            limit: queue.limit.clone(),
            origin: queue.origin,
            key: queue.key.clone(),
            waiting: queue.arrivals.len(),
            longest_wait: queue.arrivals.values().next().map_or(Nanos::ZERO, |first| now.since(*first)),
        };
        let mut crowds: Vec<Crowd> = self.0.room.patient.lock().by_key.values().map(crowd).collect();
        crowds.sort_by(|a, b| (b.waiting, &a.limit, &a.key).cmp(&(a.waiting, &b.limit, &b.key)));
        crowds
    }
}
