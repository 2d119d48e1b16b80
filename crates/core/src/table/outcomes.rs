//! Corrects the statistics where the driver knows more about a request's outcome than its check shows.

use super::Table;
use crate::decision::{Check, Decision, Reason};
use crate::limit::TALLY_OTHER;
use crate::time::Now;

impl Table {
    /// Counts a denial that no check has counted: one by the ban of a network, or after a peek.
    pub fn count_denial(&self, check: &Check<'_>, reason: Reason, is_enforced: bool) {
        let mut shard = self.lock(self.key_id(check.limit, check.key));
        if let Ok((rule, _)) = shard.catalog.asked_rule(check.limit, check.key) {
            let tally = shard.catalog.tally(rule);
            shard.tallies.deny(tally, reason, is_enforced);
        }
    }

    /// Counts a `denied` check under an inline rule as allowed, because its caller only wants the count.
    pub fn retract_denial(&self, check: &Check<'_>, denied: &Decision, now: Now) {
        let id = self.key_id(check.limit, check.key);
        let mut shard = self.lock(id);
        shard.tallies.undo(TALLY_OTHER, denied.reason, !denied.allowed);
        shard.tallies.allow(TALLY_OTHER, denied.cost);

        if let Some(entry) = shard.find_untouched(id) {
            let allowed = Decision { allowed: true, reason: None, ..*denied };
            entry.denials.note(&entry.rule, &allowed, denied.reason, now.at);
        }
    }
}
