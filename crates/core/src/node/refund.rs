//! Refunds and resets.
//!
//! A node counts a refund at once, as far as it knows that tokens are missing. The tokens go into its slice. What
//! doesn't fit, and what it could not count, passes from member to member.

use super::Node;
use super::check::validate;
use super::cluster::{Cluster, Passing};
use crate::amount::Amount;
use crate::decision::{CheckError, LimitRef, Refunded};
use crate::key::KeyId;
use crate::link::wire::{KeyItem, MEMBERS_MAX, Refund};
use crate::table::Shard;
use crate::time::{Nanos, Now};

/// A refund waits this long for all members to divide. Its uncounted part expires then, or it would cancel later
/// grants.
const PATIENCE: Nanos = Nanos::SECOND;
/// The most refunds that wait at a node. A recount brings the tokens of further ones back.
const WAITING_MAX: usize = 65_536;

impl Node {
    /// Returns tokens to a key, at most up to its capacity. [`Self::flush`] should follow.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn refund(&self, limit: LimitRef<'_>, key: &str, cost: u64, now: Now) -> Result<Refunded, CheckError> {
        validate(key, cost)?;
        let id = self.key_id(limit, key);
        let mut cluster = self.config.clustered.then(|| self.cluster.lock());
        let mut shard = self.shard(id).lock();
        let last_plan = shard.last_plan(id, limit);
        let limit = limit.or_plan(last_plan.as_deref());
        let rule = shard.rule(id, limit, key, now)?.into_owned();
        rule.refuse_without_lease(1)?;
        let mut refunded = Refunded { refunded: 0, capacity: rule.capacity(), remaining: rule.capacity() };
        if rule.rate().is_fixed() {
            return Ok(refunded);
        }
        let mut refund = Refund { unplaced: Amount::ZERO, uncounted: cost, hops: 0 };
        // a key without an entry gets none, so that a flood of refunds can't evict other keys
        if shard.place(id).is_some() {
            let place = shard.locate(id, limit, key, now)?;
            refunded.refunded = count(&mut shard, place, &mut refund, cost, now);
            let is_open = cluster.as_ref().is_none_or(|cluster| cluster.membership.division().is_some());
            let entry = shard.at(place, now);
            if is_open {
                refund.unplaced -= entry.slice.give_back(&rule, now, refund.unplaced);
            }
            refunded.remaining = entry.levels(now).remaining();
        }
        if let Some(cluster) = &mut cluster {
            refund.hops = cluster.refund_hops();
            cluster.add_refund(Passing { key: id, rule, refund, since: now.at });
        }
        Ok(refunded)
    }

    /// Fills a key to its whole capacity. The peers follow when they hear of it. Under a concurrency limit, that
    /// releases the key's leases. [`Self::flush`] should follow.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn reset(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Result<Refunded, CheckError> {
        validate(key, 0)?;
        let id = self.key_id(limit, key);
        let rule = self.rule_of(limit, key, now)?;
        if rule.is_concurrency() {
            return Ok(self.release_all(id.of_slots(), &rule, now));
        }
        let stage = self.config.clustered.then(|| self.cluster.lock().reset_stage());
        let mut shard = self.shard(id).lock();
        let last_plan = shard.last_plan(id, limit);
        let limit = limit.or_plan(last_plan.as_deref());
        let rule = shard.rule(id, limit, key, now)?.into_owned();
        let capacity = rule.capacity();
        shard.forget_periods(id);
        // peers may have grants that they have not reported, but a flood of mistakes must not evict other keys
        if rule.rate().is_fixed() || shard.place(id).is_none() && (stage.is_none() || shard.is_full()) {
            return Ok(Refunded { refunded: 0, capacity, remaining: capacity });
        }
        let place = shard.locate(id, limit, key, now)?;
        let entry = shard.at(place, now);
        let refunded = (entry.rule.whole() - entry.levels(now).total).ceil();
        match stage {
            Some(stage) => entry.announce_reset(stage, now),
            None => entry.fill(now),
        }
        entry.note_reset(refunded);
        shard.note_urgent(id);
        Ok(Refunded { refunded, capacity, remaining: capacity })
    }

    /// Puts the refunds that are at this node into its slices, and passes the rest on. Returns the keys that have got
    /// tokens.
    pub(super) fn pass_refunds(&self, cluster: &mut Cluster, now: Now) -> Vec<KeyId> {
        if cluster.refunds.is_empty() || cluster.membership.division().is_none() {
            return Vec::new();
        }
        let (partners, mut keys) = (cluster.partners(now.at), Vec::new());
        let is_complete = cluster.membership.is_settled() || partners.len() + 1 == cluster.membership.members();
        for mut passing in std::mem::take(&mut cluster.refunds) {
            let is_overdue = now.at.since(passing.since) >= PATIENCE;
            if is_overdue {
                passing.refund.uncounted = 0;
            }
            if place(&mut self.shard(passing.key).lock(), passing.key, &mut passing.refund, now) {
                keys.push(passing.key);
            }
            let Passing { key, rule, refund, .. } = &passing;
            if refund.unplaced <= Amount::SLACK && refund.uncounted == 0 {
                continue;
            }
            match cluster.next_of(&partners).filter(|_| refund.hops > 0) {
                _ if !is_complete && !is_overdue && self.standing().silent == 0 => cluster.refunds.push(passing),
                Some(next) => {
                    cluster.queue(next, *key, rule, KeyItem::Refund(Refund { hops: refund.hops - 1, ..*refund }))
                }
                None => cluster.give_up(&passing),
            }
        }
        keys
    }
}

