//! Decides a request from this node's slice alone. Missing tokens are requested from peers, see `search.rs`.
//!
//! The functions that a grant passes through are always inlined. That saves a tenth of its time in `benches/check.rs`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::response::{decided, fixed};
use super::{Node, Standing};
use crate::algorithm::TOKEN;
use crate::decision::{Check, CheckError, Decision, Reason};
use crate::entry::{Entry, KeyId, Levels, SLACK};
use crate::limit::{Accuracy, Algorithm, COST_MAX, KEY_BYTES_MAX, OnPartition, Rule};
use crate::policy;
use crate::share::part_of;
use crate::table::Shard;
use crate::time::{Nanos, Now};

/// Whether a request is new or a retry of one that waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// New. It counts as demand.
    First,
    /// A retry. The caller has not seen the last decision, which had this reason, so its count is undone.
    Again(Option<Reason>),
}

/// Where the tokens of a grant come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// This node's slice; it may go into debt.
    Own,
    /// This node's slice first, then the tokens that silent peers should hold.
    Others,
}

impl Node {
    /// Decides a request, and takes its tokens if it is granted.
    ///
    /// # Errors
    /// [`CheckError`]; nothing was changed then.
    pub fn check(&self, check: &Check<'_>, now: Now, attempt: Attempt) -> Result<Decision, CheckError> {
        validate(check.key, check.cost)?;
        let id = self.key_id(check.limit, check.key);
        self.check_in(&mut self.shard(id).lock(), id, check, now, attempt)
    }

    /// Decides a request while its shard is locked.
    #[inline(always)]
    pub(super) fn check_in(
        &self,
        shard: &mut Shard,
        id: KeyId,
        check: &Check<'_>,
        now: Now,
        attempt: Attempt,
    ) -> Result<Decision, CheckError> {
        if attempt == Attempt::First
            && let Some(decision) = grant_from_plenty(shard, id, check, now, self.standing_at(now))
        {
            return Ok(decision);
        }
        self.check_fully(shard, id, check, now, attempt)
    }

    /// Decides any request.
    #[inline(never)]
    fn check_fully(
        &self,
        shard: &mut Shard,
        id: KeyId,
        check: &Check<'_>,
        now: Now,
        attempt: Attempt,
    ) -> Result<Decision, CheckError> {
        let (standing, known) = (self.standing_at(now), shard.place(id));
        if known.is_none_or(|place| shard.is_fixed(place, check.limit, check.key))
            && let Some(decision) = check_absent(shard, id, check, now, standing)?
        {
            return Ok(decision);
        }
        let place = shard.locate(known, id, check.limit, check.key, now)?;
        let entry = shard.at(place);
        let reserved = reserved(&entry.rule, check.priority)?;
        let mut levels = entry.levels(now);
        let delay = delay(entry, levels.own);
        let source = decide(entry, levels, check.cost, reserved, now, standing);
        // a cost that can never be granted is no demand, or it would attract the peers' tokens
        if attempt == Attempt::First && source != Err(Reason::TooLarge) {
            entry.demand.add(now.at, check.cost);
        }
        let need = check.cost.cast_signed() * TOKEN;
        match source {
            Ok(source) if check.cost > 0 => take(entry, &mut levels, need, source, now),
            Err(reason) => {
                entry.follow_clock(now);
                if reason == Reason::Unconfirmed && (standing.has_share || standing.early) {
                    self.request_search(entry, entry.needed(need, reserved), now.at);
                }
            }
            Ok(_) => {}
        }
        if standing.members > 1 && source.is_ok() && entry.rule.is_sliced() {
            let demand = || entry.demand.rate(now.at);
            // if requests queue here, tokens from peers shorten the queue
            if (delay > Nanos::ZERO || policy::is_low(levels.own, entry.capacity(), standing.trip_ms, demand))
                && entry.shared.as_ref().is_some_and(|s| s.search.may_begin(now.at))
            {
                self.request_search(entry, 0, now.at);
            }
        }
        let mut decision = decided(entry, levels, check.cost, reserved, source.err(), now, standing);
        if source.is_ok() && check.cost > 0 {
            decision.delay = delay;
        }
        let enforced = entry.rule.spec().enforce;
        let recounted = u32::from(enforced && matches!(attempt, Attempt::Again(Some(_))));
        // a cost above the capacity is a caller's mistake and no sign of load
        let denied = u32::from(!decision.allowed && source != Err(Reason::TooLarge));
        entry.denied = entry.denied.saturating_sub(recounted).saturating_add(denied);
        // a request that waits for peers may still be granted, so it does not replace an earlier denial yet
        if denied > 0 && (decision.confirm_wait == Nanos::ZERO || entry.last_denial.is_none()) {
            entry.note_denied(decision.reason, now.at);
        } else if entry.denied == 0 {
            // the only denial has been undone
            entry.last_denial = None;
        }
        let (tally, debt) = (entry.tally, -levels.own);
        if source.is_ok() && check.cost > 0 {
            shard.note_grant(place, check.cost);
        }
        count(shard, tally, &decision, attempt, enforced);
        if debt > SLACK
            && source.is_ok()
            && let Some(tally) = shard.tallies.get_mut(tally)
        {
            tally.overshoot = tally.overshoot.max(debt as f64 / TOKEN as f64);
        }
        Ok(decision)
    }

