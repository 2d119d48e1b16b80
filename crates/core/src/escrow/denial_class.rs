//! What one central bucket would hold of a key whose requests this node has denied.
//!
//! A denial counts toward a ban only if a central limiter would have made it too. The key's level can't tell that by
//! itself. Slices lose some refill, so the level of a key that stays empty drifts upward, and would excuse each denial.
//! A central bucket does not drift, because it grants those tokens. So the denied requests are subtracted here.
//! A window is taken for a bucket with the same rate.

use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos};

/// A key keeps pushing while its denials at one node follow each other within this time.
const PUSHING_WITHIN: Nanos = Nanos::from_secs(10);

/// Whether one central limiter would have made a denial too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DenialClass {
    /// It would have allowed the request.
    Wrong,
    /// The key lacks tokens, but perhaps only because its earlier requests have waited, and were counted late.
    Doubtful,
    /// The key has exceeded its limit.
    Justified,
}

/// An upper bound of the tokens in a central bucket. It lacks the requests that other nodes have denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CentralLevel {
    /// When this node last denied a request.
    denied_at: Instant,
    /// The tokens that were left then, less what peers have granted since, plus all refunds.
    left: Amount,
    /// How many tokens this node had granted under the key at that time.
    granted: u64,
    /// The highest class so far. It holds for as long as the key keeps pushing.
    class: DenialClass,
    /// See [`Self::is_flooded`].
    flooded_until: Instant,
}

impl CentralLevel {
    /// The state before a denial at `now`, if it was `earlier` after the last one. `level` is the key's level, and
    /// `granted` the tokens that this node has granted for the key so far.
    pub fn after(earlier: Option<Self>, rule: &Rule, level: Amount, granted: u64, now: Instant) -> Self {
        let new =
            Self { denied_at: now, left: level, granted, class: DenialClass::Wrong, flooded_until: Instant::START };
        let Some(earlier) = earlier else { return new };
        let refilled = rule.fill().refilled(rule.whole(), now.since(earlier.denied_at));
        let left = earlier.left + refilled - Amount::tokens(granted.saturating_sub(earlier.granted));
        let class = if now.since(earlier.denied_at) < PUSHING_WITHIN { earlier.class } else { new.class };
        Self { left: left.min(level), class, flooded_until: earlier.flooded_until, ..new }
    }

    /// Takes the `cost` of a denied request, which a central bucket grants at the level `needed`, and classifies it.
    ///
    /// `by_level` is the class by the key's level alone. `slack` is the most by which late counts have lowered it.
    pub fn spend(&mut self, cost: u64, needed: Amount, slack: Amount, by_level: DenialClass) -> DenialClass {
        let by_denials = if self.left.covers(needed) {
            DenialClass::Wrong
        } else if (self.left + slack).covers(needed) {
            DenialClass::Doubtful
        } else {
            DenialClass::Justified
        };
        let class = by_level.max(by_denials);
        if class != DenialClass::Justified {
            self.left -= Amount::tokens(cost);
        }
        if by_level != DenialClass::Wrong && self.is_flooded(self.denied_at) {
            self.flooded_until = self.denied_at.plus(PUSHING_WITHIN);
        }
        self.class = self.class.max(class);
        self.class
    }

    /// Notes that a caller has run into its timeout.
    pub fn note_timeout(&mut self) {
        if self.class != DenialClass::Wrong {
            self.flooded_until = self.denied_at.plus(PUSHING_WITHIN);
        }
    }

    /// Whether the key keeps running out of tokens, and has passed its limit through its callers' timeouts.
    pub fn is_flooded(&self, now: Instant) -> bool {
        now < self.flooded_until
    }

    /// Subtracts a peer's grant. A negative `amount` is a refund.
    pub fn note_count(&mut self, amount: Amount) {
        self.left -= amount;
    }
}
