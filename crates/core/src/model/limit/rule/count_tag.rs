//! Which of a key's counts a rule uses.

use std::sync::Arc;

use super::Rule;
use crate::model::key::fnv;

impl Rule {
    /// Identifies which of a key's counts the rule uses. It is 0 for the key's main count.
    ///
    /// A plan that a request names has a separate count if its windows have another length than those of the main
    /// count. For example, a monthly plan under a daily limit has one.
    #[inline]
    #[must_use]
    pub const fn count_tag(&self) -> u64 {
        self.count_tag
    }

    /// The [`Self::count_tag`] that this rule gets if it needs a separate count.
    ///
    /// The tag is a hash of the period's length, so plans with equally long periods share a count. It is never 0.
    pub(crate) fn period_tag(&self) -> u64 {
        let periods = self.spec.periods();
        fnv(periods.months().into(), periods.period().0.to_le_bytes()) | 1
    }

    pub(crate) fn with_count_tag(&self, count_tag: u64) -> Self {
        let plain = self.plain.as_ref().map(|rule| Arc::new(rule.with_count_tag(count_tag)));
        Self { count_tag, plain, ..self.clone() }
    }

    /// Returns this rule with the [`Self::count_tag`] of `other`.
    ///
    /// Peers find a count by the tag of the rule in a message. So all rules that one count has had must carry the same
    /// tag.
    pub(crate) fn with_tag_of(self: &Arc<Self>, other: &Self) -> Arc<Self> {
        if self.count_tag == other.count_tag {
            Arc::clone(self)
        } else {
            Arc::new(self.with_count_tag(other.count_tag))
        }
    }
}
