//! Rules that keep usage for billing, with the top-up and the stay of one period.

use std::sync::Arc;

use super::{Rule, StayNumber};
use crate::model::limit::fill::Fill;
use crate::model::limit::rate::CAPACITY_MAX;

impl Rule {
    /// How many ended periods of each key are kept.
    #[must_use]
    pub const fn history(&self) -> u8 {
        self.history
    }

    /// Whether usage under this rule is listed and kept for billing.
    ///
    /// That makes these differences, wherever it is asked:
    ///
    /// - The end of a period, a new calendar and a jump of the clock keep the usage, in an ended stay.
    /// - Peers get the key's text, and its grants are reported soon.
    /// - The key and its leases are saved in the log of usage, with their cells.
    /// - A full table evicts other keys first, and notes the usage that it loses.
    /// - A refund waits for its grant, and no central store reduces it. Memcached does not get the key.
    #[must_use]
    #[inline]
    pub const fn is_metered(&self) -> bool {
        self.history > 0
    }

    /// Whether the rule allows every request, and counts it. A metered rule does so if it is unlimited or a dry run.
    #[must_use]
    #[inline]
    pub const fn counts_all(&self) -> bool {
        self.counts_all
    }

    /// Returns a metered rule as a dry run, or as an enforced one. Any other rule stays as it is, and so does one with a
    /// rate of 0, which counts only as a dry run.
    pub(crate) fn with_metered_dry_run(self: Arc<Self>, is_dry_run: bool) -> Arc<Self> {
        if !self.is_metered() || self.spec.rate.is_blocked() || self.spec.enforce != is_dry_run {
            return self;
        }
        Arc::new(self.plain().with_enforce(!is_dry_run)).with_extra(self.extra())
    }

    /// For a metered rule with a rate of 0, returns the same rule as a dry run. Returns `None` for any other rule.
    ///
    /// A rule with a rate of 0 counts nothing. Its dry run has the same plan and periods, and does count.
    pub(crate) fn for_counting(&self) -> Option<Arc<Self>> {
        if !self.is_metered() || self.has_counts() {
            return None;
        }
        Some(Arc::new(self.with_enforce(false)))
    }

    /// The tokens of a period that the price covers, without a top-up. `None` if they are unlimited.
    #[must_use]
    pub fn included(&self) -> Option<u64> {
        if self.spec.rate.is_unlimited() {
            return self.spec.included;
        }
        let capacity = self.capacity - self.extra();
        Some(self.spec.included.map_or(capacity, |included| included.min(capacity)))
    }

    /// Returns a metered rule with these [included](crate::limit::RuleSpec::included) tokens.
    pub(crate) fn with_included(self: Arc<Self>, included: Option<u64>) -> Arc<Self> {
        if !self.is_metered() || self.spec.included == included {
            return self;
        }
        let mut plain = Self::clone(self.plain());
        plain.spec.included = included;
        Arc::new(plain).in_place_of(&self)
    }

    /// The tokens of a top-up that the capacity includes.
    #[must_use]
    pub fn extra(&self) -> u64 {
        self.plain.as_ref().map_or(0, |rule| self.capacity - rule.capacity)
    }

    /// Identifies the *stay* that the rule belongs to: one of the times that a metered key has been in a period.
    ///
    /// That is usually the first. Suppose that a key gets another billing day, so that its tokens move to the new period.
    /// If the change is undone, the key begins a second stay in the old period. A reset also begins a stay.
    pub(crate) const fn stay(&self) -> StayNumber {
        self.stay
    }

    /// Returns this rule without the top-up and the stay, which both apply to only one period of one key.
    #[must_use]
    #[inline]
    pub fn plain(self: &Arc<Self>) -> &Arc<Self> {
        self.plain.as_ref().unwrap_or(self)
    }

    /// This rule with a top-up of `extra` tokens, in place of any other. Only a metered rate can have a top-up.
    pub(crate) fn with_extra(self: &Arc<Self>, extra: u64) -> Arc<Self> {
        self.for_period(extra, self.stay)
    }

    pub(crate) fn with_stay(self: &Arc<Self>, stay: StayNumber) -> Arc<Self> {
        self.for_period(self.extra(), stay)
    }

    /// This rule with the top-up and the stay of `other`.
    pub(crate) fn in_place_of(self: &Arc<Self>, other: &Self) -> Arc<Self> {
        self.for_period(other.extra(), other.stay)
    }

    fn for_period(self: &Arc<Self>, extra: u64, stay: StayNumber) -> Arc<Self> {
        let rule = self.plain();
        let extra = if self.rate().is_blocked_or_unlimited() { 0 } else { extra };
        if extra == self.extra() && stay == self.stay {
            return Arc::clone(self);
        }
        let is_plain = extra == 0 && stay == StayNumber::FIRST;
        if is_plain || !rule.is_metered() {
            return Arc::clone(rule);
        }
        debug_assert!(rule.plain.is_none(), "a plain rule has no top-up and no stay");
        let mut own = Self { stay, plain: Some(Arc::clone(rule)), ..Self::clone(rule) };
        if extra > 0 {
            own.capacity = rule.capacity.saturating_add(extra).min(CAPACITY_MAX);
            own.spec.rate = rule.rate().with_tokens(own.capacity);
            own.fill = Fill::new(own.capacity, own.spec.rate);
        }
        Arc::new(own)
    }
}
