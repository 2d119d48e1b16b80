//! Decides requests under concurrency limits.
//!
//! Each token of such a limit is a *slot*. A key's level and this node's slice are computed from the leases that hold
//! slots.

use std::sync::Arc;

use super::context::Context;
use super::{Leases, new_lease};
use crate::cluster::summary::ClusterSummary;
use crate::crdt::lease_state::Terms;
use crate::escrow::policy::overdraft;
use crate::model::amount::Amount;
use crate::model::decision::{Check, Decision, Reason};
use crate::model::key::KeyId;
use crate::model::limit::{CONFIRM_WAIT_DEFAULT, OnPartition, Rule, RuledKey};
use crate::model::time::{Nanos, Now};
use crate::requests::concurrency::decision;
use crate::requests::{Attempt, banned, count, undecided};
use crate::table::{Entry, Levels, Shard};

/// What lies ahead of a request in the queue of its key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ahead {
    /// The tokens that earlier requests want at this node.
    pub here: u64,
    /// The tokens that earlier requests want at peers.
    pub elsewhere: u64,
    /// For how long the request has waited.
    pub waited: Nanos,
}

impl Leases {
    /// Decides a request, and takes nothing.
    pub fn decide(
        &self,
        cx: &Context<'_>,
        key: KeyId,
        check: &Check<'_>,
        rule: &Arc<Rule>,
        ahead: Ahead,
        now: Now,
    ) -> Decision {
        let summary = cx.limiter.summary().at(now.at);
        if summary.is_starting() {
            return undecided(rule, check.cost, summary);
        }
        if let Some(until) = rule.banned_until() {
            return banned(rule, check.cost, until, now);
        }

        let cost = check.cost;
        let rate = rule.rate();
        let held = self.registry.held(key);
        let reason = if rate.is_blocked_or_unlimited() {
            rate.is_blocked().then_some(Reason::OverLimit)
        } else if rule.can_never_grant(cost, 0) {
            Some(Reason::TooLarge)
        } else if cost == 0 {
            None
        } else {
            let mut shard = cx.table().lock(key);
            let levels = self.slots_of(cx, &mut shard, key, rule, now).levels(now);
            verdict(rule, levels, cost, ahead, summary).err()
        };

        let taken =
            if reason.is_none() && !rate.is_blocked_or_unlimited() { Amount::tokens(cost) } else { Amount::ZERO };
        let decision = decision(rule, cost, held + taken, reason);
        let retry_after = cx.limiter.at_most_until_forgotten(decision.retry_after, reason, now);
        let mut decision = Decision { retry_after, ..decision };
        if decision.awaits_peers() {
            decision.confirm_wait = summary.confirm_wait(rule.spec(), decision.has_tokens);
        }
        decision
    }

    /// Counts a final decision in the tallies, and grants the lease if the decision allows the request.
    pub fn conclude(
        &mut self,
        cx: &mut Context<'_>,
        RuledKey { key, rule }: RuledKey<'_>,
        check: &Check<'_>,
        terms: &Terms,
        decision: Decision,
        now: Now,
    ) -> Decision {
        let decision = Decision { confirm_wait: Nanos::ZERO, ..decision };
        let mut shard = cx.table().lock(key);
        let tally = shard.catalog().tally(rule);
        count(&mut shard, tally, &decision, Attempt::First, rule.spec().enforce);
        let is_decided_by_slots = !rule.rate().is_blocked_or_unlimited() && rule.banned_until().is_none();
        if let Some(index) = shard.index_of(key).filter(|_| is_decided_by_slots) {
            shard.learn_text(index, check.key);
        }
        if let Some(entry) = shard.find(key, now)
            && is_decided_by_slots
        {
            note_decision(entry, &decision, now);
        } else {
            shard.note_without_entry(key, check, &decision, None);
        }
        drop(shard);
        if decision.allowed {
            let lease = new_lease(cx, check, terms, key, rule, &decision, now);
            self.add_own(cx, lease, now);
        }
        decision
    }

