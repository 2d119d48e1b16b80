//! Decides checks from what this node knows. Missing tokens are requested from peers, see `borrow.rs`.
//!
//! The functions that a grant passes through are always inlined. That saves a tenth of a grant's time in
//! `benches/check.rs`.

use std::sync::Arc;

use super::decide::{decide, decide_behind, delay, needed};
use super::early::{self, Spent};
use super::response::{Outcome, banned, fixed, refilled_in, undecided};
use super::{Limiter, concurrency, metering, throttle};
use crate::cluster::summary::ClusterSummary;
use crate::escrow::policy;
use crate::escrow::portion::is_small;
use crate::model::amount::Amount;
use crate::model::decision::{Check, CheckError, Decision, LimitRef, Reason, validate};
use crate::model::key::KeyId;
use crate::model::limit::{Origin, Rule};
use crate::model::time::{Nanos, Now};
use crate::table::{Entry, EntryIndex, Levels, QueuedTokens, Shard};

/// Whether a request is new or a retry of one that waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// The request is new, and counts as demand.
    First,
    /// The request has waited and is tried again. The field is the reason of its previous decision.
    ///
    /// The caller has never seen that decision, so it is removed from the limit's statistics.
    Again(Option<Reason>),
}

impl Attempt {
    /// Why the last attempt was denied.
    pub(super) const fn reason(self) -> Option<Reason> {
        match self {
            Self::First => None,
            Self::Again(reason) => reason,
        }
    }

    /// The reason under which the statistics have counted the last attempt of a request for `cost` tokens.
    #[inline(always)]
    pub(super) fn counted_reason(self, cost: u64) -> Option<Reason> {
        self.reason().filter(|reason| is_counted(cost, Some(*reason)))
    }
}

/// A check, with the key's id, the time and the state of the cluster that are needed to decide it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request<'a> {
    pub check: &'a Check<'a>,
    pub id: KeyId,
    pub now: Now,
    pub attempt: Attempt,
    pub summary: ClusterSummary,
    /// For a request in the key's queue, the tokens that the requests before it wait for. `None` for any other request,
    /// which comes after the whole queue.
    pub ahead: Option<u64>,
}

impl Request<'_> {
    /// The key's entry, if it has the request's rule. The entries of a starting node may be outdated.
    #[inline(always)]
    pub fn usable_entry(&self, shard: &Shard) -> Option<EntryIndex> {
        if self.summary.is_starting() {
            return None;
        }
        shard.index_of(self.id).filter(|index| shard.has_rule(*index, self.check.limit))
    }
}

/// A decision that has not been carried out.
#[derive(Clone, Copy, Debug)]
pub(super) struct Draft {
    /// The index of the key's entry.
    pub index: EntryIndex,
    pub levels: Levels,
    /// The tokens that the request must leave for requests of a higher priority.
    pub reserved: u64,
    /// The tokens that earlier checks of the same batch want of this key.
    pub earlier: u64,
    /// The tokens that queued requests wait for ahead of this one.
    pub ahead: u64,
    /// The tokens that earlier requests wait for from peers, see [`QueuedTokens::claimed`].
    pub claimed: u64,
    /// What the slice pays, or why the request is denied.
    pub result: Result<Amount, Reason>,
    /// Whether the tokens are taken even though `result` is a denial. A metered dry run lets the request pass, so its
    /// tokens must be billed.
    pub counts_denial: bool,
}

/// The decision on a request that needs no entry, with what the limit's statistics need to count it.
#[derive(Clone, Copy, Debug)]
pub(super) struct WithoutEntry {
    pub decision: Decision,
    /// The id of the limit's tally.
    pub tally: u16,
    /// Whether the rule is enforced.
    pub enforced: bool,
    /// Whether the rule alone has decided, so that no entry has counted the request for its key.
    pub is_by_rule: bool,
}

impl WithoutEntry {
    fn new(decision: Decision, shard: &Shard, rule: &Rule) -> Self {
        let is_by_rule = rule.banned_until().is_some() || rule.rate().is_blocked_or_unlimited();
        Self { decision, tally: shard.catalog().tally(rule), enforced: rule.spec().enforce, is_by_rule }
    }

    /// Adds the decision to the statistics of its limit and of its key.
    pub fn count(&self, shard: &mut Shard, id: KeyId, check: &Check<'_>, attempt: Attempt) {
        count(shard, self.tally, &self.decision, attempt, self.enforced);
        if self.is_by_rule {
            shard.note_without_entry(id, check, &self.decision, attempt.reason().filter(|_| self.enforced));
        }
    }
}

