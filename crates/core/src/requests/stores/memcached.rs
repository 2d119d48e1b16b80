//! Carries out requests on a [`SharedCount`], which the caller reads from a store and writes back (Memcached).
//!
//! The decisions are those of a single node with that count. The node also keeps its own count up to date, so that it
//! can go on if the store fails or loses the value.

use std::sync::Arc;

use super::redis::locate;
use crate::cluster::summary::ClusterSummary;
use crate::escrow::Steps;
use crate::escrow::share::WHOLE;
use crate::model::algorithm::Gauge;
use crate::model::amount::Amount;
use crate::model::decision::{Check, CheckError, Decision, Reason, validate, validate_change};
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now};
use crate::requests::Limiter;
use crate::requests::check::{Attempt, count, reserved};
use crate::requests::decide::{decide, delay};
use crate::requests::response::Outcome;
use crate::store::{SharedCount, StoreLapse, StoreOp, StoreResult, limit_of};
use crate::table::{Entry, EntryIndex, Shard};

/// A request whose count is in the store.
#[derive(Clone, Debug)]
pub struct SharedRequest {
    /// Identifies the count at this node.
    pub id: KeyId,
    /// The key's text.
    pub key: Arc<str>,
    /// The key's rule.
    pub rule: Arc<Rule>,
    /// What to do.
    pub op: StoreOp,
    cost: u64,
    reserved: u64,
}

impl SharedRequest {
    /// The tokens that the request has taken, if it had this result.
    const fn taken(&self, decision: &Decision) -> u64 {
        let is_granted = decision.allowed && decision.reason.is_none();
        let is_denied = matches!(self.op, StoreOp::Check) && !is_granted;
        if self.op.takes() && !is_denied { self.cost } else { 0 }
    }

    /// The request that gives back what this check has taken. `None` if it has taken nothing, or is no check.
    #[must_use]
    pub fn undoing(&self, result: &StoreResult) -> Option<Self> {
        if self.op != StoreOp::Check || self.taken(&result.decision) == 0 {
            return None;
        }
        let op = StoreOp::RefundLease { part: self.rule.part_at(result.wall), granted: result.wall / 1_000_000 };
        Some(Self { op, ..self.clone() })
    }

    /// The tokens that the request has taken, and that the caller has yet to take at the node. Negative for a refund.
    #[must_use]
    pub const fn unbooked(&self, result: &StoreResult) -> i64 {
        match self.op {
            StoreOp::ChargeLease => self.cost.cast_signed(),
            StoreOp::Refund | StoreOp::RefundLease { .. } => -result.refunded.cast_signed(),
            _ => 0,
        }
    }

    /// The entry of a single node that has this gauge and this lapse.
    fn entry(&self, gauge: &Gauge, lapse: StoreLapse, now: Now) -> Entry {
        let mut entry = Entry::new(self.id, Arc::clone(&self.rule), WHOLE, &Steps::new(WHOLE), now);
        entry.restore(gauge.clone(), now);
        entry.restore_lapse(lapse.tokens, lapse.after, now);
        entry
    }

    /// Carries out a refund or a reset, and returns the tokens that it has given back.
    fn give_back(&self, gauge: &mut Gauge, reset_at: &mut u64, now: Now) -> u64 {
        let rule = &self.rule;
        let whole = self.rule.whole();
        let used = (whole - gauge.level(rule, whole, now)).ceil();
        let has_parts = matches!(gauge, Gauge::Fixed(_) | Gauge::Sliding(_));
        match self.op {
            StoreOp::Reset => {
                *gauge = Gauge::full(rule, whole, now);
                *reset_at = now.wall;
                used
            }
            StoreOp::RefundLease { granted, .. } if granted < *reset_at / 1_000_000 => 0,
            StoreOp::RefundLease { part, .. } if has_parts && part < gauge.uses().0 => {
                let Some(used) = gauge.used_in(part) else { return 0 };
                let given = (*used).min(Amount::tokens(self.cost));
                *used -= given;
                given.ceil()
            }
            _ => gauge.give_back(rule, whole, now, Amount::tokens(self.cost)).ceil(),
        }
    }
}

/// The gauge and the lapse that `shared` has under `rule`.
fn read(shared: &SharedCount, rule: &Arc<Rule>, now: Now) -> (Gauge, StoreLapse) {
    let mut count = shared.clone();
    count.follow_definition(rule, now);

    let gauge = count.usage.gauge(rule, now);
    let lapse = count.usage.lapse(&gauge, rule, now);
    (gauge, lapse)
}