    /// Requests tokens from peers if this node's slice is in debt.
    pub(super) fn cover_debt(&self, entry: &mut Entry, now: Now) {
        let may_ask = entry.shared.as_ref().is_some_and(|shared| shared.search.may_begin(now.at));
        if may_ask && entry.rule.is_sliced() && entry.levels(now).own < -SLACK {
            self.request_search(entry, 0, now.at);
        }
    }

    /// Requests a search for `need` tokens at the peers, which [`Node::ask_peers`] begins.
    pub(super) fn request_search(&self, entry: &mut Entry, need: i64, now: Nanos) {
        let key = entry.key;
        let Some(shared) = entry.shared.as_mut().filter(|shared| !shared.search.is_over(now)) else { return };
        shared.search.need = shared.search.need.max(need);
        if shared.search.asked == 0 && !std::mem::replace(&mut shared.search.is_due, true) {
            self.wanted.lock().push(key);
            self.pressed.store(true, Relaxed);
        }
    }
}

/// The usual case of [`Node::check_fully`], with the same result in less time: the slice has plenty of tokens, and no
/// option of the limit or state of the cluster restricts them. Changes nothing and returns `None` in all other cases.
#[inline(always)]
fn grant_from_plenty(
    shard: &mut Shard,
    id: KeyId,
    check: &Check<'_>,
    now: Now,
    standing: Standing,
) -> Option<Decision> {
    let place = shard.place(id).filter(|place| shard.is_current(*place, check.limit))?;
    let entry = shard.at(place);
    let (spec, need) = (entry.rule.spec(), check.cost.cast_signed() * TOKEN);
    let has_options = !spec.reserve.is_empty() || spec.algorithm == Algorithm::LeakyBucket;
    if need == 0 || has_options || entry.is_reported || !standing.has_share || standing.silent > 0 {
        return None;
    }
    let mut levels = entry.levels(now);
    if levels.own - need < entry.capacity() / policy::LOW {
        return None;
    }
    take(entry, &mut levels, need, Source::Own, now);
    entry.demand.add(now.at, check.cost);
    let (decision, tally) = (decided(entry, levels, check.cost, 0, None, now, standing), entry.tally);
    shard.note_grant(place, check.cost);
    shard.tallies.allow(tally, check.cost);
    Some(decision)
}

/// Decides whether to grant a request, and from which tokens.
#[inline(always)]
fn decide(
    entry: &Entry,
    levels: Levels,
    cost: u64,
    reserved: u64,
    now: Now,
    standing: Standing,
) -> Result<Source, Reason> {
    let (rule, spec) = (&entry.rule, entry.rule.spec());
    if cost == 0 {
        // reports of other nodes' grants arrive late, so a debt of less than a token is ignored
        return if levels.total > -TOKEN { Ok(Source::Own) } else { Err(Reason::OverLimit) };
    }
    if rule.can_never_grant(cost, reserved) {
        return Err(Reason::TooLarge);
    }
    let is_early = standing.early && spec.accuracy != Accuracy::Strict;
    if !standing.has_share && !is_early || standing.silent > 0 && spec.on_partition == OnPartition::Deny {
        return Err(if standing.silent > 0 { Reason::Partition } else { Reason::Unconfirmed });
    }
    let need = cost.cast_signed() * TOKEN;
    // the slice only holds back its own part of the reserve, and other priorities may have taken the rest elsewhere
    if reserved > 0 && levels.total + SLACK < need + reserved.cast_signed() * TOKEN {
        return Err(Reason::OverLimit);
    }
    let amount = entry.needed(need, reserved);
    // other nodes may have spent tokens that this slice holds
    let own = if entry.is_reported { levels.own.min(part_of(levels.total, entry.share)) } else { levels.own };
    if own + SLACK >= amount {
        return Ok(Source::Own);
    }
    let Some(shared) = entry.shared.as_ref().filter(|_| standing.members > 1 && entry.rule.is_sliced()) else {
        return Err(Reason::OverLimit);
    };
    if standing.dead > 0 && spec.on_partition == OnPartition::Continue && levels.total >= amount {
        return Ok(Source::Others);
    }
    let search = &shared.search;
    let is_over = search.is_over(now.at);
    let waited = search.open > 0 && now.at.since(search.began) >= spec.confirm_wait;
    // a peer that may have tokens does not respond
    if waited || is_over && standing.silent > 0 {
        let may_overdraw = standing.has_share && standing.joined.is_none_or(|at| now.at.since(at) >= rule.window());
        if may_overdraw && own - amount >= -policy::overdraft(rule, standing.members) {
            return Ok(Source::Own);
        }
    }
    match (is_over, standing.silent) {
        (true, 0) => Err(Reason::OverLimit),
        (true, _) => Err(Reason::Partition),
        (false, _) => Err(Reason::Unconfirmed),
    }
}