impl Limiter {
    /// Decides a request, and takes its tokens if it is granted. After an error, nothing has changed.
    #[inline]
    pub(crate) fn check(&self, check: &Check<'_>, now: Now, attempt: Attempt) -> Result<Decision, CheckError> {
        self.check_behind(check, now, attempt, None)
    }

    /// Like [`Self::check`], for a request that may be in its key's queue. See [`Request::ahead`].
    #[inline]
    pub(crate) fn check_behind(
        &self,
        check: &Check<'_>,
        now: Now,
        attempt: Attempt,
        ahead: Option<u64>,
    ) -> Result<Decision, CheckError> {
        validate(check.key, check.cost)?;
        let id = self.table.key_id(check.limit, check.key);
        let shard = &mut *self.table.lock(id);
        let request = self.for_key(shard, Request { check, id, now, attempt, summary: self.summary.at(now.at), ahead });
        let index = match request.usable_entry(shard) {
            Some(index) => index,
            None => match self.check_without_entry(shard, &request)? {
                Some(decided) => {
                    decided.count(shard, id, check, attempt);
                    return Ok(decided.decision);
                }
                None => self.locate(shard, id, check.limit, check.key, now)?,
            },
        };
        let (entry, queued) = shard.at_with_queued(index, now);
        let draft = draft(entry, queued, index, &request, 0)?;
        Ok(self.carry_out(shard, &request, draft))
    }

