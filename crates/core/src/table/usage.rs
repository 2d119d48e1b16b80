//! Reads what a key has used.

use super::{Entry, Table};
use crate::cluster::view::KeyUsage;
use crate::model::decision::{CheckError, LimitRef};
use crate::model::time::Now;

impl Table {
    /// What a key has used, and under which rule. If `limit` names no plan, the plan of the key's last check applies.
    pub(crate) fn usage(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Result<KeyUsage, CheckError> {
        let last_plan = self.last_plan(limit, key, false, now);
        let limit = limit.or_plan(last_plan.as_deref());
        let id = self.key_id(limit, key);
        let mut shard = self.lock(id);
        let rule = shard.rule(id, limit, key, now)?.into_owned();
        let read = |entry: &Entry| {
            let whole = entry.rule().whole();
            let used = entry.rule().capacity().saturating_sub_signed(entry.levels(now).total.floor());
            (used, entry.wait_for_level(whole, now).max(entry.level().span_left(now)))
        };
        let id = if rule.is_concurrency() { id.of_slots() } else { id };
        let (used, reset_after) = shard.read(id, &rule, key, now, read).unwrap_or_default();
        let mut usage = KeyUsage { plan: rule.plan().map(|plan| plan.to_string()), rule, used, resets_at: None };
        usage.set_used(used, reset_after, now.wall);
        Ok(usage)
    }
}
