//! Refunds that have overtaken their grants.
//!
//! Such a refund does not fit into a bucket. The excess is kept as credit, which pays for the grant when that arrives. A
//! window needs no credit, because the usage of a part can be negative.

use super::level::DELAY_MAX;
use crate::model::amount::Amount;
use crate::model::time::Instant;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Credit {
    tokens: Amount,
    /// When the last of these tokens arrived.
    arrived: Instant,
}

impl Credit {
    pub fn is_empty(self) -> bool {
        self.tokens == Amount::ZERO
    }

    /// The tokens whose grants may still arrive.
    pub fn tokens(self, now: Instant) -> Amount {
        if now.since(self.arrived) < DELAY_MAX { self.tokens } else { Amount::ZERO }
    }

    pub fn add(&mut self, tokens: Amount, now: Instant) {
        *self = Self { tokens: self.tokens(now) + tokens, arrived: now };
    }

    /// Pays up to `amount` of a grant, and returns the rest.
    pub fn pay(&mut self, amount: Amount, now: Instant) -> Amount {
        let paid = self.tokens(now).min(amount);
        self.tokens -= paid;
        amount - paid
    }
}
