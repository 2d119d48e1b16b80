//! Checks and charges. They use this node's slice alone. Missing tokens are requested from peers, see `search.rs`.
//!
//! The functions that a grant passes through are always inlined. That saves a tenth of its time in `benches/check.rs`.

use std::sync::Arc;

use super::decide::{decide, delay};
use super::held::peek;
use super::response::{Outcome, banned, fixed};
use super::{Node, Standing};
use crate::amount::Amount;
use crate::decision::{Check, CheckError, Decision, LimitRef, Reason};
use crate::key::KeyId;
use crate::limit::{COST_MAX, KEY_BYTES_MAX, Rule};
use crate::slice::policy;
use crate::slice::portion::is_small;
use crate::table::{Entry, Levels, Shard};
use crate::time::{Nanos, Now};

/// Whether a request is new or a retry of one that waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// New. It counts as demand.
    First,
    /// A retry. The caller has not seen the last decision, which had this reason, so its count is undone.
    Again(Option<Reason>),
}

impl Attempt {
    /// Why the last attempt was refused.
    pub(super) const fn reason(self) -> Option<Reason> {
        match self {
            Self::First => None,
            Self::Again(reason) => reason,
        }
    }
}

/// A check with its circumstances.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request<'a> {
    pub check: &'a Check<'a>,
    pub id: KeyId,
    pub now: Now,
    pub attempt: Attempt,
    pub standing: Standing,
}

/// A decision that has not been carried out.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    /// The index of the key's entry.
    pub place: usize,
    pub levels: Levels,
    /// The tokens that the request must leave.
    pub reserved: u64,
    /// Tokens that earlier checks of the same batch want of this key.
    pub earlier: u64,
    /// What the slice pays, or why the request is refused.
    pub result: Result<Amount, Reason>,
}

impl Node {
    /// Decides a request, and takes its tokens if it is granted.
    ///
    /// # Errors
    /// [`CheckError`]; nothing was changed then.
    pub fn check(&self, check: &Check<'_>, now: Now, attempt: Attempt) -> Result<Decision, CheckError> {
        validate(check.key, check.cost)?;
        let id = self.key_id(check.limit, check.key);
        let shard = &mut *self.shard(id).lock();
        let request = Request { check, id, now, attempt, standing: self.standing_at(now) };
        let place = match shard.place(id).filter(|place| shard.has_rule(*place, check.limit)) {
            Some(place) => place,
            None => match self.check_without_entry(shard, &request)? {
                Some((decision, tally, enforced)) => {
                    count(shard, tally, &decision, attempt, enforced);
                    return Ok(decision);
                }
                None => self.locate(shard, id, check.limit, check.key, now)?,
            },
        };
        let plan = plan(shard, place, &request, 0)?;
        Ok(self.carry_out(shard, &request, plan))
    }

    /// See [`Shard::locate`]. A smaller rule may leave a debt here while peers still hold tokens.
    pub(super) fn locate(
        &self,
        shard: &mut Shard,
        id: KeyId,
        limit: LimitRef<'_>,
        key: &str,
        now: Now,
    ) -> Result<usize, CheckError> {
        shard.locate_and(id, limit, key, now, |entry| self.cover_debt(entry, now))
    }

    /// Decides requests that need no entry: those of a banned key, those under a blocked or unlimited rule, and for a key
    /// without an entry those of cost 0 and those that can never be granted. So a flood of mistakes can't evict other
    /// keys. Also returns the tally, and whether the rule is enforced. `None` for all other requests.
    #[inline(never)]
    pub(super) fn check_without_entry(
        &self,
        shard: &Shard,
        &Request { check, id, now, standing, .. }: &Request<'_>,
    ) -> Result<Option<(Decision, u16, bool)>, CheckError> {
        let rule = &*shard.rule(id, check.limit, check.key, now)?;
        let (cost, reserved) = (check.cost, reserved(rule, check.priority)?);
        let decision = if let Some(until) = rule.banned_until() {
            rule.refuse_without_lease(cost)?;
            banned(rule, cost, until, now)
        } else if rule.is_concurrency() {
            peek(shard, id, rule, cost, now)?
        } else if rule.rate().is_fixed() {
            fixed(rule, cost)
        } else if shard.place(id).is_none() && (cost == 0 || rule.can_never_grant(cost, reserved)) {
            let entry = shard.absent(id, Arc::clone(rule), now);
            let levels = entry.levels(now);
            let reason = decide(&entry, levels, cost, reserved, now, standing).err();
            self.decided(&entry, levels, Outcome { cost, reserved, reason }, now, standing)
        } else {
            return Ok(None);
        };
        Ok(Some((decision, shard.catalog.tally(rule), rule.spec().enforce)))
    }

