//! What a node remembers of an empty bucket, so that it can deny requests without asking its peers each time.
//!
//! A search asks peers for tokens. A failed search has asked all of them, so it has shown how many tokens all slices
//! hold. From then on, the node keeps an estimate of that sum: it adds the refill, and subtracts the grants that it
//! hears of. It searches again only when the estimate has enough tokens. So the number of searches depends on how fast
//! tokens come back, and not on how many requests are denied.
//!
//! The key's level, which follows from the replicated counts, can't serve as the estimate. Slices lose refill while
//! they are full and while pieces are in transit, and the level does not. So the level of a key that stays empty drifts
//! above what the slices hold.
//!
//! If the requests come to several nodes, each denial also begins a [`pause`]. During the pause, the node searches
//! only if the estimate exceeds the request's need by a [`margin`]. A denied request is told to retry after the pause.
//! The pauses that other nodes had begun earlier have ended by then, so the retry may go to any node.
//!
//! Under a slow limit (one that takes a minute or more to refill), the grants of peers extend a pause, because they
//! show that the requests go on. Otherwise pauses would often end at a node that sees few requests, and its searches
//! would empty all slices.

use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::pace::REPORT_SLOW_WITHIN;
use crate::model::time::{Instant, Nanos};

/// The tokens for each member in the [`margin`]. With one instead of two, ten nodes send 40 % more messages for each
/// check when the load is far above a limit of 100/s.
const MARGIN_PER_MEMBER: u64 = 2;
const MARGIN_REFILLED_WITHIN: Nanos = Nanos::from_secs(2);
/// The longest pause after a denial. The header `Retry-After` has whole seconds, so a pause up to this length does not
/// change it.
const PAUSE_MAX: Nanos = Nanos::SECOND;
/// A key's requests are taken to be spread over several nodes if a peer has granted tokens of the key within this time.
pub const SPREAD_WITHIN: Nanos = Nanos::from_secs(5);
/// An estimate expires when the bucket has refilled this many tokens for each member.
///
/// Shares only move to the nodes with more demand when these nodes search, so a node must search now and then. For 15/s
/// on ten nodes, the expiry raises the measured fairness from 0.86 to 0.90.
const EXPIRES_AFTER_PER_MEMBER: u64 = 32;
/// For this long after a failed search, the node trusts its estimate even if the key's level shows enough tokens.
///
/// After that, the level can start a search too, because the estimate may be too low. A search misses pieces in
/// transit, and peers may get a higher limit later than this node.
const OUTRANKS_LEVEL_FOR: Nanos = Nanos::from_secs(5);

/// The most by which a retry is postponed for tokens that may be missing.
pub const POSTPONED_MAX: Nanos = Nanos::from_secs(5);

/// What a failed search has found in all slices together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// The tokens that the nodes have stated.
    pub seen: Amount,
    /// Further tokens that only the level shows. They are either in transit, or refill that the slices have lost.
    pub unseen: Amount,
}

/// An estimate of the tokens in all slices of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Throttle {
    /// When the search failed.
    since: Instant,
    expires: Instant,
    /// What all slices held at that time, less what peers have granted since then, plus all refunds.
    held: Amount,
    /// See [`Found::unseen`].
    unseen: Amount,
    /// How many tokens this node had granted under the key at that time.
    granted: u64,
    /// Whether the requests came to several nodes. Otherwise this node soon has the whole share, and needs no pause.
    is_spread: bool,
    /// When the last request was denied, and the pause that began then.
    denied_at: Instant,
    pause: Nanos,
    paused_until: Instant,
}

impl Throttle {
    /// Begins an estimate after a failed search. `granted` is the tokens that this node has granted for the key so far.
    pub fn new(rule: &Rule, members: usize, found: Found, granted: u64, is_spread: bool, now: Instant) -> Self {
        let expires = now.plus(rule.rate().time_for(EXPIRES_AFTER_PER_MEMBER * members as u64));
        Self {
            since: now,
            expires,
            held: found.seen,
            unseen: found.unseen,
            granted,
            is_spread,
            denied_at: now,
            pause: Nanos::ZERO,
            paused_until: now,
        }
    }

    /// The estimate under another bucket's capacity. Used tokens stay used.
    pub fn converted(self, from: &Rule, to: &Rule) -> Self {
        Self { held: self.held + to.whole() - from.whole(), ..self }
    }

    /// Subtracts a peer's grant from the estimate. A negative `amount` is a refund, by a peer or by this node.
    pub fn note_count(&mut self, amount: Amount) {
        self.held -= amount;
    }

