//! Reads what a key has used.

use std::sync::Arc;

use super::Shard;
use crate::decision::{CheckError, LimitRef};
use crate::key::KeyId;
use crate::time::{Nanos, Now};
use crate::view::KeyUsage;

impl Shard {
    /// What a key has used, and under which rule. `id` is the key's hash.
    pub fn usage(&mut self, id: KeyId, limit: LimitRef<'_>, key: &str, now: Now) -> Result<KeyUsage, CheckError> {
        let last_plan = self.last_plan(id, limit);
        let limit = limit.or_plan(last_plan.as_deref());
        let rule = self.catalog.rule(limit, key, now)?.into_owned();
        let plan = self.catalog.plan_of(&rule, key, now);
        let mut usage = KeyUsage { rule: Arc::clone(&rule), plan, used: 0, resets_at: None };
        let mut reset_after = Nanos::ZERO;
        let id = if rule.is_concurrency() { id.of_slots() } else { id };
        if let Some(known) = self.index_of(id) {
            let index = if rule.rate().is_fixed() { known } else { self.locate(id, limit, key, now)? };
            let entry = self.at(index, now);
            usage.used = entry.rule.capacity().saturating_sub_signed(entry.levels(now).total.floor());
            let whole = entry.rule.whole();
            reset_after = entry.known().wait_for(&entry.rule, whole, now, whole).max(entry.window_left(now));
        }
        usage.set_used(usage.used, reset_after, now.wall);
        Ok(usage)
    }
}