    /// Takes the tokens of a granted request or asks peers for those of a refused one, and counts the request.
    #[inline(always)]
    pub(super) fn carry_out(&self, shard: &mut Shard, request: &Request<'_>, plan: Plan) -> Decision {
        let (Request { check, now, attempt, standing, .. }, Plan { place, mut levels, reserved, .. }) =
            (*request, plan);
        let (cost, reason, before) = (check.cost, plan.result.err(), levels.own);
        if let (Ok(paid), true) = (plan.result, cost > 0) {
            shard.grant(place, cost, paid, levels, now);
            (levels.own, levels.total) = (levels.own - paid, levels.total - Amount::tokens(cost));
        }
        let entry = shard.at_touched(place);
        // a cost that can never be granted is no demand, or it would attract the peers' tokens
        if attempt == Attempt::First && reason != Some(Reason::TooLarge) {
            entry.slice.demand.add(now.at, cost);
        }
        let delay = if reason.is_none() && cost > 0 { delay(entry, before) } else { Nanos::ZERO };
        if reason == Some(Reason::Unconfirmed) && standing.may_grant() && !standing.is_closed {
            self.request_search(entry, entry.needed(Amount::tokens(cost + plan.earlier), reserved), now.at);
        } else if reason.is_none() && cost > 0 && standing.members > 1 && entry.rule.is_sliced() {
            let demand = || entry.slice.demand.rate(now.at);
            // tokens of a small limit that are fetched ahead would be missing at the node of the next request
            let is_low = policy::is_low(levels.own, entry.capacity(), standing.trip_ms, demand)
                && !is_small(entry.rule.capacity(), standing.members.into());
            // if requests queue here, tokens from peers shorten the queue
            let is_low = is_low || delay > Nanos::ZERO;
            if is_low && !standing.is_closed && entry.search().may_begin(now.at) {
                self.request_search(entry, Amount::ZERO, now.at);
            }
        }
        let outcome = Outcome { cost: if reason.is_some() { cost + plan.earlier } else { cost }, reserved, reason };
        let decision = Decision { cost, delay, ..self.decided(entry, levels, outcome, now, standing) };
        note_denial(entry, &decision, attempt, now);
        let (tally, enforced) = (entry.tally, entry.rule.spec().enforce);
        count(shard, tally, &decision, attempt, enforced);
        if reason.is_none() && !levels.own.covers(Amount::ZERO) {
            shard.tallies.note_debt(tally, -levels.own);
        }
        decision
    }

    /// Takes `cost` tokens even if there are fewer, and returns what is left. A negative result means that the key is
    /// in debt. Then all its checks are refused, even those of cost 0, until refunds or refill have paid the debt.
    ///
    /// # Errors
    /// [`CheckError`]; nothing was changed then.
    pub fn charge(&self, limit: LimitRef<'_>, key: &str, cost: u64, now: Now) -> Result<(Decision, i64), CheckError> {
        self.take_in_full(limit, key, cost, None, now)
    }

    /// Takes the cost of a check that was `refused`, as [`Self::charge`] does. Returns the refusal as it stands then.
    ///
    /// # Errors
    /// [`CheckError`]; nothing was changed then.
    pub fn count_refused(&self, check: &Check<'_>, refused: &Decision, now: Now) -> Result<Decision, CheckError> {
        if refused.reason == Some(Reason::Banned) {
            return Ok(*refused);
        }
        let (own, _) = self.take_in_full(check.limit, check.key, check.cost, Some(refused), now)?;
        // a central store may have refused for grants that this node does not know of
        let is_counted = own.used > 0;
        Ok(Decision {
            used: if is_counted { own.used.max(refused.used.saturating_add(check.cost)) } else { 0 },
            remaining: own.remaining.min(refused.remaining.saturating_sub(check.cost)),
            retry_after: own.retry_after.max(refused.retry_after),
            reset_after: own.reset_after.max(refused.reset_after),
            ..own
        })
    }