impl Cluster {
    /// Two rounds, because a node may have room only after the tokens have passed it.
    pub(super) fn refund_hops(&self) -> u16 {
        2 * self.membership.members().min(MEMBERS_MAX) as u16
    }

    pub(super) fn add_refund(&mut self, passing: Passing) {
        if !passing.rule.is_sliced() {
            return;
        }
        if self.refunds.len() < WAITING_MAX { self.refunds.push(passing) } else { self.give_up(&passing) }
    }

    /// Drops a refund whose tokens have found no slice. Under a fast limit, refill soon makes up for them. A part of a
    /// token is left over whenever a bucket has been refilled since the grant.
    pub(super) fn give_up(&mut self, Passing { rule, refund, .. }: &Passing) {
        if rule.is_slow() && refund.unplaced.as_f64() > if rule.algorithm().windowed() { 0.0 } else { 0.99 } {
            self.membership.request_recount();
        }
    }
}

/// Counts up to `most` tokens of a refund, and returns how many were missing.
fn count(shard: &mut Shard, place: usize, refund: &mut Refund, most: u64, now: Now) -> u64 {
    let timing = shard.timing(place);
    let entry = shard.at(place, now);
    let key = entry.key;
    let counted = entry.count_refund(most.min(refund.uncounted), timing, now);
    refund.uncounted -= counted;
    refund.unplaced += Amount::tokens(counted);
    if counted > 0 {
        shard.note_urgent(key);
    }
    counted
}

/// Puts as much of a refund into this node's slice as fits. Returns whether that is anything.
fn place(shard: &mut Shard, key: KeyId, refund: &mut Refund, now: Now) -> bool {
    let Some(place) = shard.place(key) else { return false };
    let entry = shard.at(place, now);
    // room beyond the counted tokens comes from grants that the nodes before did not know of
    let room = entry.slice.capacity(&entry.rule) - entry.slice.level(&entry.rule, now);
    count(shard, place, refund, (room - refund.unplaced).ceil(), now);
    let entry = shard.at(place, now);
    let given = entry.slice.give_back(&entry.rule, now, refund.unplaced);
    refund.unplaced -= given;
    given > Amount::ZERO
}
