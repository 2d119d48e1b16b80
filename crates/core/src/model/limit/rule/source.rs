//! Why a rule applies to its key.

use std::sync::Arc;

use super::Rule;

/// Why a configured rule applies to a key: because of a plan, an override or the key's settings.
///
/// A node may know a key only by its hash. The source lets that node find the key's rule among its own limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleSource {
    /// The plan that the request has named.
    pub(crate) asked_plan: Option<Arc<str>>,
    /// A hash of the pattern of the override that applies.
    pub(crate) pattern: Option<u64>,
    /// The key's encoded settings.
    pub(crate) settings: Option<Arc<[u8]>>,
    /// Whether it is unknown why the rule applies.
    ///
    /// This is the case for a rule that a snapshot has without its source, and that matches none of the limit's rules. The
    /// flag is kept in later snapshots and in messages to peers.
    pub(crate) is_unknown: bool,
}

impl Rule {
    /// Returns this rule with its source, and with the plan whose rate it has.
    pub(in crate::model::limit) fn chosen_by(self, source: RuleSource, plan: Option<Arc<str>>) -> Self {
        Self { source, plan, ..self }
    }

    /// Why this rule applies to its key.
    #[inline]
    pub(crate) const fn source(&self) -> &RuleSource {
        &self.source
    }

    /// The plan whose rate this is, whether a request or the key's settings have named it.
    #[must_use]
    pub const fn plan(&self) -> Option<&Arc<str>> {
        self.plan.as_ref()
    }

    /// The plan that a request must name to get this rule.
    #[must_use]
    #[inline]
    pub const fn asked_plan(&self) -> Option<&Arc<str>> {
        self.source.asked_plan.as_ref()
    }
}