    fn take_in_full(
        &self,
        limit: LimitRef<'_>,
        key: &str,
        cost: u64,
        refused: Option<&Decision>,
        now: Now,
    ) -> Result<(Decision, i64), CheckError> {
        validate(key, cost)?;
        let id = self.key_id(limit, key);
        let mut shard = self.shard(id).lock();
        let last_plan = shard.last_plan(id, limit);
        let limit = limit.or_plan(last_plan.as_deref());
        let rule = &*shard.rule(id, limit, key, now)?;
        rule.refuse_without_lease(1)?;
        if rule.rate().is_fixed() {
            let decision = refused.copied().unwrap_or(Decision { allowed: true, reason: None, ..fixed(rule, cost) });
            return Ok((decision, decision.remaining.cast_signed()));
        }
        let place = self.locate(&mut shard, id, limit, key, now)?;
        let levels = shard.at(place, now).levels(now);
        shard.grant(place, cost, Amount::tokens(cost), levels, now);
        let entry = shard.at(place, now);
        if refused.is_none() {
            entry.slice.demand.add(now.at, cost);
        }
        self.cover_debt(entry, now);
        let (levels, outcome) =
            (entry.levels(now), Outcome { cost, reserved: 0, reason: refused.and_then(|d| d.reason) });
        let decision = self.decided(entry, levels, outcome, now, self.standing_at(now));
        let (tally, enforced) = (entry.tally, entry.rule.spec().enforce);
        if refused.is_none() {
            count(&mut shard, tally, &decision, Attempt::First, enforced);
        }
        Ok((decision, levels.total.floor()))
    }
}

/// Decides a request for the entry at `place`, and takes nothing. Earlier checks of its batch want `earlier` tokens.
#[inline(always)]
pub(super) fn plan(shard: &mut Shard, place: usize, request: &Request<'_>, earlier: u64) -> Result<Plan, CheckError> {
    let Request { check, now, standing, .. } = *request;
    let entry = shard.at(place, now);
    let (reserved, levels) = (reserved(&entry.rule, check.priority)?, entry.levels(now));
    let result = decide(entry, levels, check.cost + earlier, reserved, now, standing);
    Ok(Plan { place, levels, reserved, earlier, result })
}

/// Updates the denials of a key.
#[inline(always)]
pub(super) fn note_denial(entry: &mut Entry, decision: &Decision, attempt: Attempt, now: Now) {
    if decision.allowed && attempt == Attempt::First {
        return;
    }
    let undone = u32::from(entry.rule.spec().enforce && attempt.reason().is_some());
    // a cost above the capacity is a caller's mistake and no sign of load
    let denied = !decision.allowed && decision.reason.is_some_and(|reason| reason != Reason::TooLarge);
    entry.denied = entry.denied.saturating_sub(undone).saturating_add(denied.into());
    // a request that waits for peers may still be granted, so it does not replace an earlier denial yet
    if denied && (decision.confirm_wait == Nanos::ZERO || entry.last_denial.is_none()) {
        entry.note_denied(decision.reason, now.at);
    } else if entry.denied == 0 {
        entry.last_denial = None;
    }
}

pub(super) const fn validate(key: &str, cost: u64) -> Result<(), CheckError> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        return Err(CheckError::KeyLength(key.len()));
    }
    if cost > COST_MAX {
        return Err(CheckError::Cost(cost));
    }
    Ok(())
}

#[inline]
pub(super) fn reserved(rule: &Rule, priority: &str) -> Result<u64, CheckError> {
    rule.reserved(priority).ok_or_else(|| CheckError::Priority {
        limit: rule.limit().to_owned(),
        priority: priority.chars().take(64).collect(),
        known: rule.spec().reserve.iter().map(|r| format!(", {}", r.priority)).collect(),
    })
}

/// Counts a request in the tally of its limit.
#[inline(always)]
pub(super) fn count(shard: &mut Shard, tally: u16, decision: &Decision, attempt: Attempt, enforced: bool) {
    shard.tallies.undo(tally, attempt.reason(), enforced);
    match decision.reason {
        None => shard.tallies.allow(tally, decision.cost),
        Some(reason) => shard.tallies.deny(tally, reason, enforced),
    }
}
