//! Denies the requests for an empty bucket without asking peers for tokens.
//!
//! A key's *throttle* is an estimate of the tokens in all its slices. [`crate::escrow::throttle`] explains it, and
//! defines *pause* and *margin*.

use crate::cluster::summary::ClusterSummary;
use crate::escrow::share::WHOLE;
use crate::escrow::throttle::{Throttle, margin};
use crate::model::amount::Amount;
use crate::model::decision::Decision;
use crate::model::time::{Nanos, Now};
use crate::table::Entry;

/// The key's estimate of the tokens in all slices, if it can be trusted.
///
/// It can't while a peer is silent, during a recount, after a pause, or while the entry has a central store's level. The
/// estimate may then have missed grants or refunds.
fn throttle(entry: &Entry, summary: ClusterSummary) -> Option<&Throttle> {
    let is_trusted = summary.silent == 0 && !summary.is_recounting && !summary.is_resuming && entry.stored().is_none();
    if is_trusted { entry.search().throttle() } else { None }
}

/// Whether this node has less than half of an equal share of the key.
///
/// Its own slice would grant too little, so such a node searches as soon as the tokens are there, without waiting for a
/// margin. Each search that succeeds also enlarges its share.
///
/// This applies only if an equal share holds at least three tokens. Otherwise the peer that gives up one token would
/// have too little itself, and would search in turn.
fn has_too_little_share(entry: &Entry, members: u16) -> bool {
    let members = u64::from(members);
    let is_below_half = u64::from(entry.slice().share()) * 2 * members < u64::from(WHOLE);
    is_below_half && entry.rule().capacity() >= 3 * members
}

/// The time until the estimate allows a search for `need` tokens. With `has_margin`, the slices must also hold some
/// tokens beyond that.
fn search_in(entry: &Entry, throttle: &Throttle, need: Amount, has_margin: bool, members: u16, now: Now) -> Nanos {
    let has_margin = has_margin && !has_too_little_share(entry, members);
    let wanted = if has_margin { need + margin(entry.rule(), members, need) } else { need };
    throttle.time_for(entry.rule(), wanted, entry.granted(), entry.levels(now).total, now.at)
}

/// Whether a new request that lacks `need` tokens is denied without a search.
#[inline(never)]
pub(super) fn denies(entry: &Entry, need: Amount, summary: ClusterSummary, now: Now) -> bool {
    throttle(entry, summary).is_some_and(|throttle| {
        search_in(entry, throttle, need, throttle.is_paused(now.at), summary.members, now) > Nanos::ZERO
    })
}

/// Whether a node whose slice is nearly empty may ask its peers in advance.
#[inline(never)]
pub(super) fn allows_prefetch(entry: &Entry, summary: ClusterSummary, now: Now) -> bool {
    throttle(entry, summary)
        .is_none_or(|throttle| search_in(entry, throttle, Amount::TOKEN, true, summary.members, now) == Nanos::ZERO)
}

/// Notes that a request for `need` tokens is denied as over the limit. Postpones its retry until the other nodes would
/// search for it too, because a load balancer may send the retry to any of them.
///
/// Also begins the throttle's pause, and lowers `denied.remaining` to less than `need`. Does nothing unless the key
/// has an estimate that can be trusted.
#[inline(never)]
pub(super) fn note_denial(entry: &mut Entry, denied: &mut Decision, need: Amount, summary: ClusterSummary, now: Now) {
    let Some(mut throttle) = throttle(entry, summary).copied() else { return };
    let rule = entry.rule();
    let pause = throttle.note_denial(rule, summary.members, need, now.at);
    let mut wait = throttle.retry_in(rule, need, entry.granted(), entry.levels(now).total, now.at);
    if wait > Nanos::ZERO && entry.slice().share() < WHOLE {
        // the tokens have to come from peers, and a piece is not refilled during that round trip
        wait = wait.plus(summary.trip());
    }
    let retry_after = wait.max(pause).max(denied.retry_after);
    *entry.search_mut().throttle_mut() = Some(throttle);
    // The level may show enough tokens although this node does not search for them yet. A denial must not report that
    // enough remain.
    denied.remaining = denied.remaining.min(need.ceil().saturating_sub(1));
    if !denied.allowed {
        denied.retry_after = retry_after;
    }
}
