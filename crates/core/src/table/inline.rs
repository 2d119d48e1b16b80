//! Finds the rules that requests have defined, for a caller that knows only a limit's name.

use std::sync::Arc;

use super::{Entry, Table};
use crate::model::limit::{Algorithm, Origin, Rule};

impl Table {
    /// The rule under which `key` was last counted at any node, as long as the key has an entry.
    #[must_use]
    pub fn inline_rule_of(&self, limit: &str, key: &str) -> Option<Arc<Rule>> {
        let id = self.hash(limit, Origin::Inline, key).main_count();
        self.lock(id).entry(id).map(|entry| Arc::clone(entry.rule()))
    }

    /// The rule of any key under the same limit as `like`.
    #[must_use]
    pub fn any_inline_rule(&self, like: &Rule) -> Option<Arc<Rule>> {
        let limit = like.limit_id();
        let shard = self.each_shard().find(|shard| shard.eviction.has_keys_of(limit))?;

        let mut entries = shard.entries.all().iter().filter(|entry| entry.rule().limit_id() == limit);
        entries.find(|entry| !may_count_denials(entry)).map(|entry| Arc::clone(entry.rule()))
    }
}

/// Whether the entry may be the hidden counter for an automatic ban, which has an inline rule too.
fn may_count_denials(entry: &Entry) -> bool {
    entry.text().is_none() && entry.rule().algorithm() == Algorithm::ExpiringCounter && !entry.rule().is_sliced()
}
