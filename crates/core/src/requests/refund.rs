//! Refunds and resets.
//!
//! A refund has two steps. Its tokens are *counted* when a node adds them to the refunds in the key's PN-counter, which
//! raises the key's level. They are *placed* when they go into a slice, from which they can be granted again.
//!
//! A node counts a refund at once, up to the number of tokens that it knows to be used, and places what fits into its
//! own slice. The *unplaced* and the *uncounted* tokens are passed from member to member. Another member may have room
//! for them, or may know of more grants.

use std::sync::Arc;

use super::Limiter;
use crate::cluster::wire::{KeyItem, MEMBERS_MAX, Refund};
use crate::escrow::Scope;
use crate::gossip::peers::Peers;
use crate::gossip::replication::Replication;
use crate::model::amount::Amount;
use crate::model::decision::{CheckError, LimitRef, Refunded, validate_change};
use crate::model::key::KeyId;
use crate::model::limit::{COST_MAX, Rule};
use crate::model::time::{Instant, Nanos, Now};
use crate::table::{EntryIndex, Shard};

/// How long a refund waits for a recount to finish before it is passed on anyway.
///
/// After this time, the tokens that no node has counted yet are dropped, because they would cancel grants that were
/// made after the refund.
const REFUND_TIMEOUT: Nanos = Nanos::SECOND;
/// The most refunds that wait at a node. Further refunds are dropped. Their counted tokens stay in the level, so the
/// next recount puts them into the slices.
const WAITING_MAX: usize = 65_536;

/// The rest of a refund, which has yet to reach the slices.
#[derive(Debug)]
pub struct PendingRefund {
    key: KeyId,
    rule: Arc<Rule>,
    refund: Refund,
    /// When the refund arrived at this node.
    since: Instant,
}

impl PendingRefund {
    /// A refund that a peer has passed on.
    pub fn passed_on(key: KeyId, rule: &Arc<Rule>, refund: Refund, now: Instant) -> Self {
        Self { key, rule: Arc::clone(rule), refund, since: now }
    }

    /// A refund of `unplaced` tokens that this node has counted, but has not put into its slice.
    pub fn counted(key: KeyId, rule: &Arc<Rule>, unplaced: Amount, peers: &Peers, now: Instant) -> Self {
        Self::passed_on(key, rule, Refund { unplaced, uncounted: 0, hops: hops(peers) }, now)
    }

    /// Drops the tokens that this node has not counted as refunded, so that no peer refunds more than this node has.
    #[must_use]
    pub const fn without_uncounted(mut self) -> Self {
        self.refund.uncounted = 0;
        self
    }

    /// Drops the refund although its tokens are in no slice. Under a slow limit, requests a recount to bring them back.
    pub fn give_up(self, peers: &mut Peers) {
        if self.rule.is_slow() && self.refund.unplaced > Amount::ZERO {
            peers.membership_mut().request_recount();
        }
    }

    /// Whether the rest of the refund can be dropped, because it is a fraction of a token and the bucket is full.
    ///
    /// Refunds are whole tokens, so such a fraction is what the bucket has refilled since the grant. If the bucket is
    /// not full, the fraction is still missing from some slice, or from a piece that was in transit.
    fn is_refilled(&self, shard: &mut Shard, now: Now) -> bool {
        let is_fraction_in_bucket = !self.rule.algorithm().windowed() && self.refund.unplaced < Amount::TOKEN;
        is_fraction_in_bucket && shard.find(self.key, now).is_none_or(|entry| entry.missing(now) <= Amount::SLACK)
    }
}

/// How many times a refund may be passed on. The refund may visit each member twice, because a member may have room
/// only after the first visit.
fn hops(peers: &Peers) -> u16 {
    2 * peers.membership().members().min(MEMBERS_MAX) as u16
}

/// The refunds that wait at this node.
#[derive(Debug, Default)]
pub struct Refunds(Vec<PendingRefund>);