    /// Gives a request the summary for its key's rule. `shard` is the key's shard.
    #[inline(always)]
    pub(super) fn for_key<'a>(&self, shard: &mut Shard, request: Request<'a>) -> Request<'a> {
        if !request.summary.has_takeover {
            return request;
        }

        let Request { check, id, now, summary, .. } = request;
        let summary = match request.usable_entry(shard) {
            Some(index) => self.summary.for_rule(summary, shard.at_touched(index).rule()),
            None => shard
                .rule(id, check.limit, check.key, now)
                .map_or(summary, |rule| self.summary.for_rule(summary, &rule)),
        };
        Request { summary, ..request }
    }

    /// Like [`Shard::locate`]. If a change to a smaller rule leaves this node's slice in debt, asks the peers for
    /// tokens. If requests define the rule, the sweep does that later, because the next request may change it back.
    pub(super) fn locate(
        &self,
        shard: &mut Shard,
        id: KeyId,
        limit: LimitRef<'_>,
        key: &str,
        now: Now,
    ) -> Result<EntryIndex, CheckError> {
        shard.locate_and(id, limit, key, now, |entry| match limit.origin() {
            Origin::Configured => self.cover_debt(entry, now),
            Origin::Inline => self.note_debt(entry, now),
        })
    }

    /// Decides a request for which no entry has to be created or changed. Returns `None` for any other request.
    ///
    /// A request needs no entry if its key is banned, if its rule counts nothing (a blocked or unlimited rate), if the
    /// limit is a concurrency limit, if it [changes nothing](Self::decide_unchanged), or if the node is starting.
    /// One that must be billed always needs an entry.
    #[inline(never)]
    pub(super) fn check_without_entry(
        &self,
        shard: &mut Shard,
        request @ &Request { check, id, now, .. }: &Request<'_>,
    ) -> Result<Option<WithoutEntry>, CheckError> {
        let rule = &shard.rule(id, check.limit, check.key, now)?.into_owned();
        let cost = check.cost;
        let reserved = reserved(rule, check.priority)?;
        if request.summary.is_starting() {
            return Ok(Some(WithoutEntry::new(undecided(rule, cost, request.summary), shard, rule)));
        }

        if metering::must_count(rule, cost) {
            return Ok(None);
        }

        let decision = if let Some(until) = rule.banned_until() {
            rule.reject_without_lease(cost)?;
            let mut denied = banned(rule, cost, until, now);
            // if the key's tokens come back later than the ban ends, a retry has to wait for them too
            if !denied.allowed
                && let Some(entry) = shard.entry(id)
                && rule.can_replace(entry.rule())
            {
                let tokens_in = refilled_in(entry, (cost + reserved).min(rule.capacity()), now);
                denied.retry_after = denied.retry_after.max(tokens_in);
            }
            denied
        } else if rule.is_concurrency() {
            concurrency::peek(shard, id, rule, cost, request.summary, now)?
        } else if rule.rate().is_blocked_or_unlimited() {
            fixed(rule, cost)
        } else {
            let Some(decision) = self.decide_unchanged(shard, request, rule, reserved) else { return Ok(None) };
            decision
        };

        if cost == 0 {
            shard.note_peek(id, rule, now);
        }
        Ok(Some(WithoutEntry::new(decision, shard, rule)))
    }

    /// Decides a peek or a denied request without changing the key's rule or creating an entry. Returns `None` for any
    /// other request.
    ///
    /// This applies when the key's entry has another rule than `rule`, or when there is none. For example, a denied
    /// request that names another plan must not switch the key to that plan.
    ///
    /// A key gets no new entry for a request that costs 0 or can never be granted. So a flood of erroneous requests
    /// can't evict other keys.
    fn decide_unchanged(
        &self,
        shard: &mut Shard,
        request: &Request<'_>,
        rule: &Arc<Rule>,
        reserved: u64,
    ) -> Option<Decision> {
        let Request { check, id, now, attempt, summary, .. } = *request;
        let cost = check.cost;
        let takes_nothing = cost == 0 || rule.can_never_grant(cost, reserved);
        // A limit that is defined in the request is the caller's configuration. So its rule replaces the entry's rule
        // even if the request is denied.
        if rule.origin() == Origin::Inline && !takes_nothing {
            return None;
        }

        let entry = if let Some(copy) = shard.preview(id, rule, check.key, now) {
            copy
        } else if takes_nothing && shard.index_of(id).is_none() {
            shard.absent(id, Arc::clone(rule), now)
        } else {
            return None;
        };

        let levels = entry.levels(now);
        let reason = decide(&entry, levels, cost, reserved, now, summary).err();
        if cost > 0 && reason.is_none_or(Reason::awaits_peers) {
            return None;
        }

        let decision =
            self.decided(&entry, levels, Outcome { cost, reserved, reason, has_tokens: false }, now, summary);
        shard.note_decision(id, (rule, check.key), &decision, attempt.reason(), now.at);
        Some(decision)
    }

    /// Carries out a drafted decision, and adds it to the limit's statistics.
    ///
    /// A granted request takes its tokens. A search at the peers is requested if the request lacks tokens that they may
    /// have, or if the slice is about to run out.
    #[inline(always)]
    pub(super) fn carry_out(&self, shard: &mut Shard, request: &Request<'_>, draft: Draft) -> Decision {
        let Request { check, now, attempt, summary, .. } = *request;
        let Draft { index, mut levels, reserved, .. } = draft;
        let cost = check.cost;
        let reason = draft.result.err();
        let before = levels;

        let paid = draft.result.ok().or(draft.counts_denial.then_some(Amount::tokens(cost)));
        if cost > 0
            && let Some(paid) = paid
        {
            shard.grant(index, cost, paid, levels, summary, now);
            levels.own -= paid;
            levels.total -= Amount::tokens(cost);
        }
        if cost == 0 {
            shard.note_peek_at(index, now);
        }

        let backlog = if reason.is_some() { shard.queued().claimed(request.id) } else { 0 };
        let entry = shard.at_touched(index);
        // a cost that can never be granted does not count as demand, or it would attract the peers' tokens
        let is_demand = reason != Some(Reason::TooLarge) && (cost > 0 || entry.rule().asked_plan().is_some());
        let spent = Spent { cost, gap: entry.slice().demand.quiet_for(now.at) };
        if attempt == Attempt::First && is_demand {
            entry.add_demand(now.at, cost);
        }

        let is_grant = reason.is_none() && cost > 0;
        let delay = if is_grant { delay(entry, before) } else { Nanos::ZERO };
        let needs_search = reason.is_some_and(Reason::awaits_peers) && draft.ahead == 0;
        if needs_search && summary.may_grant() && !summary.is_closed && !summary.is_resuming {
            self.request_search(entry, needed(entry, Amount::tokens(cost + draft.earlier), reserved), now.at);
            let backlog =
                policy::backlog_to_ask_for(entry.rule(), Amount::tokens(backlog), summary.members, summary.trip());
            entry.search_mut().set_backlog(backlog);
        } else if is_grant && summary.members > 1 && entry.rule().is_sliced() {
            if attempt != Attempt::First {
                end_need(entry, needed(entry, Amount::tokens(cost + draft.earlier), reserved));
            }
            if should_prefetch(entry, levels, spent, delay, summary, now) {
                self.request_search(entry, Amount::ZERO, now.at);
            }
        }

        let decision = match reason {
            Some(reason) => self.deny(entry, request, Draft { levels, ..draft }, reason),
            None => {
                let outcome = Outcome { cost, reserved, reason, has_tokens: false };
                Decision { delay, ..self.decided(entry, levels, outcome, now, summary) }
            }
        };

        entry.note_decision(&decision, attempt.reason(), now.at);
        let tally = entry.tally();
        let enforced = entry.rule().spec().enforce;
        count(shard, tally, &decision, attempt, enforced);
        if reason.is_none() && !levels.own.covers(Amount::ZERO) {
            shard.tallies().note_debt(tally, -levels.own);
        }
        decision
    }
}

