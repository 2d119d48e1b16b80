//! What a node remembers of an empty bucket, so that requests beyond the limit cause no search.
//!
//! A failed search has asked all peers, so it has shown how many tokens all slices hold. From then on, the node adds the
//! refill and subtracts the grants that it hears of. It searches again when that estimate has enough tokens. So the number
//! of searches follows the tokens that come back, and not the requests.
//!
//! The key's level can't serve as the estimate. Slices lose refill while they are full and while pieces are in transit,
//! and the level does not. So the level of a key that stays empty rises above what the slices hold.
//!
//! If the requests come to several nodes, each refusal also begins a [`pause`]. During the pause, a search waits for a
//! [`margin`] of further tokens. A refused request is told to retry after the pause. The earlier pauses of
//! other nodes have ended by then. Under a slow limit, the grants of peers extend a pause, because they show that the requests
//! go on. Otherwise pauses would often end at a node that sees few requests, and its searches would empty all slices.

use crate::amount::Amount;
use crate::gossip::REPORT_SLOW_WITHIN;
use crate::limit::Rule;
use crate::time::{Instant, Nanos};

/// See [`margin`]. With one token, a check far beyond 100/s causes 40 % more messages on ten nodes.
const MARGIN_PER_MEMBER: u64 = 2;
const MARGIN_REFILLED_WITHIN: Nanos = Nanos::from_secs(2);
/// The header `Retry-After` has whole seconds, so a pause up to this length does not change it.
const PAUSE_MAX: Nanos = Nanos::SECOND;
/// A key's requests come to several nodes if a peer has granted some within this time.
pub const SPREAD_WITHIN: Nanos = Nanos::from_secs(5);
/// An estimate expires when the bucket has refilled this many tokens for each member. Only a search lets the shares follow
/// the demand, so a node must search now and then. That raises the fairness of 15/s on ten nodes from 0.86 to 0.90.
const EXPIRES_AFTER_PER_MEMBER: u64 = 32;
/// For this long, an estimate holds against a level that has the tokens. The estimate may be the one that is wrong, because a
/// search misses pieces in transit, and peers may get a higher limit later than this node.
const OUTRANKS_LEVEL_FOR: Nanos = Nanos::from_secs(5);

/// An estimate of the tokens in all slices of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Throttle {
    /// When the search failed.
    since: Instant,
    expires: Instant,
    /// What all slices held at that time, less what peers have granted since then, plus all refunds.
    held: Amount,
    /// How many tokens this node had granted under the key at that time.
    granted: u64,
    /// Whether the requests came to several nodes. Otherwise this node soon has the whole share, and needs no pause.
    is_spread: bool,
    /// When the last request was refused, and the pause that began then.
    refused_at: Instant,
    pause: Nanos,
    paused_until: Instant,
}

impl Throttle {
    /// Begins with the tokens that a search has found `held` in all slices. This node has `granted` tokens so far.
    pub fn new(rule: &Rule, members: usize, held: Amount, granted: u64, is_spread: bool, now: Instant) -> Self {
        let expires = now.plus(rule.rate().time_for(EXPIRES_AFTER_PER_MEMBER * members as u64));
        Self { since: now, expires, held, granted, is_spread, refused_at: now, pause: Nanos::ZERO, paused_until: now }
    }

    /// Notes a peer's grant, or any refund if `amount` is negative.
    pub fn note_count(&mut self, amount: Amount) {
        self.held -= amount;
    }

    /// Notes that a peer has granted tokens. A pause that is under way begins anew from the time of that grant. That time is
    /// known only under a slow limit, whose grants are reported promptly. If a report takes over 100 ms, the pause ends that
    /// much later than the retry that a refused client was told.
    pub fn extend_pause(&mut self, rule: &Rule, now: Instant) {
        if rule.is_slow() && self.is_paused(now) {
            self.paused_until = self.paused_until.max(now.plus(self.pause.since(REPORT_SLOW_WITHIN.times(2))));
        }
    }

    /// Notes that a request for `need` tokens is refused, and returns the length of the pause that begins.
    pub fn note_refusal(&mut self, rule: &Rule, members: u16, need: Amount, now: Instant) -> Nanos {
        self.refused_at = now;
        self.pause = if self.is_spread { pause(rule, members, need) } else { Nanos::ZERO };
        self.paused_until = now.plus(self.pause);
        self.pause
    }

    pub const fn refused_at(&self) -> Instant {
        self.refused_at
    }

    pub fn is_paused(&self, now: Instant) -> bool {
        now < self.paused_until
    }

    /// The time until all slices together may hold `wanted`. This node has `granted` tokens so far, and the key has that `level`.
    /// Zero if the estimate has expired.
    pub fn time_for(&self, rule: &Rule, wanted: Amount, granted: u64, level: Amount, now: Instant) -> Nanos {
        let (fill, whole) = (rule.fill(), rule.whole());
        let time_from =
            |held: Amount| if held.covers(wanted) { Nanos::ZERO } else { fill.time_for(whole, wanted - held) };
        let held = self.held + fill.refilled(whole, now.since(self.since));
        let by_estimate = time_from(held - Amount::tokens(granted.saturating_sub(self.granted)));
        // the level of a limit with rare tokens hardly drifts
        let outranks_for = if tokens_soon(rule) == 0 { Nanos::ZERO } else { OUTRANKS_LEVEL_FOR };
        let by_level = time_from(level).max(self.since.plus(outranks_for).since(now));
        if now < self.expires { by_estimate.min(by_level) } else { Nanos::ZERO }
    }
}

/// The whole tokens that the bucket refills within `MARGIN_REFILLED_WITHIN`.
fn tokens_soon(rule: &Rule) -> u64 {
    rule.fill().refilled(rule.whole(), MARGIN_REFILLED_WITHIN).floor().unsigned_abs()
}

/// How many tokens the slices must hold beyond a request's `need` before that request may search during a pause.
///
/// With two tokens for each member, most slices reach a whole token by themselves, and grant without a message. The margin
/// is smaller if it would take long to refill, or if slices would overflow. A limit with a reserve has no margin, because a
/// request with a high priority would wait for it too. Nor has a limit with `max_delay`, which uses only a part of its
/// capacity.
pub fn margin(rule: &Rule, members: u16, need: Amount) -> Amount {
    if !rule.spec().reserve.is_empty() || rule.spec().max_delay.is_some() {
        return Amount::ZERO;
    }
    let tokens = Amount::tokens((MARGIN_PER_MEMBER * u64::from(members)).min(tokens_soon(rule)));
    tokens.min((rule.whole() - need).scaled(1, 2)).max(Amount::ZERO)
}

/// The length of a pause: the time in which an equal share refills a token. The bucket refills no more than the [`margin`] in
/// it, so a client that waits loses no tokens.
fn pause(rule: &Rule, members: u16, need: Amount) -> Nanos {
    let tokens = margin(rule, members, need).min(Amount::tokens(members.into()));
    rule.fill().time_for(rule.whole(), tokens).min(PAUSE_MAX)
}
