//! Keeps the leases that stand for idempotency keys.
//!
//! Such a lease is *pinned* from its end until [`Lease::pinned_until`]. Nothing evicts it meanwhile, and it evicts no
//! other lease. There can be many, so each is packed unless something is left to do for it.

use std::borrow::Cow;
use std::ops::RangeBounds;
use std::sync::Arc;

use super::{Lease, Registry};
use crate::crdt::lease_state::LeaseId;
use crate::model::limit::Rule;
use crate::model::time::Instant;

impl Registry {
    /// The number of pinned leases.
    pub fn pinned(&self) -> usize {
        self.pinned.len() + self.packed.len()
    }

    pub fn is_pinned(&self, id: LeaseId) -> bool {
        self.pinned.contains(&id) || self.packed.contains(id)
    }

    /// Returns a lease, packed or not.
    pub fn read(&self, id: LeaseId) -> Option<Cow<'_, Lease>> {
        self.get(id).map(Cow::Borrowed).or_else(|| self.packed.get(id).map(Cow::Owned))
    }

    /// The first `n` ids in a range, each with the rule of its lease. This includes packed leases.
    pub fn ids(&self, range: impl RangeBounds<LeaseId> + Clone, n: usize) -> Vec<(LeaseId, &Arc<Rule>)> {
        let unpacked = self.leases.range(range.clone()).map(|(id, lease)| (*id, &lease.rule));
        let mut ids = Vec::from_iter(unpacked.take(n).chain(self.packed.range(range).take(n)));
        ids.sort_by_key(|(id, _)| *id);
        ids.truncate(n);
        ids
    }

    /// The leases whose key has that text, packed or not.
    pub fn of_key(&self, key: &str) -> impl Iterator<Item = Cow<'_, Lease>> {
        let unpacked = self.after(None).filter(move |lease| *lease.record.key == *key);
        unpacked.map(Cow::Borrowed).chain(self.packed.of_key(key).map(Cow::Owned))
    }

    /// Packs a lease that has just been counted, if it is pinned and nothing is left to do for it.
    pub fn pack(&mut self, id: LeaseId, now: Instant) {
        let is_finished = |lease: &Lease| lease.record.end.is_some() && lease.is_booked(now) && lease.corrected_at == 0;
        if self.get(id).is_some_and(is_finished)
            && self.pinned.remove(&id)
            && let Some(lease) = self.leases.remove(&id)
        {
            let due = lease.due.unwrap_or(now);
            self.due.remove(&(due, id));
            self.packed.insert(*lease, due);
        }
    }

    /// Unpacks a lease if it is packed. Its review is then due.
    pub(super) fn unpack(&mut self, id: LeaseId) {
        let Some(mut lease) = self.packed.remove(id) else { return };
        lease.due = Some(Instant::START);
        self.due.insert((Instant::START, id));
        self.pinned.insert(id);
        self.leases.insert(id, Box::new(lease));
    }

    /// Unpacks a lease whose time is over, and returns its id.
    pub fn unpack_due(&mut self, now: Instant) -> Option<LeaseId> {
        let id = self.packed.pop_due(now)?;
        self.unpack(id);
        Some(id)
    }
}
