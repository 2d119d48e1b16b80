//! Keeps one of the leases that several nodes have granted for the same idempotency key.
//!
//! Each of them is an ordinary lease, with its own period and its own slice. Their ids differ only in the last bits. A
//! node that sees several withdraws all but one, which gives their tokens back. Each of the ids then names that one.

use std::borrow::Cow;

use super::idempotency::{hash, name_of};
use super::{Context, Lease, Leases};
use crate::crdt::lease_state::{End, IdempotencyError, LeaseId, LeaseRequest};
use crate::model::decision::LimitRef;
use crate::model::records::encode;
use crate::model::time::Now;

/// An id has a marker, a hash of the idempotency key, a hash of the request, and bits that differ for each grant.
const KEY_BITS: u128 = (u64::MAX as u128) << 56;
const REQUEST_BITS: u128 = 0xff_ffff << 32;
const GRANT_BITS: u128 = u32::MAX as u128;

/// Withdraws a lease, unless its holder ends it at a node that lacks the original. The earliest end wins.
pub(super) const WITHDRAWN: End = End { at: u64::MAX, cost: None };
/// Withdraws a lease although its holder has ended it, because the holder has ended a duplicate too.
const OVERRULED: End = End { at: 0, cost: None };

impl Leases {
    /// The id for the lease of a request with an idempotency key. It keeps the last bits of the request's own id.
    pub fn id_for(
        &self,
        cx: &Context<'_>,
        idempotency_key: &str,
        request: &LeaseRequest<'_>,
    ) -> Result<LeaseId, IdempotencyError> {
        let LeaseRequest { check, terms, .. } = request;
        // Whoever knows the id can end the lease, so this hash has the cluster's secret key.
        let of_key = cx.table().key_id(LimitRef::Named("idempotency key"), idempotency_key).0 & KEY_BITS;
        let of_request = hash(&encode(&(name_of(check.limit), check.key, check.cost))) & REQUEST_BITS;
        let id = LeaseId(LeaseId::MARKER | of_key | of_request | terms.id.0 & GRANT_BITS);
        let is_new = self.alike(id, GRANT_BITS).next().is_none();
        if is_new && self.alike(id, REQUEST_BITS | GRANT_BITS).next().is_some() {
            return Err(IdempotencyError::OtherRequest);
        }
        if !cx.keeps_leases() {
            return Err(IdempotencyError::Unavailable);
        }
        if is_new {
            self.find_room_for_idempotency_key()?;
        }
        Ok(id)
    }

    /// The lease that counts of those with the same idempotency key and request as `id`.
    ///
    /// One that the holder has ended comes first, and then the oldest.
    pub fn original(&self, id: LeaseId) -> Option<LeaseId> {
        if !id.has_idempotency_key() {
            return None;
        }
        let original =
            self.alike(id, GRANT_BITS).min_by_key(|lease| (lease.record.end.is_none(), lease.record.granted));
        original.map(|lease| lease.record.id)
    }

    /// Must follow when the lease `id` is granted, or arrives from a peer.
    pub(super) fn withdraw_duplicates(&mut self, cx: &mut Context<'_>, id: LeaseId, now: Now) {
        let Some(original) = self.original(id) else { return };
        let all: Vec<_> = self.alike(id, GRANT_BITS).map(|lease| (lease.record.id, lease.until)).collect();
        for (duplicate, until) in all.into_iter().filter(|(id, _)| *id != original) {
            // The holder may count on the duplicate's time.
            if let Some(lease) = self.registry.get_mut(original)
                && lease.until < until
            {
                lease.renew(until, now);
                self.registry.log(original);
                self.review(cx, original, now);
            }
            self.withdraw(cx, duplicate, now);
        }
    }

    pub(super) fn withdraw(&mut self, cx: &mut Context<'_>, id: LeaseId, now: Now) {
        let Some(lease) = self.registry.get_mut(id) else { return };
        lease.record.end = Some(if lease.record.end.is_none() { WITHDRAWN } else { OVERRULED });
        self.registry.log(id);
        self.review(cx, id, now);
    }

    /// The leases whose ids differ from `id` only in its last `bits`, without those that are withdrawn.
    fn alike(&self, id: LeaseId, bits: u128) -> impl Iterator<Item = Cow<'_, Lease>> {
        let ids = self.registry.ids(LeaseId(id.0 & !bits)..=LeaseId(id.0 | bits), usize::MAX);
        let all = ids.into_iter().filter_map(|(id, _)| self.registry.read(id));
        all.filter(|lease| !lease.record.is_once() && !matches!(lease.record.end, Some(WITHDRAWN | OVERRULED)))
    }
}
