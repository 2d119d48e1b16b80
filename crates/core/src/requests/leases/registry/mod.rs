//! Stores all leases that a node knows, and the tokens that they hold of each key.
//!
//! The log lists the changed leases that have to be sent to peers. Each lease also has a time at which
//! [`super::Leases::review`] expires, books or forgets it. `pinned.rs` explains *pinned* and *packed* leases.

mod lease;
mod log;
mod packed;
mod pinned;
mod taken;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

pub use self::lease::Lease;
use self::log::Log;
use self::packed::PackedLeases;
use self::taken::Taken;
use crate::crdt::RunId;
use crate::crdt::lease_state::{ENDED_MAX, LEASES_MAX, LeaseError, LeaseId};
use crate::escrow::share::Share;
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos, Now};
use crate::requests::pool::has_room;

/// The most ended leases that a node keeps beyond [`ENDED_MAX`], because a peer may have missed their end.
///
/// A peer that falls behind can't hold more leases than this.
const MISSED_MAX: usize = 2 * LEASES_MAX;
/// After this many changed leases, a snapshot is written anew. That costs about as much as writing the changes.
const CHANGES_MAX: usize = 2 * (LEASES_MAX + ENDED_MAX);
/// Other nodes may go on sending leases to a peer for this long after this node has found it silent.
const NOTICED_WITHIN: Nanos = Nanos::SECOND;

/// The leases at a node.
#[derive(Debug, Default)]
pub struct Registry {
    /// The leases that are not packed, and those of them that are pinned.
    leases: BTreeMap<LeaseId, Box<Lease>>,
    pinned: BTreeSet<LeaseId>,
    packed: PackedLeases,
    /// How many of the leases are held, in all and by key.
    held: usize,
    held_by_key: BTreeMap<KeyId, usize>,
    pub log: Log,
    due: BTreeSet<(Instant, LeaseId)>,
    /// The leases that have ended, in the order of their ends. Some may have been removed from `leases` already.
    ended: VecDeque<LeaseId>,
    /// The leases that have left `ended`, but whose end must not be forgotten yet.
    missed: VecDeque<LeaseId>,
    /// When a member last fell silent or behind. It may have missed the end of any lease that this node knew by then.
    lagging_since: Option<Instant>,
    taken: BTreeMap<KeyId, Taken>,
    /// Whether a lease has changed since the last call of `take_changed`.
    has_changed: bool,
    /// The leases that have changed since the snapshot's last round. `None` if that is not known.
    pub changes: Option<BTreeSet<LeaseId>>,
    /// The leases that are saved at once, and may have changed since they were last saved. `None` if none are saved.
    pub unsaved: Option<BTreeSet<LeaseId>>,
}

impl Registry {
    /// Returns whether a lease has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    fn note_changed(&mut self, id: LeaseId) {
        self.has_changed = true;
        self.changes.take_if(|changes| changes.len() >= CHANGES_MAX);
        if let Some(changes) = &mut self.changes {
            changes.insert(id);
        }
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