impl Refunds {
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, pending: PendingRefund, peers: &mut Peers) {
        if !pending.rule.is_sliced() {
            return;
        }
        if self.0.len() < WAITING_MAX {
            self.0.push(pending);
        } else {
            pending.give_up(peers);
        }
    }

    /// Forgets the refunded tokens of the keys in `scope` that are in no slice yet. They are in the keys' levels, so the
    /// coming division puts them into the new slices.
    pub fn forget_unplaced(&mut self, scope: Scope) {
        for pending in self.0.iter_mut().filter(|pending| scope.includes(&pending.rule)) {
            pending.refund.unplaced = Amount::ZERO;
        }
    }

    /// Puts the refunds into this node's slices, and passes the rest on. Returns the keys that have got tokens.
    ///
    /// A refund waits while this node's slice belongs to no division. The rest of a refund that can't be passed on either
    /// waits for a recount to finish, or is dropped.
    pub fn pass_on(
        &mut self,
        limiter: &Limiter,
        peers: &mut Peers,
        replication: &mut Replication,
        now: Now,
    ) -> Vec<KeyId> {
        let mut keys = Vec::new();
        for mut pending in std::mem::take(&mut self.0) {
            if !peers.has_division(&pending.rule) {
                self.0.push(pending);
                continue;
            }

            let is_overdue = now.at.since(pending.since) >= REFUND_TIMEOUT;
            if is_overdue {
                pending.refund.uncounted = 0;
            }

            let is_last_round = pending.refund.hops < hops(peers) / 2;
            let mut shard = limiter.table.lock(pending.key);
            if put_into_slice(&mut shard, pending.key, &mut pending.refund, is_last_round, now) {
                keys.push(pending.key);
            }
            drop(shard);
            let PendingRefund { key, rule, refund, .. } = &pending;
            if refund.unplaced <= Amount::SLACK && refund.uncounted == 0 {
                continue;
            }

            let sharers = peers.sharers(rule, now.at);
            let is_complete = sharers.is_settled || sharers.are_all_partners();
            let awaits_recount = !is_complete && !is_overdue && sharers.silent == 0;
            if awaits_recount {
                self.0.push(pending);
            } else if refund.hops > 0
                && let Some(next) = peers.next_of(&sharers.partners)
            {
                if refund.uncounted > 0 {
                    // The next member refunds no more tokens than it knows to be used, so it needs this node's
                    // grants first.
                    replication.report_key(peers, &mut limiter.table.lock(*key), *key, now);
                }
                let uncounted = refund.uncounted.min(COST_MAX);
                let hops = refund.hops - 1;
                peers[next].queue_for_key(*key, rule, KeyItem::Refund(Refund { uncounted, hops, ..*refund }));
            } else {
                // The refund can't be passed on. Its rest is only known to be unneeded if no member is silent, because
                // a silent member's slice may have room for it.
                let is_unneeded = sharers.silent == 0 && pending.is_refilled(&mut limiter.table.lock(*key), now);
                if !is_unneeded {
                    pending.give_up(peers);
                }
            }
        }
        keys
    }
}

impl Limiter {
    /// Returns tokens to a key, at most up to its capacity. If `peers` is given, also returns the rest of the refund,
    /// which the caller has to pass on.
    pub(crate) fn refund(
        &self,
        limit: LimitRef<'_>,
        key: &str,
        cost: u64,
        peers: Option<&Peers>,
        now: Now,
    ) -> Result<(Refunded, Option<PendingRefund>), CheckError> {
        validate_change(key, cost)?;
        let last_plan = self.table.last_plan(limit, key, true, now);
        let limit = limit.or_plan(last_plan.as_deref());
        let id = self.table.key_id(limit, key);
        let mut shard = self.table.lock(id);
        let rule = shard.rule(id, limit, key, now)?.into_owned();
        rule.reject_without_lease(1)?;

        let mut refunded = Refunded { refunded: 0, capacity: rule.capacity(), remaining: rule.capacity() };
        if !rule.has_counts() {
            return Ok((refunded, None));
        }

        let mut refund = Refund { unplaced: Amount::ZERO, uncounted: cost, hops: peers.map_or(0, hops) };
        // no entry is made for an unknown key, so that a flood of refunds can't evict other keys
        if shard.is_known(id, &rule, now) {
            let index = shard.locate(id, limit, key, now)?;
            refunded.refunded = count(&mut shard, index, &mut refund, cost, now);
            let is_open = peers.is_none_or(|peers| peers.has_division(&rule));
            let entry = shard.at(index, now);
            if is_open {
                refund.unplaced -= entry.give_back_to_slice(now, refund.unplaced);
            }
            refunded.remaining = entry.levels(now).remaining();
        }

        if peers.is_none() {
            return Ok((refunded, None));
        }
        Ok((refunded, Some(PendingRefund { key: id, rule, refund, since: now.at })))
    }

