//! Decides whether a request is granted. Changes nothing.
//!
//! In `Levels`, `own` is the tokens in this node's slice, and `total` is the tokens that are left of the whole limit.
//! To *overdraw* is to grant more than the slice holds, which the accuracy `bounded` allows within a bound. The parent
//! module defines the other terms.

use super::metering;
use crate::cluster::summary::ClusterSummary;
use crate::escrow::policy;
use crate::escrow::portion::is_small;
use crate::model::amount::Amount;
use crate::model::decision::Reason;
use crate::model::limit::{Algorithm, OnPartition, Rule};
use crate::model::pace::REPORT_ALL_EVERY;
use crate::model::time::{Nanos, Now};
use crate::table::{Entry, Levels};

/// The most millionths of a token that one member's slice and its pieces lose to rounding.
const ROUNDING_MAX: i64 = 2;

/// Returns how much of the cost this node's slice pays, or why the request is denied. The request must leave
/// `reserved` tokens for higher priorities.
#[inline(always)]
pub(super) fn decide(
    entry: &Entry,
    levels: Levels,
    cost: u64,
    reserved: u64,
    now: Now,
    summary: ClusterSummary,
) -> Result<Amount, Reason> {
    let rule = entry.rule();
    let need = Amount::tokens(cost);
    if cost == 0 {
        return decide_peek(rule, levels, summary);
    }
    if rule.counts_all() {
        return metering::decide_unenforced(rule, levels, cost, reserved);
    }

    if rule.can_never_grant(cost, reserved) {
        return Err(Reason::TooLarge);
    }
    if summary.silent > 0 && rule.on_partition(summary.on_partition) == OnPartition::Deny {
        return Err(Reason::Partition);
    }
    if entry.is_used_up(levels, need, now, summary) {
        return Err(Reason::OverLimit);
    }
    // The reserve is also checked against the whole limit. The slice holds back only its own part of the reserve, and
    // requests of other priorities may have taken the rest at other nodes.
    let takes_reserve = reserved > 0 && !levels.total.covers(need + Amount::tokens(reserved));
    if takes_reserve || rule.spec().max_delay.is_some() && is_queue_full(entry, levels, now, summary) {
        return Err(Reason::OverLimit);
    }
    if !summary.may_grant() {
        return Err(Reason::Unavailable);
    }
    if summary.is_resuming && rule.is_sliced() {
        return Err(if summary.is_ready() { Reason::Unconfirmed } else { Reason::Unavailable });
    }

    let amount = needed(entry, need, reserved);
    let own = entry.spendable(levels);
    if own.covers(amount) {
        Ok(need)
    } else {
        decide_beyond_slice(entry, Levels { own, ..levels }, need, amount, now, summary)
    }
}

/// Whether the queue of the whole leaky bucket is longer than `max_delay`. Each slice can take one request beyond its part
/// of the queue, and another whenever shares have moved. The level may lack the refill while a report has travelled.
#[inline(never)]
fn is_queue_full(entry: &Entry, levels: Levels, now: Now, summary: ClusterSummary) -> bool {
    let rule = entry.rule();
    let lag = rule.fill().refilled(rule.whole(), REPORT_ALL_EVERY.plus(summary.trip()));
    !(levels.total + entry.doubt(now, summary).min(lag)).covers(needed_level(rule, 0))
}

/// Decides a peek, which is a request that costs nothing.
///
/// A node that can't get tokens may also lack its peers' grants. It therefore reports that it is unavailable, instead
/// of allowing the peek.
#[inline(never)]
fn decide_peek(rule: &Rule, levels: Levels, summary: ClusterSummary) -> Result<Amount, Reason> {
    if rule.rate().is_unlimited() {
        Ok(Amount::ZERO)
    } else if levels.total <= -Amount::TOKEN {
        // reports of other nodes' grants arrive late, so a debt of less than a token is ignored
        Err(Reason::OverLimit)
    } else if summary.can_decide() || rule.counts_all() {
        Ok(Amount::ZERO)
    } else {
        Err(Reason::Unavailable)
    }
}

/// Decides a request for `need` tokens that this node's slice can't cover.
///
/// `amount` is what the slice would have to hold: `need`, plus what it must leave for a reserve or for `max_delay`.
#[inline(never)]
fn decide_beyond_slice(
    entry: &Entry,
    levels: Levels,
    need: Amount,
    amount: Amount,
    now: Now,
    summary: ClusterSummary,
) -> Result<Amount, Reason> {
    let rule = entry.rule();
    let is_alone = summary.members <= 1 && !summary.is_recounting;
    if !rule.is_sliced() || is_alone {
        return Err(Reason::OverLimit);
    }

    if lacks_only_rounding(rule, levels, amount, summary) {
        return Ok(levels.own.min(need));
    }
    if may_overdraw(entry, levels, amount, now, summary) {
        return Ok(need);
    }
    Err(reason_for_denial(entry, levels, need, now, summary))
}

/// Each slice is rounded down, so all slices together may fall just short of the last token of a quota. No refill makes up
/// for that soon, so the shortfall is tolerated.
fn lacks_only_rounding(rule: &Rule, levels: Levels, amount: Amount, summary: ClusterSummary) -> bool {
    let rounding = Amount::from_millionths(ROUNDING_MAX * i64::from(summary.members));
    let refills_late = rule.is_slow() || rule.algorithm().windowed();
    refills_late && (levels.own + rounding).covers(amount)
}