    /// Restarts a running pause from the time of a peer's grant, whose report has just arrived.
    ///
    /// The grant is assumed to be 100 ms old. That holds only under a slow limit, whose grants are reported promptly,
    /// so other limits don't extend the pause. If the report took longer, the pause ends that much after the retry time
    /// that a denied client was given.
    pub fn extend_pause(&mut self, rule: &Rule, now: Instant) {
        if rule.is_slow() && self.is_paused(now) {
            self.paused_until = self.paused_until.max(now.plus(self.pause.since(REPORT_SLOW_WITHIN.times(2))));
        }
    }

    /// Notes that a request for `need` tokens is denied, and returns the length of the pause that begins. The length
    /// is zero unless the key's requests come to several nodes.
    pub fn note_denial(&mut self, rule: &Rule, members: u16, need: Amount, now: Instant) -> Nanos {
        self.denied_at = now;
        self.pause = if self.is_spread { pause(rule, members, need) } else { Nanos::ZERO };
        self.paused_until = now.plus(self.pause);
        self.pause
    }

    pub const fn denied_at(&self) -> Instant {
        self.denied_at
    }

    pub fn is_paused(&self, now: Instant) -> bool {
        now < self.paused_until
    }

    /// The time until all slices together may hold `wanted` tokens, so that a search is worthwhile. Zero if the
    /// estimate has expired.
    ///
    /// `granted` is the tokens that this node has granted for the key so far. `level` is what is left of the whole
    /// limit according to the counts.
    pub fn time_for(&self, rule: &Rule, wanted: Amount, granted: u64, level: Amount, now: Instant) -> Nanos {
        let by_estimate = refill_time(rule, self.estimate(rule, granted, now) + self.unseen, wanted);
        // If the bucket refills less than a token in two seconds, its level hardly drifts away from what the slices
        // hold. So the level is trusted at once.
        let outranks_for = if tokens_soon(rule) == 0 { Nanos::ZERO } else { OUTRANKS_LEVEL_FOR };
        let by_level = refill_time(rule, level, wanted).max(self.since.plus(outranks_for).since(now));
        if now < self.expires { by_estimate.min(by_level) } else { Nanos::ZERO }
    }

    /// The time until a search is sure to find `wanted` tokens. Unlike [`Self::time_for`], this does not count on tokens
    /// that only the level shows.
    pub fn retry_in(&self, rule: &Rule, wanted: Amount, granted: u64, level: Amount, now: Instant) -> Nanos {
        if now >= self.expires {
            return Nanos::ZERO;
        }
        let latest = self.time_for(rule, wanted, granted, level, now).plus(POSTPONED_MAX);
        refill_time(rule, self.estimate(rule, granted, now), wanted).min(latest)
    }

    fn estimate(&self, rule: &Rule, granted: u64, now: Instant) -> Amount {
        let refilled = rule.fill().refilled(rule.whole(), now.since(self.since));
        self.held + refilled - Amount::tokens(granted.saturating_sub(self.granted))
    }
}

/// The time in which the whole bucket refills from `held` to `wanted` tokens.
fn refill_time(rule: &Rule, held: Amount, wanted: Amount) -> Nanos {
    if held.covers(wanted) { Nanos::ZERO } else { rule.fill().time_for(rule.whole(), wanted - held) }
}

/// The whole tokens that the bucket refills within `MARGIN_REFILLED_WITHIN`.
fn tokens_soon(rule: &Rule) -> u64 {
    rule.fill().refilled(rule.whole(), MARGIN_REFILLED_WITHIN).floor().unsigned_abs()
}

/// How many tokens the slices must hold beyond a request's `need` before that request may search during a pause.
///
/// The margin is usually two tokens for each member. Most slices then reach a whole token by their own refill, and
/// grant without a message. The margin is smaller if it would take long to refill, or if slices would overflow.
///
/// A limit with a reserve has no margin, because a request with a high priority would wait for it too. Nor has a limit
/// with `max_delay`, which uses only a part of its capacity.
pub fn margin(rule: &Rule, members: u16, need: Amount) -> Amount {
    if !rule.spec().reserve.is_empty() || rule.spec().max_delay.is_some() {
        return Amount::ZERO;
    }
    let tokens = Amount::tokens((MARGIN_PER_MEMBER * u64::from(members)).min(tokens_soon(rule)));
    tokens.min((rule.whole() - need).scaled(1, 2)).max(Amount::ZERO)
}

/// The length of the pause after a denial: the time in which a slice with an equal share refills one token.
///
/// The pause is shortened so that the whole bucket refills no more than the [`margin`] during it. The bucket then does
/// not overflow, so a client that waits loses no tokens.
fn pause(rule: &Rule, members: u16, need: Amount) -> Nanos {
    let tokens = margin(rule, members, need).min(Amount::tokens(members.into()));
    rule.fill().time_for(rule.whole(), tokens).min(PAUSE_MAX)
}
