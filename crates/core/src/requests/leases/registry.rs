//! Stores all leases that a node knows, and the tokens that they hold of each key.
//!
//! The *log* lists the changed leases that have to be sent to peers. Each lease also has a time for its next *review*,
//! at which [`super::Leases::review`] expires, books or forgets it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use crate::crdt::lease_state::{
    ENDED_MAX, End, IDEMPOTENCY_KEYS_DEFAULT, LEASES_MAX, LeaseError, LeaseId, LeaseState, LeaseView, REMEMBERED, State,
};
use crate::crdt::{Counted, RunId};
use crate::escrow::share::{Share, part_of};
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos, Now};
use crate::requests::pool::has_room;

/// The most ended leases that a node keeps beyond [`ENDED_MAX`], because a peer may have missed their end.
///
/// A peer that falls behind can't hold more leases than this.
const MISSED_MAX: usize = 2 * LEASES_MAX;
/// Other nodes may go on sending leases to a peer for this long after this node has found it silent.
const NOTICED_WITHIN: Nanos = Nanos::SECOND;

/// A lease at one node.
#[derive(Clone, Debug)]
pub struct Lease {
    pub record: LeaseState,
    /// The id of the entry of the lease's key.
    pub key: KeyId,
    pub rule: Arc<Rule>,
    /// When the node forgets the lease, which is [`REMEMBERED`] after the expiry. The expiry itself is not stored,
    /// because an [`Instant`] can't express a time before the node's start.
    pub until: Instant,
    /// The peer whose message has last changed the lease. `None` if this node has changed the lease since.
    pub source: Option<RunId>,
    /// The wall-clock time at which this node has last seen the lease change while several runs had booked it.
    pub corrected_at: u64,
    /// Whether the lease is in the log only because the run that has changed it has ended or is silent.
    pub is_relayed: bool,
    /// Whether this node has granted the lease.
    is_own: bool,
    /// Whether the lease counts as held.
    ///
    /// `is_paid` says whether its tokens are subtracted from slices. They may still be after the lease has expired,
    /// while a silent node could be renewing it.
    is_held: bool,
    is_paid: bool,
    /// The lease's number in the log, or 0 if it is not in the log.
    logged: u64,
    /// When the lease is next reviewed. `None` until the first review.
    due: Option<Instant>,
    /// The time of the first review.
    known_since: Instant,
}

impl Lease {
    /// A lease that the node forgets at `until`.
    pub const fn new(record: LeaseState, key: KeyId, rule: Arc<Rule>, until: Instant, is_own: bool) -> Self {
        Self {
            record,
            key,
            rule,
            until,
            source: None,
            corrected_at: 0,
            is_relayed: false,
            is_own,
            is_held: false,
            is_paid: false,
            logged: 0,
            due: None,
            known_since: Instant::START,
        }
    }

    pub const fn is_own(&self) -> bool {
        self.is_own
    }

    pub const fn is_held(&self) -> bool {
        self.is_held
    }

    pub const fn is_paid(&self) -> bool {
        self.is_paid
    }

    /// Whether the lease takes tokens of a concurrency limit while it is held.
    pub fn takes_slots(&self) -> bool {
        self.record.is_counted && self.record.cost > 0 && self.rule.is_concurrency()
    }

    pub const fn expires_in(&self, now: Instant) -> Nanos {
        self.until.since(now).since(REMEMBERED)
    }

    /// Renews the lease, so that it is remembered `until` then.
    pub(super) fn renew(&mut self, until: Instant, now: Now) {
        self.record.renewed = self.record.renewed.saturating_add(1).max(now.wall);
        self.until = until;
    }

    /// The lease's state at `now`. A lease that has expired here is held again if a renewal arrives late.
    pub fn state(&self, now: Instant) -> State {
        match self.record.end {
            Some(End { cost: None, .. }) => State::Released,
            Some(End { cost: Some(_), .. }) => State::Settled,
            None if self.expires_in(now) > Nanos::ZERO => State::Held,
            None => State::Expired,
        }
    }

    /// What a lease under a rate should cost by now.
    pub fn due_cost(&self, now: Instant) -> u64 {
        match self.record.end {
            Some(end) => end.cost.unwrap_or(0),
            None if self.record.refunds_on_expiry && self.state(now) == State::Expired => 0,
            None => self.record.cost,
        }
    }