    /// Returns a lease, unless it is packed. See [`Self::read`].
    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id).map(|lease| &**lease)
    }

    /// Returns a lease for changing. The caller must call [`Self::count`] after a change.
    pub fn get_mut(&mut self, id: LeaseId) -> Option<&mut Lease> {
        self.unpack(id);
        self.leases.get_mut(&id).map(|lease| &mut **lease)
    }

    /// The leases that are not packed, in the order of their ids. If `id` is given, the list begins after that id.
    pub fn after(&self, id: Option<LeaseId>) -> impl Iterator<Item = &Lease> {
        self.leases.range((id.map_or(Unbounded, Excluded), Unbounded)).map(|(_, lease)| &**lease)
    }

    /// Adds a lease, or merges it with the known lease of the same id. Returns whether anything has changed. If so, the
    /// caller must call [`Self::count`].
    ///
    /// A new lease that has not ended is dropped if twice `LEASES_MAX` leases are held. If a merge changes a lease, and
    /// the result differs from `lease`, it is logged.
    pub fn merge(&mut self, lease: Lease) -> bool {
        let id = lease.record.id;
        if let Some(mut known) = self.packed.get(id) {
            if !known.record.merge(&lease.record) {
                return false;
            }
            self.unpack(id);
        }

        let Some(known) = self.leases.get_mut(&id) else {
            // Several nodes grant leases at the same time, so together they may exceed `LEASES_MAX`. Up to twice as
            // many are accepted.
            if self.held >= 2 * LEASES_MAX && lease.record.end.is_none() {
                return false;
            }
            self.leases.insert(id, Box::new(lease));
            self.note_changed(id);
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
        let differs = known.record != lease.record;
        if is_superseded {
            known.key = lease.key;
            known.rule = lease.rule;
            self.set_held(id, was_held, was_paid);
        }
        self.note_changed(id);

        if differs {
            // The merged state differs from the sender's, so this node has to send it. No other node may have it.
            self.log(id);
        }
        true
    }

    /// Moves a lease to the end of the log. Each peer gets the state that the lease has when it is sent.
    pub fn log(&mut self, id: LeaseId) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        lease.logged = self.log.push(id, lease.logged);
        lease.source = None;
        self.note_changed(id);
    }

    /// Logs the leases whose last change came from a run that `has_ended` or is `silent`. That run may not have reached
    /// all peers, and does not reach those that join later.
    pub fn relay(&mut self, has_ended: impl Fn(&RunId) -> bool, silent: &[RunId]) {
        let before = self.log.last();
        let is_lost = |run: &RunId| has_ended(run) || silent.contains(run);

        for (id, lease) in &mut self.leases {
            if lease.source.as_ref().is_some_and(is_lost) {
                lease.logged = self.log.push(*id, lease.logged);
                // a silent run may still renew the lease
                lease.source.take_if(|run| has_ended(run));
            }
        }
        self.packed.adopt(is_lost, |id, number| self.log.push(id, number));

        self.log.note_relayed_after(before);
        self.has_changed |= self.log.last() != before;
    }

    /// Keeps only the leases that `is_kept`, and the packed ones under metered limits. None of them is held any more
    /// until its next review, and all are in a new log.
    pub fn retain(&mut self, is_kept: impl Fn(&Lease) -> bool, now: Now) {
        let Self { leases, packed, unsaved, .. } = std::mem::take(self);
        self.unsaved = unsaved.map(|_| BTreeSet::new());
        self.packed = packed;
        self.packed.keep_metered(|id| self.log.push(id, 0));

        for (id, lease) in leases.into_iter().filter(|(_, lease)| is_kept(lease)) {
            let Lease { record, key, rule, until, .. } = *lease;
            self.merge(Lease::new(record, key, rule, until, false));
            self.log(id);
            self.count(id, false, false, now.at, now);
        }
    }

    /// A lease whose review is due.
    pub fn next_due(&self, now: Instant) -> Option<LeaseId> {
        self.due.first().filter(|(due, _)| *due <= now).map(|(_, id)| *id)
    }

    /// Whether a lease has to be reviewed or unpacked by that time.
    pub fn is_due(&self, by: Instant) -> bool {
        self.next_due(by).is_some() || self.packed.is_due(by)
    }

    /// Sets whether the lease is held and paid for, and when it is next reviewed.
    ///
    /// Updates the totals of the lease's key. If the lease has just ended, the oldest ended lease may be forgotten.
    pub fn count(&mut self, id: LeaseId, is_held: bool, is_paid: bool, due: Instant, now: Now) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        let is_first_review = lease.due.is_none();
        if is_first_review {
            lease.known_since = now.at;
        }

        let pinned_until = lease.pinned_until(now).filter(|until| !is_held && now.at < *until);
        let due = pinned_until.map_or(due, |until| until.min(due));
        if let Some(before) = lease.due.replace(due) {
            self.due.remove(&(before, id));
        }
        self.due.insert((due, id));

        // a pinned lease joins the ended ones only if it outlasts its idempotency key
        let has_ended = if pinned_until.is_some() {
            self.pinned.insert(id);
            false
        } else if self.pinned.remove(&id) {
            !is_held && now.at < lease.until
        } else {
            !is_held && (lease.is_held || is_first_review)
        };
        self.set_held(id, is_held, is_paid);
        if !has_ended {
            return;
        }

        self.ended.push_back(id);
        if self.ended.len() > ENDED_MAX
            && let Some(oldest) = self.ended.pop_front()
        {
            self.make_room(oldest, now.at);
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
            self.forget(id);
        }
    }

    /// Removes a lease, unless it is held or paid for.
    pub fn forget(&mut self, id: LeaseId) {
        if self.get(id).is_some_and(|lease| !lease.is_held && !lease.is_paid)
            && let Some(lease) = self.leases.remove(&id)
        {
            self.log.remove(lease.logged);
            self.pinned.remove(&id);
            if lease.record.awaits_refund() {
                // unlike the others, such a lease does not expire in a snapshot
                self.note_changed(id);
            }
            if let Some(unsaved) = &mut self.unsaved {
                unsaved.remove(&id);
            }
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