/// Whether the slice may go into debt in order to hold `amount`.
fn may_overdraw(entry: &Entry, levels: Levels, amount: Amount, now: Now, summary: ClusterSummary) -> bool {
    let has_cause = if summary.has_share {
        // a peer that may have tokens does not respond
        let has_waited = entry.search().waited(now.at).is_some_and(|time| time >= entry.rule().spec().base_wait());
        has_waited || summary.silent > 0 && has_search_ended(entry, now, summary)
    } else {
        // A node without a share is a guest: it has joined while a member is silent, and borrows all its tokens. To save
        // the round trip for a key's first request, it overdraws at once. It does so only for a key without reported
        // grants, because otherwise the peers may have used up the allowed overshoot already.
        let can_borrow = levels.total.covers(amount) && summary.has_lender && !has_search_ended(entry, now, summary);
        entry.counter().is_empty() && can_borrow
    };

    has_cause && levels.own - amount >= -overdraft(entry.rule(), levels, summary)
}

/// Whether no search can bring tokens for now.
fn has_search_ended(entry: &Entry, now: Now, summary: ClusterSummary) -> bool {
    let search = entry.search();
    let is_outdated = search.outcome().is_incomplete && !summary.is_recounting;
    summary.is_closed || search.is_over(now.at) && !is_outdated
}

/// Why a request for `need` tokens is denied that this node's slice can't cover.
fn reason_for_denial(entry: &Entry, levels: Levels, need: Amount, now: Now, summary: ClusterSummary) -> Reason {
    if !summary.is_ready() {
        return Reason::Unavailable;
    }
    if !has_search_ended(entry, now, summary) {
        return Reason::Unconfirmed;
    }
    if summary.silent > 0 && !summary.is_connecting {
        return Reason::Partition;
    }
    if !levels.total.covers(need) {
        return Reason::OverLimit;
    }
    // A failed search proves that the limit is used up only if it could see all tokens. It can't during a recount,
    // when some tokens are in no slice, or if a peer has not responded. And while a central store's level caps what
    // the slice may spend, the denial may be due to that cap.
    let has_seen_all = !summary.is_recounting && !entry.search().outcome().is_unanswered;
    if has_seen_all && entry.stored().is_none() { Reason::OverLimit } else { Reason::Unconfirmed }
}

/// Adjusts the `result` for a request if queued requests already wait for `ahead` tokens.
///
/// The request may overtake them only if this node's slice has enough tokens for it and for all of them.
#[inline(never)]
pub(super) fn decide_behind(
    entry: &Entry,
    levels: Levels,
    cost: u64,
    reserved: u64,
    ahead: u64,
    result: Result<Amount, Reason>,
    summary: ClusterSummary,
) -> Result<Amount, Reason> {
    let all = Amount::tokens(cost.saturating_add(ahead));
    let is_final = cost == 0 || matches!(result, Err(Reason::TooLarge | Reason::Partition | Reason::Unavailable));
    if is_final || levels.own.covers(needed(entry, all, reserved)) {
        return result;
    }
    let peers_have_all = levels.total > levels.own && levels.total.covers(all + Amount::tokens(reserved));
    if !peers_have_all {
        Err(Reason::OverLimit)
    } else if summary.is_ready() {
        Err(Reason::Unconfirmed)
    } else {
        Err(Reason::Unavailable)
    }
}

/// How far this node's slice may go into debt now.
fn overdraft(rule: &Rule, levels: Levels, summary: ClusterSummary) -> Amount {
    let is_small = is_small(rule.capacity(), summary.members.into());
    let is_in_debt = !levels.total.covers(Amount::ZERO);
    let may_get_debts = summary.is_closed || is_in_debt;
    if summary.is_closed && summary.has_takeover {
        // a takeover does not make the new slice pay for a debt of the closed one
        Amount::ZERO
    } else if is_small && may_get_debts {
        // A recount moves the debts of a small limit to the few members that own the key. So no node overdraws such a
        // limit during a recount, or while the whole limit is in debt.
        Amount::ZERO
    } else if summary.is_closed {
        // A recount has closed the slices, and is about to give this slice a part of the peers' debts. So it may
        // overdraw less.
        policy::overdraft(rule, summary.members).scaled(1, summary.members.max(1).into())
    } else {
        policy::overdraft(rule, summary.members)
    }
}

/// How long a granted request has to be delayed, if the key had these `levels` before the grant. Zero except for a leaky
/// bucket that is enforced.
#[inline(always)]
pub(super) fn delay(entry: &Entry, levels: Levels) -> Nanos {
    if entry.rule().algorithm() != Algorithm::LeakyBucket || !entry.rule().spec().enforce {
        return Nanos::ZERO;
    }
    let rule = entry.rule();
    let capacity = entry.capacity();

    // The delay needs a bound, because an overdrawn slice may have lent all of its share and would then never drain.
    let longest = rule.spec().max_delay.map_or(rule.window(), |most| most.min(rule.window()));
    rule.fill().time_for(capacity, capacity - levels.own).min(longest)
}

/// The tokens that this node must hold to grant `need`. The node must leave its part of the `reserved` tokens, and
/// the queue of a leaky bucket must stay within `max_delay`.
#[inline]
pub fn needed(entry: &Entry, need: Amount, reserved: u64) -> Amount {
    let reserve = Amount::tokens(reserved);
    let held = if reserved > 0 && entry.rule().is_sliced() { entry.slice().part_of(reserve) } else { reserve };
    let Some(most) = entry.rule().spec().max_delay else { return need + held };
    let capacity = entry.capacity();
    (need + held).max(capacity - entry.rule().fill().refilled(capacity, most.min(entry.rule().window())))
}

/// The level at which one central limiter grants `tokens`, which include any reserve. This is like [`needed`], for the
/// whole limit.
pub(super) fn needed_level(rule: &Rule, tokens: u64) -> Amount {
    let need = Amount::tokens(tokens);
    let Some(most) = rule.spec().max_delay else { return need };
    need.max(rule.whole() - rule.fill().refilled(rule.whole(), most.min(rule.window())))
}