    /// The tokens that the lease's keeper has yet to charge or to refund.
    pub fn unbooked(&self, now: Instant) -> Counted {
        if !self.record.is_counted || self.rule.is_concurrency() {
            return Counted::default();
        }
        self.record.unbooked(self.due_cost(now))
    }

    /// Whether nothing is left to charge or to refund.
    pub(super) fn is_booked(&self, now: Instant) -> bool {
        self.unbooked(now) == Counted::default()
    }

    pub fn view(&self, now: Now) -> LeaseView {
        let record = &self.record;
        let state = self.state(now.at);
        LeaseView {
            id: record.id,
            rule: Arc::clone(&self.rule),
            key: Arc::clone(&record.key),
            cost: record.end.and_then(|end| end.cost).unwrap_or(record.cost),
            holder: record.holder.clone(),
            node: Arc::clone(&record.run.node),
            state,
            age: Nanos(now.wall.saturating_sub(record.granted)),
            ttl: Nanos(record.ttl),
            expires_in: if state == State::Held { self.expires_in(now.at) } else { Nanos::ZERO },
            is_booked: self.is_booked(now.at),
            delay: Nanos(self.delayed_until().unwrap_or(0).saturating_sub(now.wall)),
        }
    }

    /// The wall-clock time until which a leaky bucket has delayed the holder's work.
    pub fn delayed_until(&self) -> Option<u64> {
        let has_delay =
            !self.rule.algorithm().windowed() && !self.record.is_once() && self.record.window_end != u64::MAX;
        has_delay.then_some(self.record.window_end)
    }
}

/// The tokens that leases take of one key under a concurrency limit.
#[derive(Debug)]
struct Taken {
    rule: Arc<Rule>,
    held: u64,
    paid: Vec<Paid>,
}

/// The tokens that slices pay for some leases of a key.
#[derive(Debug)]
struct Paid {
    /// The division in which the leases were granted.
    division: u64,
    /// Whether this node has granted them.
    is_own: bool,
    tokens: u64,
}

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
            let new = || Taken { rule: Arc::clone(&lease.rule), held: 0, paid: Vec::new() };
            let taken = self.taken.entry(lease.key).or_insert_with(new);
            taken.change(lease, is_held, is_paid);
            if taken.paid.is_empty() {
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
            self.done.remove(&(lease.record.granted, id));
            if let Some(due) = lease.due {
                self.due.remove(&(due, id));
            }
        }
    }

    /// The keys whose tokens are taken by leases, each with the rule of one of its leases.
    pub fn keys(&self) -> impl Iterator<Item = (KeyId, &Arc<Rule>)> {
        self.taken.iter().map(|(key, taken)| (*key, &taken.rule))
    }

    /// The tokens of a key that are held in the whole cluster.
    pub fn held(&self, key: KeyId) -> Amount {
        Amount::tokens(self.taken.get(&key).map_or(0, |taken| taken.held))
    }

    /// The tokens that this node's slice pays for the leases of a key. `share` is the share that `division` has given
    /// this node. The slice pays in full for the leases that this node has granted in `division`. It pays `share` of
    /// the leases from other divisions.
    pub fn paid(&self, key: KeyId, division: Option<u64>, share: Share) -> Amount {
        let Some(taken) = self.taken.get(&key) else { return Amount::ZERO };
        taken.paid.iter().map(|paid| own_part(paid, division, share)).sum()
    }
}

/// The tokens of `paid` that this node's slice pays for, if the slice has that `share` in that `division`.
fn own_part(paid: &Paid, division: Option<u64>, share: Share) -> Amount {
    let tokens = Amount::tokens(paid.tokens);
    if Some(paid.division) != division {
        part_of(tokens, share)
    } else if paid.is_own {
        tokens
    } else {
        Amount::ZERO
    }
}

impl Taken {
    fn change(&mut self, lease: &Lease, is_held: bool, is_paid: bool) {
        let LeaseState { cost, division, .. } = lease.record;
        let is_own = lease.is_own;
        let changed = |sum: u64, was: bool, is: bool| sum + cost * u64::from(is) - cost * u64::from(was);
        self.held = changed(self.held, lease.is_held, is_held);
        match self.paid.iter_mut().find(|paid| paid.division == division && paid.is_own == is_own) {
            Some(paid) => paid.tokens = changed(paid.tokens, lease.is_paid, is_paid),
            None => self.paid.push(Paid { division, is_own, tokens: changed(0, lease.is_paid, is_paid) }),
        }
        self.paid.retain(|paid| paid.tokens > 0);
    }
}