    /// Gives a key of a rate limit all its tokens back.
    ///
    /// `stage` is the length of the stages in which a node forgets a reset (see `crdt/reset.rs`), or `None` for a node
    /// without peers.
    pub(crate) fn reset(
        &self,
        limit: LimitRef<'_>,
        key: &str,
        stage: Option<Nanos>,
        now: Now,
    ) -> Result<Refunded, CheckError> {
        let last_plan = self.table.last_plan(limit, key, true, now);
        let limit = limit.or_plan(last_plan.as_deref());
        let id = self.table.key_id(limit, key);
        let mut shard = self.table.lock(id);
        let rule = shard.rule(id, limit, key, now)?.into_owned();

        let capacity = rule.capacity();
        shard.forget_periods(id);
        let unchanged = Refunded { refunded: 0, capacity, remaining: capacity };
        if !rule.has_counts() {
            return Ok(unchanged);
        }

        // An unknown key gets an entry, because peers may have grants that they have not reported. It gets none without
        // peers or in a full shard, so that a flood of erroneous resets can't evict other keys.
        let is_known = shard.is_known(id, &rule, now);
        let may_add_entry = stage.is_some() && !shard.is_full();
        if !is_known && !may_add_entry {
            return Ok(unchanged);
        }

        let index = shard.locate(id, limit, key, now)?;
        let entry = shard.at(index, now);
        let refunded = (entry.rule().whole() - entry.levels(now).total).ceil();
        let mark = entry.next_mark(now);
        shard.reset(index, mark, stage, now);
        Ok(Refunded { refunded, capacity, remaining: capacity })
    }
}

/// Adds up to `most` of a refund's uncounted tokens to the key's counts. They then have yet to be placed in a slice.
///
/// Returns how many were added, which is no more than the key has used.
fn count(shard: &mut Shard, index: EntryIndex, refund: &mut Refund, most: u64, now: Now) -> u64 {
    let timing = shard.timing(index);
    let entry = shard.at(index, now);
    let key = entry.key();
    let counted = entry.count_refund(None, most.min(refund.uncounted), timing, now);
    refund.uncounted -= counted;
    refund.unplaced += Amount::tokens(counted);
    if counted > 0 {
        shard.note_urgent(key);
    }
    counted
}

/// Puts as much of a refund into this node's slice as fits. Returns whether the slice has gained anything.
///
/// First counts more of the refund, if the slice has more room than the unplaced tokens need. If the refund has been at
/// this node before (`is_last_round`), counts as much as the key has used, whatever the room.
fn put_into_slice(shard: &mut Shard, key: KeyId, refund: &mut Refund, is_last_round: bool, now: Now) -> bool {
    let Some(index) = shard.index_of(key) else { return false };
    let entry = shard.at(index, now);
    // If the slice has more room than the unplaced tokens need, this node has made grants that the refund's earlier
    // nodes did not know of. That many more tokens can be refunded here.
    let room = entry.slice().capacity(entry.rule()) - entry.slice().level(entry.rule(), now);
    // On the second visit, refund as many tokens as the key has used. If no slice had room for them in the first round,
    // the room is in a piece in transit, or at a node that has missed some grants and takes the key to be full.
    let most = if is_last_round { u64::MAX } else { (room - refund.unplaced).ceil() };
    count(shard, index, refund, most, now);
    let entry = shard.at(index, now);
    let given = entry.give_back_to_slice(now, refund.unplaced);
    refund.unplaced -= given;
    given > Amount::ZERO
}
