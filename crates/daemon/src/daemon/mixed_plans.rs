//! Finds the keys whose plans differ between limits that share those plans. That is usually a change which has reached
//! only some of the limits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use spillgate_core::internals::records::{Kind, Record, Records, Subject};
use spillgate_core::limit::{KeySettings, Limit, Limits};
use spillgate_core::time::Now;
use spillgate_responses::MixedPlans;

use crate::driver::Driver;

/// How many keys a finding names.
const EXAMPLES: usize = 3;
/// A search reads all settings. Its result is kept for this many times as long as it took.
const KEPT_FOR: u32 = 100;

/// Keeps the result of the last search.
#[derive(Default)]
pub(super) struct MixedPlanWatch(Mutex<Option<Search>>);

struct Search {
    /// What the search has read: the digest of the records, and the limits.
    input: (u64, Arc<Limits>),
    kept_until: Instant,
    found: Vec<MixedPlans>,
}

impl MixedPlanWatch {
    /// The keys that differ, for each pair of limits. The examples are whole keys.
    pub(super) fn all(&self, driver: &Driver) -> Vec<MixedPlans> {
        let limits = driver.limits();
        if limits.with_plans().count() < 2 {
            return Vec::new();
        }

        let records = driver.node().records();
        let digest = records.digest();
        let mut last = self.0.lock();
        let is_current = |last: &&mut Search| {
            let is_same = last.input.0 == digest && Arc::ptr_eq(&last.input.1, &limits);
            is_same || Instant::now() < last.kept_until
        };
        if let Some(last) = last.as_mut().filter(is_current) {
            return last.found.clone();
        }

        let begun = Instant::now();
        let found = search(records, &limits, driver.now());
        let took = begun.elapsed();
        // a quick search is always repeated, so that a change shows at once
        let kept_until = if took.as_millis() < 20 { begun } else { begun + took * KEPT_FOR };
        *last = Some(Search { input: (digest, limits), kept_until, found: found.clone() });
        found
    }
}

fn search(records: &Records, limits: &Limits, now: Now) -> Vec<MixedPlans> {
    let mut keys = BTreeMap::<[&str; 2], BTreeSet<String>>::new();
    for record in records.chunks().flatten() {
        let Some((limit, key, plan)) = plan_in(&record, limits, now) else { continue };

        for (name, other) in limits.iter().filter(|(name, other)| *name != limit && other.find_plan(&plan).is_some()) {
            let settings = records.get(Subject { kind: Kind::Settings, limit: name, key }, now);
            let settings = settings.and_then(|value| KeySettings::decode(&value.content)).unwrap_or_default();
            if differs(other, &settings, &plan) {
                keys.entry([limit.min(name), limit.max(name)]).or_default().insert(key.to_owned());
            }
        }
    }

    let finding = |(limits, keys): ([&str; 2], BTreeSet<String>)| MixedPlans {
        limits: limits.map(str::to_owned).into(),
        keys: keys.len(),
        examples: keys.into_iter().take(EXAMPLES).collect(),
    };
    keys.into_iter().map(finding).collect()
}

/// The limit, the key and the plan of a record with settings that apply.
fn plan_in<'l, 'r>(record: &'r Record, limits: &'l Limits, now: Now) -> Option<(&'l str, &'r str, String)> {
    let Subject { limit, key, .. } = record.subject().filter(|subject| subject.kind == Kind::Settings)?;
    let value = record.value().ok().filter(|value| value.applies_at(now.wall_millis()))?;
    Some((limits.find(limit)?.rule().limit(), key, KeySettings::decode(&value.content)?.plan?))
}

/// Whether a key with these `settings` under `limit` lacks `plan` there. A rate of its own is a choice.
fn differs(limit: &Limit, settings: &KeySettings, plan: &str) -> bool {
    match &settings.plan {
        Some(own) => !own.eq_ignore_ascii_case(plan),
        None => settings.rate.is_none() && settings.burst.is_none() && !limit.plan_inherits_rate(plan),
    }
}
