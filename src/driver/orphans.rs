//! Finds the keys whose limit or plan does not exist.

use std::collections::BTreeMap;

use super::Driver;
use crate::responses::Orphans;

impl Driver {
    /// The missing limits under which keys have settings or metered usage, and the missing plans that settings name.
    pub(crate) fn orphans(&self) -> Vec<Orphans> {
        let limits = self.limits();
        let mut found: BTreeMap<(String, Option<String>), (usize, usize)> = BTreeMap::new();
        for ((name, plan), keys) in self.node().records().keys_by_plan() {
            let missing_plan = match (limits.find(&name), plan) {
                (None, _) => None,
                (Some(limit), Some(plan)) if limit.find_plan(&plan).is_none() => Some(plan),
                _ => continue,
            };
            found.entry((name, missing_plan)).or_default().0 += keys;
        }
        let orphans = |((limit, plan), (with_settings, with_usage))| Orphans { limit, plan, with_settings, with_usage };
        found.into_iter().map(orphans).collect()
    }
}
