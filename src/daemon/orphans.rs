//! Finds and logs the keys whose limit or plan does not exist.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use spillgate_core::limit::{Limit, Limits};

use crate::driver::Driver;
use crate::responses::Orphans;

/// How often the usage under a missing limit is counted again, because it ends with its periods.
const COUNT_EVERY: Duration = Duration::from_secs(30);
/// How long a change is reported whose effect on the keys can't be seen in the table afterwards.
const REPORTED_FOR: Duration = Duration::from_secs(24 * 3600);

/// The name of a limit, and of its plan if that is what is missing.
type Missing = (String, Option<String>);

/// How many keys refer to a missing limit or plan.
#[derive(Default)]
struct AffectedKeys {
    with_settings: usize,
    with_usage: usize,
}

/// Knows the missing limits under which keys have settings or metered usage, and the missing plans that settings name.
pub(super) struct OrphanWatch {
    driver: Driver,
    /// For each missing limit, the keys with usage. It is kept, because counting them reads the whole table.
    with_usage: RwLock<BTreeMap<String, usize>>,
    /// For each limit that is no longer metered, and each removed plan that requests named: the keys that had usage, and when.
    changed: RwLock<BTreeMap<Missing, (usize, Instant)>>,
    last: Mutex<Option<Scan>>,
}

/// The last call of [`OrphanWatch::scan`].
struct Scan {
    at: Instant,
    /// The run whose table was read.
    run: Option<u64>,
    logged: BTreeSet<Missing>,
}

impl OrphanWatch {
    pub(super) fn new(driver: Driver) -> Self {
        Self { driver, with_usage: RwLock::default(), changed: RwLock::default(), last: Mutex::default() }
    }

    /// The limits and plans that are missing now. This does not scan the table of keys.
    pub(super) fn all(&self) -> Vec<Orphans> {
        let limits = self.driver.limits();
        let mut found: BTreeMap<Missing, AffectedKeys> = BTreeMap::new();
        for ((name, plan), keys) in self.driver.node().records().keys_by_plan() {
            let missing_plan = match (limits.find(&name), plan) {
                (None, _) => None,
                (Some(limit), Some(plan)) if limit.find_plan(&plan).is_none() => Some(plan),
                _ => continue,
            };
            found.entry((name, missing_plan)).or_default().with_settings += keys;
        }

        for (name, keys) in self.with_usage.read().iter() {
            found.entry((name.clone(), None)).or_default().with_usage = *keys;
        }
        for (missing, (keys, _)) in self.changed.read().iter().filter(|(_, (_, at))| at.elapsed() < REPORTED_FOR) {
            found.entry(missing.clone()).or_default().with_usage = *keys;
        }

        let orphans = |((limit, plan), AffectedKeys { with_settings, with_usage }): (Missing, _)| {
            let unmetered = plan.is_none() && limits.find(&limit).is_some();
            Orphans { limit, plan, with_settings, with_usage, unmetered }
        };
        found.into_iter().map(orphans).collect()
    }

    /// Counts the keys whose usage loses its metering or its plan under the `new` limits. Call this before they are in force.
    pub(super) fn note_change(&self, new: &Limits) {
        self.changed.write().retain(|(name, plan), _| is_lost(new, name, plan.as_deref()));

        let old = self.driver.limits();
        let was_metered = |name: &str| old.find(name).is_some_and(|limit| limit.rule().is_metered());
        let may_lose = |(name, limit): (&str, &Limit)| {
            was_metered(name)
                && (is_lost(new, name, None) || limit.plans().any(|(plan, _)| is_lost(new, name, Some(plan))))
        };
        if !old.iter().any(may_lose) {
            return;
        }

        for (name, by_plan) in
            self.driver.node().table().metered_keys().into_iter().filter(|(name, _)| was_metered(name))
        {
            let all = (None, by_plan.values().sum());
            let named = by_plan.iter().filter_map(|(plan, keys)| Some((Some(plan.as_deref()?.to_owned()), *keys)));
            let lost = named.chain([all]).filter(|(plan, _)| is_lost(new, &name, plan.as_deref()));
            self.changed.write().extend(lost.map(|(plan, keys)| ((name.clone(), plan), (keys, Instant::now()))));
        }
    }

    /// Reads the table, and logs what has gone missing since the last call. Call this after the limits have changed.
    pub(super) fn scan(&self) {
        let mut last = self.last.lock();
        let run = self.run();
        let limits = self.driver.limits();
        let missing =
            self.driver.node().table().metered_keys().into_iter().filter(|(name, _)| limits.find(name).is_none());
        *self.with_usage.write() = missing.map(|(name, by_plan)| (name, by_plan.values().sum())).collect();

        let mut logged = BTreeSet::new();
        for orphans in self.all() {
            let missing = (orphans.limit.clone(), orphans.plan.clone());
            if !last.as_ref().is_some_and(|last| last.logged.contains(&missing)) {
                tracing::warn!("{orphans}");
            }
            logged.insert(missing);
        }
        *last = Some(Scan { at: Instant::now(), run, logged });
    }

    /// Scans again if the node has got another table from its cluster, or if the numbers of keys with usage are old.
    pub(super) fn scan_if_due(&self) {
        let is_old = |last: &Scan| last.at.elapsed() >= COUNT_EVERY && !self.with_usage.read().is_empty();
        if self.last.lock().as_ref().is_none_or(|last| last.run != self.run() || is_old(last)) {
            self.scan();
        }
    }

    fn run(&self) -> Option<u64> {
        self.driver.node().origin().map(|origin| origin.run)
    }
}

/// Whether `limits` has the limit `name`, but not its `plan`. Without a plan: whether that limit is not metered.
fn is_lost(limits: &Limits, name: &str, plan: Option<&str>) -> bool {
    let Some(limit) = limits.find(name) else { return false };
    match plan {
        Some(plan) => limit.find_plan(plan).is_none(),
        None => !limit.rule().is_metered(),
    }
}
