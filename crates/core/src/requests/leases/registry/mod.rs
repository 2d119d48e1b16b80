//! Stores all leases that a node knows, and the tokens that they hold of each key.
//!
//! The log lists the changed leases that have to be sent to peers. Each lease also has a time at which
//! [`super::Leases::review`] expires, books or forgets it.

mod lease;
mod taken;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

pub use self::lease::Lease;
use self::taken::Taken;
use crate::crdt::RunId;
use crate::crdt::lease_state::{ENDED_MAX, IDEMPOTENCY_KEYS_DEFAULT, LEASES_MAX, LeaseError, LeaseId};
use crate::escrow::share::Share;
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos};
use crate::requests::pool::has_room;

/// The most ended leases that a node keeps beyond [`ENDED_MAX`], because a peer may have missed their end.
///
/// A peer that falls behind can't hold more leases than this.
const MISSED_MAX: usize = 2 * LEASES_MAX;
/// Other nodes may go on sending leases to a peer for this long after this node has found it silent.
const NOTICED_WITHIN: Nanos = Nanos::SECOND;

/// How many charges and refunds with an idempotency key a node remembers.
#[derive(Clone, Copy, Debug)]
pub struct IdempotencyKeys {
    pub max: usize,
    /// How many it has forgotten before their time.
    pub forgotten: u64,
}

impl Default for IdempotencyKeys {
    fn default() -> Self {
        Self { max: IDEMPOTENCY_KEYS_DEFAULT, forgotten: 0 }
    }
}

/// The leases at a node.
#[derive(Debug, Default)]
pub struct Registry {
    leases: BTreeMap<LeaseId, Box<Lease>>,
    /// How many of the leases are held, in all and by key.
    held: usize,
    held_by_key: BTreeMap<KeyId, usize>,
    /// The leases that this node must send to every peer, in the order of their changes. These are the leases that this
    /// node has changed itself, and the leases that were last changed by a run that has ended or is silent.
    log: BTreeMap<u64, LeaseId>,
    last_logged: u64,
    due: BTreeSet<(Instant, LeaseId)>,
    /// The leases that have ended, in the order of their ends. Some may have been removed from `leases` already.
    ended: VecDeque<LeaseId>,
    /// The same for the charges and refunds with an idempotency key, by the wall-clock time of their requests.
    done: BTreeSet<(u64, LeaseId)>,
    pub idempotency_keys: IdempotencyKeys,
    /// The leases that have left `ended` or `done`, but whose end must not be forgotten yet.
    missed: VecDeque<LeaseId>,
    /// When a member last fell silent or behind. It may have missed the end of any lease that this node knew by then.
    lagging_since: Option<Instant>,
    taken: BTreeMap<KeyId, Taken>,
    /// Whether a lease has changed since the last call of `take_changed`.
    has_changed: bool,
    /// The leases that are saved at once, and may have changed since they were last saved. `None` if none are saved.
    pub unsaved: Option<BTreeSet<LeaseId>>,
}

impl Registry {
    /// Returns whether a lease has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Returns an error if the node must grant no further lease for the key.
    pub fn find_room(&self, key: KeyId) -> Result<(), LeaseError> {
        if self.held >= LEASES_MAX {
            return Err(LeaseError::TooMany);
        }
        let of_key = self.held_by_key.get(&key).copied().unwrap_or(0);
        if !has_room(of_key, self.held, LEASES_MAX) {
            return Err(LeaseError::TooManyOfKey(of_key));
        }
        Ok(())
    }

