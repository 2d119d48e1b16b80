//! What one central bucket would hold of a key whose requests this node has denied.
//!
//! A denial counts toward a ban only if a central limiter would have made it too. The key's level can't tell that by
//! itself. Slices lose some refill, so the level of a key that stays empty drifts upward, and would excuse each denial.
//! A central bucket does not drift, because it grants those tokens. So the denied requests are subtracted here.

use crate::amount::Amount;
use crate::limit::Rule;
use crate::time::{Instant, Nanos};

/// A key keeps pushing while its denials at one node follow each other within this time.
const PUSHING_WITHIN: Nanos = Nanos::from_secs(10);

/// An upper bound of the tokens in a central bucket. It lacks the requests that other nodes have denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CentralLevel {
    /// When this node last denied a request.
    denied_at: Instant,
    /// The tokens that were left then, less what peers have granted since, plus all refunds.
    left: Amount,
    /// How many tokens this node had granted under the key at that time.
    granted: u64,
    /// Whether a central bucket would have denied a request. That holds for as long as the key keeps pushing.
    is_exceeded: bool,
}

impl CentralLevel {
    /// The state before a denial at `now`, if it was `earlier` after the last one. `level` is the key's level, and
    /// `granted` the tokens that this node has granted for the key so far.
    pub fn after(earlier: Option<Self>, rule: &Rule, level: Amount, granted: u64, now: Instant) -> Self {
        let new = Self { denied_at: now, left: level, granted, is_exceeded: false };
        let Some(earlier) = earlier else { return new };
        let refilled = rule.fill().refilled(rule.whole(), now.since(earlier.denied_at));
        let left = earlier.left + refilled - Amount::tokens(granted.saturating_sub(earlier.granted));
        let is_exceeded = earlier.is_exceeded && now.since(earlier.denied_at) < PUSHING_WITHIN;
        Self { left: left.min(level), is_exceeded, ..new }
    }

    /// Takes the `cost` of a denied request, which a central bucket grants at the level `needed`. `has_tokens` says
    /// whether the key's level covered it. Returns whether the key has exceeded its limit.
    pub fn take(&mut self, cost: u64, needed: Amount, has_tokens: bool) -> bool {
        if has_tokens && self.left.covers(needed) {
            self.left -= Amount::tokens(cost);
        } else {
            self.is_exceeded = true;
        }
        self.is_exceeded
    }

    /// Subtracts a peer's grant. A negative `amount` is a refund.
    pub fn note_count(&mut self, amount: Amount) {
        self.left -= amount;
    }
}
