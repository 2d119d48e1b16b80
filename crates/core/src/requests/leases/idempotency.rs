//! Lets a charge or a refund count once in the whole cluster, however often it is sent.
//!
//! A node that has carried out such a request stores it as a lease that has ended and is booked. The lease is
//! replicated like any other, and a node that has it does not carry the request out again. Two nodes may both have
//! carried it out before either heard of the other. The merged lease then has both bookings, and its keeper undoes one.

use std::hash::Hasher as _;
use std::sync::Arc;

use parking_lot::MutexGuard;
use siphasher::sip128::{Hasher128 as _, SipHasher13};

use super::booking::booker;
use super::{Context, Lease, Leases, describable};
use crate::crdt::Counted;
use crate::crdt::lease_state::{
    Bookings, End, IDEMPOTENCY_KEYS_DEFAULT, IdempotencyError, IdempotentRequest, LeaseId, LeaseState, REMEMBERED,
};
use crate::model::decision::{CheckError, LimitRef};
use crate::model::limit::{Origin, RuledKey};
use crate::model::records::encode;
use crate::model::time::{Nanos, Now};
use crate::table::Shard;

/// The bits of the lease id that hold a hash of the request. The other bits hold a hash of the idempotency key.
const REQUEST_BITS: u128 = u32::MAX as u128;

pub(super) fn hash(bytes: &[u8]) -> u128 {
    let mut hasher = SipHasher13::new();
    hasher.write(bytes);
    hasher.finish128().as_u128()
}

impl IdempotentRequest<'_> {
    /// The id of the lease that stands for this request. Different requests get different ids, even with the same
    /// idempotency key.
    fn lease_id(&self) -> LeaseId {
        let Self { idempotency_key, limit, key, cost, is_refund, batch } = *self;
        let mut request = encode(&(name_of(limit), key, cost, is_refund));
        request.extend(batch.unwrap_or_default().bytes());

        LeaseId(hash(idempotency_key.as_bytes()) & !REQUEST_BITS | hash(&request) & REQUEST_BITS)
    }
}

/// What tells a limit and its plan from others.
pub(super) fn name_of(limit: LimitRef<'_>) -> (&str, bool, String) {
    let plan = if let LimitRef::Plan(_, plan) = limit { plan.to_ascii_lowercase() } else { String::new() };
    (limit.name(), limit.origin() == Origin::Inline, plan)
}

impl Leases {
    /// The tokens that `request` has charged or refunded, if any node is known to have carried it out.
    pub fn find_done(
        &self,
        cx: &Context<'_>,
        request: &IdempotentRequest<'_>,
    ) -> Result<Option<u64>, IdempotencyError> {
        let id = request.lease_id();
        if let Some(lease) = self.registry.read(id) {
            return Ok(Some(lease.record.requested()));
        }

        let with_same_idempotency_key = LeaseId(id.0 & !REQUEST_BITS)..=LeaseId(id.0 | REQUEST_BITS);
        if !self.registry.ids(with_same_idempotency_key, 1).is_empty() {
            return Err(IdempotencyError::OtherRequest);
        }
        if !cx.keeps_leases() {
            return Err(IdempotencyError::Unavailable);
        }
        self.find_room_for_idempotency_key().map(|()| None)
    }

    /// Returns an error if this node must take no new idempotency key. Those of peers and disks are always kept.
    pub fn find_room_for_idempotency_key(&self) -> Result<(), IdempotencyError> {
        let max = self.max_idempotency_keys.unwrap_or(IDEMPOTENCY_KEYS_DEFAULT);
        if self.registry.pinned() < max { Ok(()) } else { Err(IdempotencyError::TooMany(max)) }
    }

    /// How many more checks may take an idempotency key. Half of the room is kept for the requests that can't do without.
    pub fn room_for_checks(&self) -> usize {
        (self.max_idempotency_keys.unwrap_or(IDEMPOTENCY_KEYS_DEFAULT) / 2).saturating_sub(self.registry.pinned())
    }

    /// Notes that this node has just carried out `request`, which has charged or refunded `tokens`.
    pub fn note_done(
        &mut self,
        cx: &mut Context<'_>,
        request: &IdempotentRequest<'_>,
        tokens: u64,
        now: Now,
    ) -> Result<(), CheckError> {
        // A silent member may have the grant. A retry can refund it once that member is back.
        if request.is_refund && tokens == 0 && self.may_lack_records(cx, now) {
            return Ok(());
        }

        let last_plan = cx.table().last_plan(request.limit, request.key, true, now);
        let limit = request.limit.or_plan(last_plan.as_deref());
        let rule = cx.table().catalog().rule(limit, request.key, now)?.into_owned();
        let rule = rule.for_counting().unwrap_or(rule);
        let key = cx.table().key_id(limit, request.key);

        let mut record = new_record(cx, request.lease_id(), request.key, now);
        let mut shard = cx.table().lock(key);
        // The entry's own rule is used if there is one. For example, the entry of a key whose rate is now 0 keeps the
        // rule that it had before.
        let rule = if let Some(entry) = shard.find(key, now)
            && rule.has_counts()
        {
            let rule = Arc::clone(entry.rule());
            let span_left = entry.level().span_left(now);
            let left = if span_left > Nanos::ZERO { span_left } else { rule.window() };
            record.window_end =
                if rule.has_periods() { entry.running().period().ends } else { now.wall.saturating_add(left.0) };
            record.is_counted = true;
            record.part = entry.part();
            record.granted = now.wall.max(Nanos::from_millis(entry.reset().mark()).0);
            rule
        } else {
            describable(&rule)
        };

        let counted = if request.is_refund { Counted { granted: 0, refunded: tokens } } else { Counted::grant(tokens) };
        record.book_request(booker(&record.run), counted);
        self.add_request(cx, shard, record, RuledKey { key, rule: &rule }, now);
        Ok(())
    }

    /// Adds the lease that stands for a request which this node has just counted in the locked `shard`.
    pub(super) fn add_request(
        &mut self,
        cx: &mut Context<'_>,
        mut shard: MutexGuard<'_, Shard>,
        record: LeaseState,
        RuledKey { key, rule }: RuledKey<'_>,
        now: Now,
    ) {
        // The change is reported before the lease is sent. Otherwise a peer could undo a duplicate that it has never
        // counted.
        if cx.peers.membership().table().is_some() {
            cx.replication.report_key(cx.peers, &mut shard, key, now);
        }
        drop(shard);

        self.add_own(cx, Lease::new(record, key, Arc::clone(rule), now.at.plus(REMEMBERED), true), now);
    }
}

/// Returns the lease state for a request of `key`, as yet without any counted tokens.
pub(super) fn new_record(cx: &Context<'_>, id: LeaseId, key: &str, now: Now) -> LeaseState {
    LeaseState {
        id,
        key: key.into(),
        holder: None,
        run: cx.peers.membership().run_id(),
        division: 0,
        cost: 0,
        is_counted: false,
        refunds_on_expiry: false,
        ttl: 0,
        granted: now.wall,
        part: 0,
        window_end: 0,
        renewed: 0,
        end: Some(End { at: now.wall, cost: None }),
        bookings: Bookings::default(),
    }
}
