//! Keeps a lower rate from locking a key out.
//!
//! A change of the rule keeps the used tokens. From 6000/m to 60/m, a key that has used half would then be in debt for 49
//! minutes. So if a change leaves a bucket in debt, the usage from before it *lapses* when the old bucket would have been
//! full. Nothing is forgiven until then, so changing back gains no tokens.
//!
//! Each node does this by itself. Its updates tell the peers what is missing without the tokens that will lapse.

use super::level::error_max;
use super::{Entry, Flag};
use crate::crdt::CellUpdate;
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos, Now};

/// Tokens that a bucket gets back all at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lapse {
    pub at: Instant,
    /// What the level gets.
    pub tokens: Amount,
}

impl Lapse {
    /// Shortens the `wait` for an amount. `wait_with_lapse` is the wait for that amount less the lapsing tokens.
    pub fn shorten(self, wait: Nanos, wait_with_lapse: Nanos, now: Now) -> Nanos {
        wait.min(wait_with_lapse.max(self.at.since(now.at)))
    }
}

/// The tokens that the bucket of `to` gets back while that of `from` gets `tokens`.
pub(super) fn in_same_time(tokens: Amount, from: &Rule, to: &Rule) -> Amount {
    to.fill().refilled(to.whole(), from.fill().time_for(from.whole(), tokens))
}

impl Entry {
    #[inline]
    pub fn lapse(&self) -> Option<Lapse> {
        if self.flags.has(Flag::MoreGauges) { self.cold()?.lapse.as_deref().copied() } else { None }
    }

    /// The tokens that are missing from the level, and will lapse.
    pub fn lapsing(&self) -> Amount {
        self.lapse().map_or(Amount::ZERO, |lapse| lapse.tokens)
    }

    /// The same part lapses of what each slice lacks. So it does not matter how the slices have passed the debt around.
    pub(super) fn lapsing_in_slice(&self, now: Now) -> Amount {
        let own = self.slice.capacity(&self.rule) - self.slice.level(&self.rule, now);
        let missing = self.missing(now);
        let lasting = missing - self.lapsing();
        if lasting <= Amount::SLACK {
            return own;
        }
        own - Amount::from_f64(lasting.as_f64() * (own.as_f64() / missing.as_f64()))
    }

    pub(super) fn set_lapse(&mut self, lapse: Option<Lapse>) {
        let lapse = lapse.filter(|lapse| lapse.tokens > Amount::SLACK && !self.rule.algorithm().windowed());
        if lapse != self.lapse() {
            self.cold_mut().lapse = lapse.map(Box::new);
            self.note_gauges();
        }
    }

    /// Shortens the `wait` until the level is `amount`.
    #[inline(never)]
    pub(super) fn shorten_by_lapse(&self, wait: Nanos, amount: Amount, now: Now) -> Nanos {
        let whole = self.rule.whole();
        match self.lapse() {
            Some(lapse) if amount <= whole && self.stored().is_none() => {
                lapse.shorten(wait, self.level.wait_for(&self.rule, whole, now, amount - lapse.tokens), now)
            }
            _ => wait,
        }
    }

    /// Lets `tokens` lapse `after` that time.
    pub fn restore_lapse(&mut self, tokens: Amount, after: Nanos, now: Now) {
        self.set_lapse(Some(Lapse { at: now.at.plus(after), tokens }));
        self.shrink_lapse(now);
        self.lapse_if_due(now);
    }

    /// If a bucket is in debt, lets all its usage be gone `after` that time.
    pub(super) fn fill_within(&mut self, after: Nanos, now: Now) {
        let missing = self.missing(now);
        if self.rule.algorithm().windowed() || self.rule.whole().covers(missing) {
            return self.set_lapse(None);
        }

        let tokens = missing - self.rule.fill().refilled(self.rule.whole(), after);
        self.set_lapse(Some(Lapse { at: now.at.plus(after), tokens }));
    }

    /// Must follow the late arrival of tokens that were granted under a higher rate. If they leave the bucket in debt, it
    /// is full once it has refilled `lasting` tokens.
    pub(super) fn let_rest_lapse(&mut self, lasting: Amount, now: Now) {
        let missing = self.missing(now);
        if !self.rule.whole().covers(missing) && missing - lasting > self.lapsing() {
            let at = now.at.plus(self.rule.fill().time_for(self.rule.whole(), lasting));
            self.set_lapse(Some(Lapse { at, tokens: missing - lasting }));
        }
    }

    /// Must follow a peer's `update` that has `added` tokens to a bucket's usage. `of` is the peer's rule.
    pub(super) fn follow_lapse_of_peer(&mut self, update: &CellUpdate, of: &Rule, added: Amount, now: Now) {
        if of.algorithm().windowed() || self.rule.whole().covers(self.missing(now)) {
            return;
        }

        let at_peer = in_same_time(update.missing, of, &self.rule);
        let has_higher_rate = at_peer + Amount::TOKEN < update.missing;
        let lasting = self.missing(now) - self.lapsing() - added;
        // without a lapse, a peer lacks all that it has just granted
        let has_lapse = added > at_peer + error_max(&self.rule);
        let is_behind = self.lapse().is_some() && lasting + added > at_peer + Amount::TOKEN;
        if has_higher_rate || has_lapse || is_behind {
            self.let_rest_lapse(lasting.max(at_peer), now);
        }
    }

    /// Must follow a refund. Refunded tokens must not come back a second time.
    pub(super) fn shrink_lapse(&mut self, now: Now) {
        let Some(lapse) = self.lapse() else { return };
        let tokens = self.missing(Now { at: lapse.at.max(now.at), ..now });
        if tokens < lapse.tokens {
            self.set_lapse(Some(Lapse { tokens, ..lapse }));
        }
    }

    pub(super) fn lapse_if_due(&mut self, now: Now) {
        let Some(lapse) = self.lapse().filter(|lapse| lapse.at <= now.at) else { return };
        self.slice.give_back(&self.rule, now, self.lapsing_in_slice(now));
        self.set_lapse(None);

        let whole = self.rule.whole();
        self.level.give_back(&self.rule, whole, now, lapse.tokens);
        let cold = self.shared.as_mut().and_then(|shared| shared.cold.as_mut());
        if let Some(next) = cold.and_then(|cold| cold.division.level_mut()) {
            next.give_back(&self.rule, whole, now, lapse.tokens);
        }

        self.forget_search_results();
    }
}
