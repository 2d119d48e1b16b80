//! Batches of checks, and the other operations on a key: refund, reset, explanation.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::MutexGuard;

use super::check::{reserved, validate};
use super::response::reset_after;
use super::{Attempt, Node};
use crate::algorithm::TOKEN;
use crate::counter::Slot;
use crate::decision::{Check, CheckError, Decision, LimitRef, Reason, Refunded};
use crate::entry::{Denial, Entry, KeyId, SLACK, SavedMeters};
use crate::limit::Rule;
use crate::links::Links;
use crate::share::{WHOLE, part_of};
use crate::table::Shard;
use crate::time::{Nanos, Now};
use crate::view::{Explanation, ReplicaCount};
use crate::wire::KeyItem;

impl Node {
    /// Decides several requests, each by itself.
    ///
    /// # Errors
    /// Those of [`Node::validate`]. Nothing was changed then, unless the limits were replaced at that moment.
    pub fn check_each(&self, checks: &[Check<'_>], now: Now) -> Result<Vec<Decision>, (usize, CheckError)> {
        self.validate(checks)?;
        let decide = |(i, check)| self.check(check, now, Attempt::First).map_err(|e| (i, e));
        checks.iter().enumerate().map(decide).collect()
    }

    /// Decides several requests together: if one is refused, none takes tokens.
    ///
    /// `before` has the decisions of the last attempt. It is empty for a new batch.
    ///
    /// # Errors
    /// As for [`Node::check_each`].
    pub fn check_all(
        &self,
        checks: &[Check<'_>],
        now: Now,
        before: &[Decision],
    ) -> Result<Vec<Decision>, (usize, CheckError)> {
        self.validate(checks)?;
        let ids: Vec<KeyId> = checks.iter().map(|c| self.key_id(c.limit, c.key)).collect();
        let mut places: Vec<usize> = ids.iter().map(|id| self.shard_of(*id)).collect();
        // always in the same order, so that two batches can't deadlock
        places.sort_unstable();
        places.dedup();
        let mut shards: Vec<MutexGuard<'_, Shard>> = places.iter().map(|p| self.shards[*p].0.lock()).collect();
        let shard_of = |id: KeyId| places.binary_search(&self.shard_of(id)).unwrap_or_default();
        let mut taken = Vec::new();
        let mut decisions = Vec::with_capacity(checks.len());
        for (i, (check, id)) in checks.iter().zip(&ids).enumerate() {
            let shard = &mut shards[shard_of(*id)];
            let then = shard.find(*id).map(|entry| entry.saved());
            let attempt = before.get(i).map_or(Attempt::First, |d| Attempt::Again(d.reason));
            let decision = self.check_in(shard, *id, check, now, attempt).map_err(|e| (i, e))?;
            if decision.allowed && decision.reason.is_none() {
                taken.push((*id, check, then));
            }
            decisions.push(decision);
        }
        if decisions.iter().all(|d| d.allowed) {
            return Ok(decisions);
        }
        for (id, check, then) in taken.into_iter().rev() {
            take_back(&mut shards[shard_of(id)], id, check, then, now);
        }
        for (decision, id) in decisions.iter_mut().zip(&ids) {
            if decision.allowed && decision.reason.is_none() {
                (decision.allowed, decision.delay) = (false, Nanos::ZERO);
            }
            if let Some(entry) = shards[shard_of(*id)].find(*id) {
                // what is left now, not during the batch
                let levels = entry.levels(now);
                decision.remaining = levels.whole();
                decision.reset_after = reset_after(entry, levels, decision.remaining, now);
            }
        }
        drop(shards);
        self.rule_out(checks, &mut decisions);
        Ok(decisions)
    }

    /// Marks checks of a refused batch as `too_large` if the batch needs more tokens of their key than its capacity.
    pub fn rule_out(&self, checks: &[Check<'_>], decisions: &mut [Decision]) {
        let mut asked = BTreeMap::new();
        for check in checks {
            *asked.entry(self.key_id(check.limit, check.key)).or_insert(0) += check.cost;
        }
        for (check, decision) in checks.iter().zip(decisions) {
            let is_too_much = asked[&self.key_id(check.limit, check.key)] > decision.capacity;
            if is_too_much && !decision.allowed && decision.reason.is_some() {
                decision.reason = Some(Reason::TooLarge);
                (decision.retry_after, decision.confirm_wait) = (Nanos::MAX, Nanos::ZERO);
            }
        }
    }

    /// Validates `checks` without deciding them.
    ///
    /// # Errors
    /// The index of the first invalid check, and why it is invalid.
    pub fn validate(&self, checks: &[Check<'_>]) -> Result<(), (usize, CheckError)> {
        let catalog = self.catalog.read();
        checks.iter().enumerate().try_for_each(|(i, check)| {
            let whole = validate(check.key, check.cost)
                .and_then(|()| reserved(catalog.rule(check.limit, check.key)?, check.priority));
            whole.map(|_| ()).map_err(|e| (i, e))
        })
    }

    /// Returns tokens to a key, at most up to its capacity. Tokens that don't fit this node's slice go to the peers.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn refund(&self, limit: LimitRef<'_>, key: &str, cost: u64, now: Now) -> Result<Refunded, CheckError> {
        validate(key, cost)?;
        let id = self.key_id(limit, key);
        let mut links = self.config.clustered.then(|| self.links.lock());
        let mut shard = self.shard(id).lock();
        let rule = Arc::clone(shard.catalog.rule(limit, key)?);
        let amount = cost.cast_signed() * TOKEN;
        let capacity = rule.capacity().cast_signed();
        let before = shard.find(id).map_or(capacity, |entry| entry.levels(now).tokens());
        let given = shard.refund(id, &rule, amount, true, now);
        drop(shard);
        let (here, missing) = ((given + TOKEN / 2) / TOKEN, capacity - before);
        if let Some(links) = &mut links {
            let hops = links.hops();
            self.pass_refund(links, id, &rule, (amount - given, true), hops, now);
        }
        let refunded = cost.cast_signed().min(missing.max(here)).max(0);
        let remaining = (before + refunded).clamp(0, capacity).unsigned_abs();
        Ok(Refunded { refunded: refunded.unsigned_abs(), capacity: rule.capacity(), remaining })
    }

    /// Passes tokens that don't fit this node's slice on to the next member.
    pub(super) fn pass_refund(
        &self,
        links: &mut Links,
        key: KeyId,
        rule: &Arc<Rule>,
        (amount, is_new): (i64, bool),
        hops: u16,
        now: Now,
    ) {
        if let (Some(place), true) = (links.next(now.at), rule.is_sliced() && amount > SLACK && hops > 0) {
            links.all[place].queue_for_key(key, rule, KeyItem::Refund { amount, is_new, hops: hops - 1 });
        }
    }

    /// Fills a key to its whole capacity. The peers follow when the message arrives.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn reset(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Result<Refunded, CheckError> {
        validate(key, 0)?;
        let id = self.key_id(limit, key);
        let mut links = self.config.clustered.then(|| self.links.lock());
        let mut shard = self.shard(id).lock();
        let known = shard.place(id);
        if let Some(rule) = rule_of_full(&shard, known, limit, key, now)? {
            let about = KeyItem::Reset(now.wall / 1_000_000);
            links
                .iter_mut()
                .flat_map(|links| links.members_mut())
                .for_each(|link| link.queue_for_key(id, &rule, about));
            return Ok(Refunded { refunded: 0, capacity: rule.capacity(), remaining: rule.capacity() });
        }
        let place = shard.locate(known, id, limit, key, now)?;
        let entry = shard.at(place);
        let capacity = entry.rule.capacity();
        let refunded = u64::try_from(capacity.cast_signed() - entry.levels(now).tokens()).unwrap_or(0);
        entry.fill(now);
        if let Some(account) = entry.shared.as_mut().and_then(|shared| shared.account.as_mut()) {
            // a central store learns of it as a refund
            account.counted = account.counted.wrapping_add_unsigned(refunded);
        }
        if let Some(links) = &mut links {
            let shared = entry.shared.get_or_insert_default();
            shared.reset = shared.reset.max(shared.since).saturating_add(1).max(now.wall / 1_000_000);
            let about = KeyItem::Reset(shared.reset);
            links.members_mut().for_each(|link| link.queue_for_key(id, &entry.rule, about));
        }
        Ok(Refunded { refunded, capacity, remaining: capacity })
    }

    /// The state of a key. `None` if it has no entry and therefore is full.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn explain(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Result<Option<Explanation>, CheckError> {
        validate(key, 0)?;
        let id = self.key_id(limit, key);
        let names: BTreeMap<Slot, _> = self.links.lock().all.iter().map(|l| (l.slot, l.replica.clone())).collect();
        let mut shard = self.shard(id).lock();
        if shard.place(id).is_none() {
            return shard.catalog.rule(limit, key).map(|_| None);
        }
        let known = shard.place(id);
        let place = shard.locate(known, id, limit, key, now)?;
        let (entry, due_share) = (shard.at(place).clone(), shard.due_share);
        drop(shard);
        let levels = entry.levels(now);
        let demand = entry.demand.rate(now.at);
        // without grants or refunds, the start of the counters is meaningless
        let (granted, refunded) = if entry.has_counted() { entry.counted() } else { (0, 0) };
        let own = self.config.replica.clone();
        let recent = entry.granted as u32;
        let mut replicas = vec![ReplicaCount { replica: own, granted, refunded, recent, demand, age: Nanos::ZERO }];
        let shared = entry.shared.as_deref();
        for (slot, count, heard, recent) in shared.map(|s| s.counts.as_slice()).unwrap_or_default() {
            if let Some(replica) = names.get(slot) {
                let (granted, refunded, age) = (count.granted(), count.refunded(), now.at.since(*heard));
                let (replica, recent) = (replica.clone(), *recent);
                replicas.push(ReplicaCount { replica, granted, refunded, recent, demand: 0.0, age });
            }
        }
        let lent = due_share.saturating_sub(entry.share);
        let part = |share: f64| share / f64::from(WHOLE);
        Ok(Some(Explanation {
            algorithm: entry.rule.algorithm().as_str(),
            accuracy: entry.rule.spec().accuracy.as_str(),
            rate: entry.rule.rate(),
            capacity: entry.rule.capacity(),
            level: levels.total as f64 / TOKEN as f64,
            unacked: part(f64::from(lent)) * entry.rule.capacity() as f64,
            allowance: entry.capacity() as f64 / TOKEN as f64,
            weight: part(f64::from(entry.share)),
            demand,
            bound: self.bound(&entry.rule),
            window: entry.own.window(&entry.rule, now),
            denied: entry.last_denial.map(Denial::reason),
            denied_age: now.at.since(entry.last_denial.map_or(Nanos::ZERO, Denial::at)),
            replicas,
        }))
    }
}

/// The rule of a key that has no entry and is full. A reset makes no entry for it, so that a flood of mistakes can't
/// evict other keys. `None` for other keys.
fn rule_of_full(
    shard: &Shard,
    known: Option<usize>,
    limit: LimitRef<'_>,
    key: &str,
    now: Now,
) -> Result<Option<Arc<Rule>>, CheckError> {
    if known.is_some() {
        return Ok(None);
    }
    let rule = shard.catalog.rule(limit, key)?;
    let is_full = shard.untouched.level(rule, now) >= part_of(rule.whole(), shard.untouched.share);
    Ok(is_full.then(|| Arc::clone(rule)))
}

/// Undoes a grant of the current batch. Nobody has seen it, because the shard has been locked since. `then` has the
/// meters before the grant, or `None` if the key had no entry.
fn take_back(shard: &mut Shard, id: KeyId, check: &Check<'_>, then: Option<SavedMeters>, now: Now) {
    let full = shard.untouched.clone();
    let due_share = shard.due_share;
    let tally = match shard.find(id) {
        Some(entry) => {
            let new = || Entry::new(id, Arc::clone(&entry.rule), due_share, &full, now).saved();
            let then = then.unwrap_or_else(new);
            entry.restore(then);
            entry.granted = entry.granted.saturating_sub(check.cost);
            entry.unreported = entry.unreported.saturating_sub(u32::try_from(check.cost).unwrap_or(u32::MAX));
            entry.tally
        }
        // the request made no entry, because its cost is 0 or its rule is unlimited
        None => match shard.catalog.rule(check.limit, check.key) {
            Ok(rule) => shard.catalog.tally(rule),
            Err(_) => return,
        },
    };
    if let Some(tally) = shard.tallies.get_mut(tally) {
        tally.allowed = tally.allowed.saturating_sub(1);
        tally.granted = tally.granted.saturating_sub(check.cost);
    }
}
