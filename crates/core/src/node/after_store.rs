//! The node's part of a request that has first gone to a central store. The daemon and the simulator both call these.
//!
//! In each call, `stored` is the store's result. With `None`, the store has failed or was not asked. The node then carries
//! the request out by itself, and owes it to a store that should have decided.

use super::{Node, Outbox};
use crate::model::decision::{Check, CheckError, Decision, LimitRef, Refunded};
use crate::model::time::Now;
use crate::store::{Settlement, StoreOp, StoreResult};

/// [`Node::refund`] or [`Node::refund_known`].
pub type RefundCall = fn(&Node, LimitRef<'_>, &str, u64, Now) -> Result<Refunded, CheckError>;

#[doc(hidden)]
impl Node {
    /// See [`Self::charge`].
    pub fn finish_charge(
        &self,
        check: &Check<'_>,
        stored: Option<StoreResult>,
        now: Now,
    ) -> Result<(Decision, i64), CheckError> {
        if let Some(stored) = stored {
            let result = self.with_own_usage(check, stored, now);
            return Ok((result.decision, result.level.floor() as i64));
        }
        let charged = self.charge(check.limit, check.key, check.cost, now)?;
        self.owe(check, StoreOp::Charge, now);
        Ok(charged)
    }

    /// See [`Self::count_denied`].
    pub fn finish_denied(
        &self,
        check: &Check<'_>,
        denied: &Decision,
        stored: Option<StoreResult>,
        now: Now,
    ) -> Result<Decision, CheckError> {
        if let Some(stored) = stored {
            return Ok(self.with_own_usage(check, stored, now).decision.after_denial(denied, check.cost));
        }
        let decision = self.count_denied(check, denied, now)?;
        self.owe(check, StoreOp::Charge, now);
        Ok(decision)
    }

    /// Gives back what the store has given back, or the whole cost if the store lacks some counts.
    pub fn finish_refund(
        &self,
        refund: RefundCall,
        check: &Check<'_>,
        stored: Option<StoreResult>,
        now: Now,
    ) -> Result<Refunded, CheckError> {
        let refund = |cost| refund(self, check.limit, check.key, cost, now);
        let Some(stored) = stored else {
            let done = refund(check.cost)?;
            self.owe(&Check { cost: done.refunded, ..*check }, StoreOp::Refund, now);
            return Ok(done);
        };
        if !self.store_has_all_counts() {
            return refund(check.cost);
        }
        // a refund of nothing must not make its plan the key's
        if stored.refunded > 0 {
            refund(stored.refunded)?;
        }
        Ok(refunded(&stored))
    }

    /// See [`Self::reset`].
    pub fn finish_reset(
        &self,
        check: &Check<'_>,
        stored: Option<StoreResult>,
        now: Now,
    ) -> Result<Refunded, CheckError> {
        if let Some(stored) = stored {
            self.note_reset(check.limit, check.key, now);
            return Ok(refunded(&stored));
        }
        let done = self.reset(check.limit, check.key, now)?;
        self.owe(check, StoreOp::Reset, now);
        Ok(done)
    }

    /// Books a settlement from [`Self::take_settlements`].
    pub fn finish_settlement(&self, of: &Settlement, stored: Option<StoreResult>, now: Now, outbox: &mut impl Outbox) {
        let refunded = self.book_settlement(of, stored.as_ref(), now, outbox);
        let is_owed = stored.is_none() && self.limiter.store_decides();
        if is_owed && let Some(store) = self.store() {
            store.note_settled_without(of, refunded, now);
        }
    }

    /// Whether the store's counts are complete. They are not while other nodes decide by themselves.
    #[must_use]
    pub fn store_has_all_counts(&self) -> bool {
        self.store().is_none_or(|store| !store.status().shares)
    }

    /// Adds the tokens that only this node knows to be used.
    fn with_own_usage(&self, check: &Check<'_>, mut result: StoreResult, now: Now) -> StoreResult {
        if self.store_has_all_counts() {
            return result;
        }
        let more = self.usage(check.limit, check.key, now).map_or(0, |own| own.used.saturating_sub(result.used));
        result.level -= more as f64;
        result.decision.used += more;
        result.decision.remaining = result.decision.remaining.saturating_sub(more);
        result
    }

    fn owe(&self, check: &Check<'_>, op: StoreOp, now: Now) {
        if self.limiter.store_decides()
            && let Some(store) = self.store()
        {
            store.note_done_without(check, op, now);
        }
    }
}

const fn refunded(result: &StoreResult) -> Refunded {
    Refunded { refunded: result.refunded, capacity: result.decision.capacity, remaining: result.decision.remaining }
}