    /// Notes that a member has fallen silent or behind, so that it misses the ends of leases.
    pub const fn note_lagging(&mut self, now: Instant) {
        self.lagging_since = Some(now);
    }

    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id).map(|lease| &**lease)
    }

    /// Returns a lease for changing. The caller must call [`Self::count`] after a change.
    pub fn get_mut(&mut self, id: LeaseId) -> Option<&mut Lease> {
        self.leases.get_mut(&id).map(|lease| &mut **lease)
    }

    /// The leases in the order of their ids. If `id` is given, the list begins after that id.
    pub fn after(&self, id: Option<LeaseId>) -> impl Iterator<Item = &Lease> {
        self.leases.range((id.map_or(Unbounded, Excluded), Unbounded)).map(|(_, lease)| &**lease)
    }

    /// Adds a lease, or merges it with the known lease of the same id. Returns whether anything has changed. If so, the
    /// caller must call [`Self::count`].
    ///
    /// A new lease is dropped if twice `LEASES_MAX` leases are held. If a merge changes a lease, and the result differs
    /// from `lease`, it is logged.
    pub fn merge(&mut self, lease: Lease) -> bool {
        let id = lease.record.id;
        let Some(known) = self.leases.get_mut(&id) else {
            // Several nodes grant leases at the same time, so together they may exceed `LEASES_MAX`. Up to twice as
            // many are accepted.
            if self.held >= 2 * LEASES_MAX {
                return false;
            }
            self.leases.insert(id, Box::new(lease));
            self.has_changed = true;
            return true;
        };

        let until = if lease.record.renewed == known.record.renewed { known.until } else { lease.until };
        // The state that wins may have another key and rule, so the lease is counted anew.
        let is_superseded = lease.record.supersedes(&known.record);
        let was_held = known.is_held;
        let was_paid = known.is_paid;
        if is_superseded {
            self.set_held(id, false, false);
        }

        let Some(known) = self.leases.get_mut(&id) else { return false };
        let has_updates = known.record.merge(&lease.record);
        if !has_updates && until <= known.until {
            debug_assert!(!is_superseded, "a superseded lease must be counted anew");
            return false;
        }

        known.until = known.until.max(until);
        known.source = lease.source;
        self.has_changed = true;
        let differs = known.record != lease.record;
        if is_superseded {
            known.key = lease.key;
            known.rule = lease.rule;
            self.set_held(id, was_held, was_paid);
        }

        if differs {
            // The merged state differs from the sender's, so this node has to send it. No other node may have it.
            self.log(id);
        }
        true
    }

    /// Moves a lease to the end of the log. Each peer gets the state that the lease has when it is sent.
    pub fn log(&mut self, id: LeaseId) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        self.last_logged += 1;
        self.log.remove(&std::mem::replace(&mut lease.logged, self.last_logged));
        self.log.insert(self.last_logged, id);
        lease.source = None;
        lease.is_relayed = false;
        self.has_changed = true;
    }

    /// Logs a lease that another run has changed, and sets its `source`.
    fn relay(&mut self, id: LeaseId, source: Option<RunId>) {
        self.log(id);
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.source = source;
            lease.is_relayed = true;
        }
    }

    /// Logs the leases whose last change came from a run that `has_ended`. That run may not have reached all peers.
    pub fn adopt(&mut self, has_ended: impl Fn(&RunId) -> bool) {
        let orphans = self.after(None).filter(|lease| lease.source.as_ref().is_some_and(&has_ended));
        let orphans: Vec<LeaseId> = orphans.map(|lease| lease.record.id).collect();
        for id in orphans {
            self.relay(id, None);
        }
    }

    /// Logs the leases whose last change came from one of the `silent` runs, so that nodes that join meanwhile get
    /// them. Each lease keeps its `source`, because the silent run may still renew the lease.
    pub fn pass_on(&mut self, silent: &[RunId]) {
        let sources = self.after(None).filter_map(|lease| Some((lease.record.id, lease.source.as_ref()?)));
        let passed: Vec<_> =
            sources.filter(|(_, run)| silent.contains(run)).map(|(id, run)| (id, run.clone())).collect();
        for (id, source) in passed {
            self.relay(id, Some(source));
        }
    }

    /// The leases in the log after the entry `number`, each with its number.
    pub fn logged_after(&self, number: u64) -> impl Iterator<Item = (u64, &Lease)> {
        self.log.range(number + 1..).filter_map(|(number, id)| Some((*number, self.get(*id)?)))
    }

    /// The number of the newest entry in the log.
    pub const fn last_logged(&self) -> u64 {
        self.last_logged
    }

    /// Whether the log has no entry after `number`.
    pub fn is_sent(&self, number: u64) -> bool {
        number == self.last_logged || self.log.last_key_value().is_none_or(|(last, _)| *last <= number)
    }

    /// A lease whose review is due.
    pub fn next_due(&self, now: Instant) -> Option<LeaseId> {
        self.due.first().filter(|(due, _)| *due <= now).map(|(_, id)| *id)
    }

    /// Sets whether the lease is held and paid for, and when it is next reviewed.
    ///
    /// Updates the totals of the lease's key. If the lease has just ended, the oldest ended lease may be forgotten.
    pub fn count(&mut self, id: LeaseId, is_held: bool, is_paid: bool, due: Instant, now: Instant) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        let is_first_review = lease.due.is_none();
        if is_first_review {
            lease.known_since = now;
        }

        if let Some(before) = lease.due.replace(due) {
            self.due.remove(&(before, id));
        }
        self.due.insert((due, id));

        let has_ended = !is_held && (lease.is_held || is_first_review);
        let is_once = lease.record.is_once();
        let granted = lease.record.granted;
        self.set_held(id, is_held, is_paid);
        if !has_ended {
            return;
        }

        let oldest = if is_once {
            self.done.insert((granted, id));
            let is_full = self.done.len() > self.idempotency_keys.max;
            if is_full { self.done.pop_first().map(|(_, id)| id) } else { None }
        } else {
            self.ended.push_back(id);
            if self.ended.len() > ENDED_MAX { self.ended.pop_front() } else { None }
        };
        if let Some(oldest) = oldest {
            self.make_room(oldest, now);
        }
    }

    /// Sets whether the lease is held and paid for, and updates the totals of its key.
    fn set_held(&mut self, id: LeaseId, is_held: bool, is_paid: bool) {
        debug_assert!(is_paid || !is_held, "a held lease is paid for");
        let Some(lease) = self.leases.get_mut(&id) else { return };
        if is_held != lease.is_held {
            let of_key = self.held_by_key.entry(lease.key).or_default();
            if is_held {
                self.held += 1;
                *of_key += 1;
            } else {
                self.held -= 1;
                *of_key -= 1;
            }
            if *of_key == 0 {
                self.held_by_key.remove(&lease.key);
            }
        }

        let is_changed = lease.is_held != is_held || lease.is_paid != is_paid;
        if lease.takes_slots() && is_changed {
            let new = || Taken::new(Arc::clone(&lease.rule));
            let taken = self.taken.entry(lease.key).or_insert_with(new);
            taken.change(lease, is_held, is_paid);
            if taken.is_empty() {
                self.taken.remove(&lease.key);
            }
        }

        lease.is_held = is_held;
        lease.is_paid = is_paid;
    }

    /// Forgets the `oldest` ended lease, because there are too many.
    ///
    /// A peer that has missed the end of a lease would pass the lease on as held, and would refund it when it expires.
    /// So a node keeps the leases that such a peer may know, and those that are yet to be booked.
    fn make_room(&mut self, oldest: LeaseId, now: Instant) {
        let is_needed = self.get(oldest).is_some_and(|lease| {
            let is_known = self.lagging_since.is_some_and(|since| lease.known_since <= since.plus(NOTICED_WITHIN));
            // A plain expiry need not be kept for peers, because every node sees a lease expire by itself.
            let has_updates = lease.record.end.is_some() || lease.record.refunds_on_expiry;
            let may_be_missed = is_known && has_updates;
            may_be_missed || !lease.is_booked(now)
        });
        let dropped = if is_needed {
            self.missed.push_back(oldest);
            if self.missed.len() > MISSED_MAX { self.missed.pop_front() } else { None }
        } else {
            Some(oldest)
        };
        if let Some(id) = dropped {
            let is_early = self.get(id).is_some_and(|lease| lease.record.is_once() && now < lease.until);
            self.idempotency_keys.forgotten += u64::from(is_early);
            self.forget(id);
        }
    }

    /// Removes a lease, unless it is held or paid for.
    pub fn forget(&mut self, id: LeaseId) {
        if self.get(id).is_some_and(|lease| !lease.is_held && !lease.is_paid)
            && let Some(lease) = self.leases.remove(&id)
        {
            self.log.remove(&lease.logged);
            if let Some(unsaved) = &mut self.unsaved {
                unsaved.remove(&id);
            }
            self.done.remove(&(lease.record.granted, id));
            if let Some(due) = lease.due {
                self.due.remove(&(due, id));
            }
        }
    }

    /// The keys whose tokens are taken by leases, each with the rule of one of its leases.
    pub fn keys(&self) -> impl Iterator<Item = (KeyId, &Arc<Rule>)> {
        self.taken.iter().map(|(key, taken)| (*key, taken.rule()))
    }

    /// The tokens of a key that are held in the whole cluster.
    pub fn held(&self, key: KeyId) -> Amount {
        Amount::tokens(self.taken.get(&key).map_or(0, Taken::held))
    }

    /// The tokens that this node's slice pays for the leases of a key. `share` is the share that `division` has given
    /// this node. The slice pays in full for the leases that this node has granted in `division`. It pays `share` of
    /// the leases from other divisions.
    pub fn paid(&self, key: KeyId, division: Option<u64>, share: Share) -> Amount {
        self.taken.get(&key).map_or(Amount::ZERO, |taken| taken.paid(division, share))
    }
}