    /// Returns the entry of a key under `rule`, with its level and slice brought up to date with the key's leases.
    pub fn slots_of<'a>(
        &self,
        cx: &Context<'_>,
        shard: &'a mut Shard,
        key: KeyId,
        rule: &Arc<Rule>,
        now: Now,
    ) -> &'a mut Entry {
        let entry = shard.entry_for(key, rule, now);
        if !Arc::ptr_eq(entry.rule(), rule) {
            entry.set_rule(Arc::clone(rule), now.wall, now);
        }
        self.follow_leases(cx, shard, key, rule, now)
    }

    /// Sets a key's level and slice to the slots that its leases leave free. A new entry gets `rule`.
    pub(super) fn follow_leases<'a>(
        &self,
        cx: &Context<'_>,
        shard: &'a mut Shard,
        key: KeyId,
        rule: &Arc<Rule>,
        now: Now,
    ) -> &'a mut Entry {
        let leases = &self.registry;
        let membership = cx.peers.membership();
        let paid = leases.paid(key, membership.division(), shard.usual_share(key, rule));
        let entry = shard.entry_for(key, rule, now);
        // A slice that is closed for a recount is not computed from the leases. It keeps the tokens that closing has
        // left it.
        entry.set_held(leases.held(key), (!membership.is_closed()).then_some(paid), now);
        entry
    }
}

/// Counts the final decision on a request for a lease in the key's entry.
fn note_decision(entry: &mut Entry, decision: &Decision, now: Now) {
    entry.add_demand(now.at, decision.cost);
    entry.note_decision(decision, None, now.at);
    if decision.reason.is_none() {
        entry.grant_slots(decision.cost, now);
    }
}

/// Returns by how much a slice may fall short of a cost and still grant it. This makes up for the rounding of shares.
///
/// The amounts of all members add up to less than one slot.
pub fn rounding(summary: ClusterSummary) -> Amount {
    Amount::TOKEN.scaled(1, 2 * u32::from(summary.members.max(1)))
}

/// Whether a request for `cost` tokens is granted.
fn verdict(rule: &Rule, levels: Levels, cost: u64, ahead: Ahead, summary: ClusterSummary) -> Result<(), Reason> {
    let need = Amount::tokens(cost);
    let on_partition = rule.on_partition(summary.on_partition);
    if summary.silent > 0 && on_partition == OnPartition::Deny {
        return Err(Reason::Partition);
    }
    if summary.is_resuming && levels.total.covers(need) {
        return Err(if summary.is_ready() { Reason::Unconfirmed } else { Reason::Unavailable });
    }

    let left = levels.own + rounding(summary) - need;
    let is_next = ahead.here == 0;
    let has_slots = levels.total.covers(need) && left >= Amount::ZERO;
    if summary.may_grant() && is_next && has_slots {
        return Ok(());
    }
    if !summary.is_ready() && levels.total.covers(need) {
        return Err(Reason::Unavailable);
    }
    if !levels.total.covers(need + Amount::tokens(ahead.here + ahead.elsewhere)) {
        return Err(Reason::OverLimit);
    }

    // after this time, the responding peers have given what they can, so the missing tokens are at silent peers
    let timeout = CONFIRM_WAIT_DEFAULT.plus(Nanos::from_millis(2 * u64::from(summary.trip_ms)));
    let peers_may_give = summary.silent == 0 || ahead.waited < timeout.min(rule.spec().base_wait());
    if peers_may_give || !is_next {
        return Err(Reason::Unconfirmed);
    }

    let may_overdraw = summary.has_share && left >= -overdraft(rule, summary.members);
    let continues = summary.has_dead && on_partition == OnPartition::Continue;
    if may_overdraw || continues { Ok(()) } else { Err(Reason::Partition) }
}