/// Decides a request for `entry`, which is at `index`, without taking any tokens. `earlier` is the tokens that earlier
/// checks of the same batch want of this key.
#[inline(always)]
pub(super) fn draft(
    entry: &Entry,
    queued: &QueuedTokens,
    index: EntryIndex,
    request: &Request<'_>,
    earlier: u64,
) -> Result<Draft, CheckError> {
    let Request { check, now, summary, .. } = *request;
    let reserved = reserved(entry.rule(), check.priority)?;
    let levels = entry.levels(now);
    let result = decide(entry, levels, check.cost + earlier, reserved, now, summary);
    let ahead = request.ahead.unwrap_or_else(|| queued.before(request.id, reserved));
    let claimed = if result.is_err() && request.attempt == Attempt::First { queued.claimed(request.id) } else { 0 };
    let is_throttled = || {
        let need = Amount::tokens(check.cost + earlier + reserved + claimed);
        request.attempt == Attempt::First && throttle::denies(entry, need, summary, now)
    };
    let result = if ahead > 0 {
        decide_behind(entry, levels, check.cost + earlier, reserved, ahead, result, summary)
    } else if result == Err(Reason::Unconfirmed) && is_throttled() {
        Err(Reason::OverLimit)
    } else {
        result
    };
    let counts_denial = result.is_err() && entry.rule().counts_all();
    debug_assert!(
        result.ok().is_none_or(|paid| can_pay(entry.rule(), levels.own, paid, request.summary.members)),
        "a slice pays only tokens that it holds, or its overdraft"
    );

    Ok(Draft { index, levels, reserved, earlier, ahead, claimed, result, counts_denial })
}

/// Whether a slice that holds `own` tokens stays within its overdraft if it pays `paid`.
fn can_pay(rule: &Rule, own: Amount, paid: Amount, members: u16) -> bool {
    !rule.is_sliced() || paid == Amount::ZERO || (own + policy::overdraft(rule, members)).covers(paid)
}

/// Whether to ask the peers for tokens in advance, after a grant with that `delay` has left these `levels`.
#[inline(always)]
fn should_prefetch(
    entry: &mut Entry,
    levels: Levels,
    spent: Spent,
    delay: Nanos,
    summary: ClusterSummary,
    now: Now,
) -> bool {
    let demand = || entry.slice().demand.rate(now.at);
    // don't prefetch the tokens of a small limit, because the next request may arrive at another node
    let is_low = policy::is_low(levels.own, entry.capacity(), summary.trip_ms, demand)
        && !is_small(entry.rule().capacity(), summary.members.into());
    let is_losing = early::should_borrow(entry, levels, spent, summary, now.at);
    // more share from the peers would shorten the delays of a leaky bucket
    let wants_more = is_low || is_losing || delay > Nanos::ZERO;
    if !wants_more || summary.is_closed {
        return false;
    }
    entry.search().may_begin(now.at) && throttle::allows_prefetch(entry, summary, now)
}

#[inline]
pub(crate) fn reserved(rule: &Rule, priority: &str) -> Result<u64, CheckError> {
    rule.reserved(priority).ok_or_else(|| CheckError::Priority {
        limit: rule.limit().to_owned(),
        priority: priority.chars().take(64).collect(),
        known: rule.spec().reserve.iter().map(|r| format!(", {}", r.priority)).collect(),
    })
}

/// Whether the statistics count a decision. A peek is neither a grant nor a denial.
#[inline(always)]
fn is_counted(cost: u64, reason: Option<Reason>) -> bool {
    cost > 0 || reason == Some(Reason::Unavailable)
}

/// Adds a decision to the statistics of its limit. For a retry, first removes the previous attempt's denial.
#[inline(always)]
pub(crate) fn count(shard: &mut Shard, tally: u16, decision: &Decision, attempt: Attempt, enforced: bool) {
    shard.tallies().undo(tally, attempt.counted_reason(decision.cost), enforced);
    if !is_counted(decision.cost, decision.reason) {
        return;
    }

    match decision.reason {
        None => shard.tallies().allow(tally, decision.cost),
        Some(reason) => shard.tallies().deny(tally, reason, enforced),
    }
}

/// Tells the key's running search that a request, which has waited for `need` tokens, is granted.
///
/// The tokens may have come without the search, for example in a share that a peer has returned. If the search went
/// on, it would take away the tokens that the next request needs at another node.
#[inline(never)]
fn end_need(entry: &mut Entry, need: Amount) {
    if !entry.search().is_idle() {
        entry.search_mut().note_granted(need);
    }
}