/// Gives `shared` the usage of `entry`.
fn write(entry: &Entry, shared: &mut SharedCount, now: Now) {
    let full_in = entry.wait_for_level(entry.rule().whole(), now);
    let lapses_in = entry.lapse().map_or(Nanos::ZERO, |lapse| lapse.at.since(now.at));
    shared.usage.set(entry.known().clone(), entry.rule(), full_in, lapses_in, now);
}

fn single_node() -> ClusterSummary {
    ClusterSummary { members: 1, has_share: true, ..ClusterSummary::default() }
}

impl Limiter {
    /// The request that carries out `op` with the key and the cost of `check`.
    ///
    /// Returns `None` if the node handles it: under a metered limit or a concurrency, and if no count decides.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn shared_request(
        &self,
        check: &Check<'_>,
        op: StoreOp,
        now: Now,
    ) -> Result<Option<SharedRequest>, CheckError> {
        let Check { limit, key, cost, priority } = *check;
        let is_check = op == StoreOp::Check;
        if is_check {
            validate(key, cost)?;
        } else {
            validate_change(key, cost)?;
        }
        let id = self.table.key_id(limit, key);
        let rule = self.table.lock(id).rule(id, limit, key, now)?.into_owned();
        let is_banned = is_check && rule.banned_until().is_some();
        let is_shared = rule.has_counts() && !rule.is_metered() && !rule.is_concurrency();
        if !is_shared || is_banned || self.summary.get().is_starting() {
            return Ok(None);
        }
        let reserved = if is_check { reserved(&rule, priority)? } else { 0 };
        Ok(Some(SharedRequest { id, key: key.into(), rule, op, cost, reserved }))
    }

    /// The count as this node knows it. It stands in for a value that the store lacks.
    #[must_use]
    pub fn known_count(&self, request: &SharedRequest, now: Now) -> SharedCount {
        let mut known = SharedCount::default();
        let mut shard = self.table.lock(request.id);
        let unused = Entry::new(request.id, Arc::clone(&request.rule), WHOLE, &Steps::new(WHOLE), now);
        let entry = shard.find(request.id, now).map_or(&unused, |entry| entry);

        known.follow_definition(entry.rule(), now);
        write(entry, &mut known, now);
        known
    }

    /// Carries out a request. `shared` stays as it is unless the request takes tokens, gives some back, resets, or
    /// is the first to be denied under a new rule. Nothing changes at this node.
    pub fn carry_out_shared(&self, request: &SharedRequest, shared: &mut SharedCount, now: Now) -> StoreResult {
        let SharedRequest { rule, op, cost, reserved, .. } = request;
        let now = shared.usage.time(now);
        let mut count = shared.clone();
        let is_new_window = count.follow_definition(rule, now);
        let mut gauge = count.usage.gauge(rule, now);
        let lapse = count.usage.lapse(&gauge, rule, now);
        let before = request.entry(&gauge, lapse, now);
        let levels = before.levels(now);
        let denial = if *op == StoreOp::Check {
            decide(&before, levels, *cost, *reserved, now, single_node()).err()
        } else {
            None
        };

        let takes = op.takes() && denial.is_none() && *cost > 0;
        if takes {
            gauge.spend(rule, rule.whole(), now, levels.total, Amount::tokens(*cost));
        }
        let refunded = if op.lowers() { request.give_back(&mut gauge, &mut count.usage.reset_at, now) } else { 0 };

        let reason = if let StoreOp::ChargeDenied(reason) = op { Some(*reason) } else { denial };
        let after = request.entry(&gauge, lapse, now);
        let mut decision = self.describe(request, &after, reason, now);
        decision.delay = if takes && *op == StoreOp::Check { delay(&before, levels) } else { Nanos::ZERO };
        let level = gauge.level(rule, rule.whole(), now).as_f64();

        let has_other_rule = is_new_window || !count.usage.has_rate_of(rule);
        let brings_rule = denial == Some(Reason::OverLimit) && *cost > 0 && has_other_rule;
        let changes_count = takes || refunded > 0 || *op == StoreOp::Reset;
        if changes_count || brings_rule {
            if *op == StoreOp::Reset {
                count.drop_parked();
            }
            count.count_in_parked(levels.total - after.levels(now).total, now);
            write(&after, &mut count, now);
            *shared = count;
        }
        StoreResult { decision, level, used: decision.used, refunded, doubt: None, wall: now.wall }
    }

    /// The decision on a check whose batch is denied, so that the count stays `shared`. `reason` is the check's own.
    #[must_use]
    pub fn deny_shared(
        &self,
        request: &SharedRequest,
        shared: &SharedCount,
        reason: Option<Reason>,
        now: Now,
    ) -> Decision {
        let now = shared.usage.time(now);
        let (gauge, lapse) = read(shared, &request.rule, now);
        let entry = request.entry(&gauge, lapse, now);
        let decision = self.describe(request, &entry, reason, now);
        Decision { allowed: decision.allowed && reason.is_some(), ..decision }
    }

    fn describe(&self, request: &SharedRequest, entry: &Entry, reason: Option<Reason>, now: Now) -> Decision {
        let outcome = Outcome { cost: request.cost, reserved: request.reserved, reason, has_tokens: false };
        self.decided(entry, entry.levels(now), outcome, now, single_node())
    }

    /// Lets a node without peers take over the store's count, less the tokens that are [`SharedRequest::unbooked`].
    ///
    /// A count that the node has only read lowers its own only by a reset. Otherwise, a store that can't write would
    /// switch the limit off.
    pub fn adopt_shared(
        &self,
        request: &SharedRequest,
        shared: &SharedCount,
        is_written: bool,
        unbooked: i64,
        now: Now,
    ) {
        if self.clustered {
            return;
        }
        let mut shard = self.table.lock(request.id);
        let Some(index) = entry_for(&mut shard, request, false, now) else { return };
        shard.note_adopted_level(index);
        let entry = shard.at(index, now);
        let mark = shared.usage.reset_at / 1_000_000;
        if mark > entry.reset().mark() {
            entry.repeat_reset(mark, None, now);
        }
        let rule = entry.rule();
        let whole = entry.rule().whole();
        let (mut gauge, lapse) = read(shared, rule, now);
        let level = gauge.level(rule, whole, now);
        let pending = Amount::tokens(unbooked.unsigned_abs());
        gauge.set(rule, whole, now, if unbooked < 0 { level - pending } else { level + pending });
        if is_written || level < entry.levels(now).total {
            entry.restore_from_store(gauge, now);
            entry.restore_lapse(lapse.tokens, lapse.after, now);
        }
    }

    /// Notes the final decision on a check or a charge in the statistics. A node with peers also counts the tokens as
    /// its own grant.
    pub fn note_shared(&self, request: &SharedRequest, decision: &Decision, attempt: Attempt, now: Now) {
        let SharedRequest { id, rule, op, cost, .. } = request;
        let taken = request.taken(decision);
        let is_request = matches!(op, StoreOp::Check | StoreOp::Charge);

        let mut shard = self.table.lock(*id);
        if let Some(index) = entry_for(&mut shard, request, taken > 0, now) {
            if self.clustered && taken > 0 {
                let levels = shard.at(index, now).levels(now);
                shard.grant(index, taken, Amount::tokens(taken), levels, self.summary.get(), now);
            } else {
                shard.at(index, now).note_granted(taken);
            }

            let entry = shard.at(index, now);
            let is_demand = attempt == Attempt::First && decision.reason != Some(Reason::TooLarge);
            if is_request && is_demand {
                entry.add_demand(now.at, *cost);
            }
            if is_request {
                entry.note_decision(decision, attempt.reason(), now.at);
            }
        }
        if *cost == 0 {
            shard.note_peek(*id, rule, now);
        }

        let tally = shard.catalog().tally(rule);
        if !decision.allowed && decision.reason.is_none() {
            shard.tallies().undo(tally, attempt.counted_reason(decision.cost), rule.spec().enforce);
        } else if is_request {
            count(&mut shard, tally, decision, attempt, rule.spec().enforce);
        }
    }
}

/// The key's entry at this node. A request that `changes` the count switches the entry to its plan.
///
/// A request that can take nothing makes no entry, so that a flood of them can't evict other keys.
fn entry_for(shard: &mut Shard, request: &SharedRequest, changes: bool, now: Now) -> Option<EntryIndex> {
    let SharedRequest { id, key, rule, op, cost, reserved } = request;
    let is_too_large = *op == StoreOp::Check && rule.can_never_grant(*cost, *reserved);
    let may_take = op.takes() && *cost > 0 && !is_too_large;
    // the limit may have changed while the store was asked
    let is_shared =
        shard.rule(*id, limit_of(rule), key, now).is_ok_and(|new| new.can_replace(rule) && !new.is_metered());
    let uses_entry = may_take || shard.index_of(*id).is_some();
    if !is_shared || !uses_entry {
        return None;
    }
    locate(shard, *id, key, rule, changes, now).ok().map(|(index, _)| index)
}

#[cfg(test)]
mod tests;