/// How long a request that is granted now has to be delayed. Zero except for a leaky bucket.
fn delay(entry: &Entry, level: i64) -> Nanos {
    if entry.rule.algorithm() != Algorithm::LeakyBucket {
        return Nanos::ZERO;
    }
    let (rule, capacity) = (&entry.rule, entry.capacity());
    // an overdrawn slice may have lent all of its share, and would never drain
    let longest = rule.spec().max_delay.map_or(rule.window(), |most| most.min(rule.window()));
    rule.fill().time_for(capacity, capacity - level).min(longest)
}

#[inline(always)]
fn take(entry: &mut Entry, levels: &mut Levels, need: i64, source: Source, now: Now) {
    let own = match source {
        Source::Own => need,
        Source::Others => levels.own.clamp(0, need),
    };
    entry.spend(now, levels.own, own);
    if own < need {
        entry.spend_total(now, need - own);
    }
    (levels.own, levels.total) = (levels.own - own, levels.total - need);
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

/// Decides requests for a key without an entry that need none: those of cost 0, those that can never be granted, and
/// those under a blocked or unlimited rule. They make no entry, so that a flood of mistakes can't evict other keys.
/// `None` for all other requests.
#[inline(never)]
fn check_absent(
    shard: &mut Shard,
    id: KeyId,
    check: &Check<'_>,
    now: Now,
    standing: Standing,
) -> Result<Option<Decision>, CheckError> {
    let rule = shard.catalog.rule(check.limit, check.key)?;
    let reserved = reserved(rule, check.priority)?;
    if rule.rate().is_fixed() {
        let (decision, tally, enforced) = (fixed(rule, check.cost), shard.catalog.tally(rule), rule.spec().enforce);
        count(shard, tally, &decision, Attempt::First, enforced);
        return Ok(Some(decision));
    }
    if check.cost > 0 && !rule.can_never_grant(check.cost, reserved) {
        return Ok(None);
    }
    let (tally, rule) = (shard.catalog.tally(rule), Arc::clone(rule));
    let entry = Entry::new(id, rule, shard.due_share, &shard.untouched, now);
    let levels = entry.levels(now);
    let reason = decide(&entry, levels, check.cost, reserved, now, standing).err();
    let decision = decided(&entry, levels, check.cost, reserved, reason, now, standing);
    count(shard, tally, &decision, Attempt::First, entry.rule.spec().enforce);
    Ok(Some(decision))
}

#[inline(always)]
pub(super) fn count(shard: &mut Shard, tally: u16, decision: &Decision, attempt: Attempt, enforced: bool) {
    if decision.reason.is_none() && !matches!(attempt, Attempt::Again(Some(_))) {
        return shard.tallies.allow(tally, decision.cost);
    }
    let Some(tally) = shard.tallies.get_mut(tally) else { return };
    if let Attempt::Again(Some(reason)) = attempt {
        let counted = if enforced { &mut tally.denied[reason as usize] } else { &mut tally.would_deny };
        *counted = counted.saturating_sub(1);
    }
    match (decision.reason, decision.allowed) {
        (None, _) => {
            tally.allowed += 1;
            tally.granted = tally.granted.saturating_add(decision.cost);
        }
        (Some(_), true) => tally.would_deny += 1,
        (Some(reason), false) => tally.denied[reason as usize] += 1,
    }
}
