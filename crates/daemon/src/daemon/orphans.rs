//! Finds and logs the keys whose limit or plan does not exist.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use spillgate_responses::Orphans;

use crate::driver::Driver;

/// How often the usage under a missing limit is counted again, because it ends with its periods.
const COUNT_EVERY: Duration = Duration::from_secs(30);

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
        Self { driver, with_usage: RwLock::default(), last: Mutex::default() }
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

        let orphans = |((limit, plan), AffectedKeys { with_settings, with_usage }): (Missing, _)| Orphans {
            limit,
            plan,
            with_settings,
            with_usage,
        };
        found.into_iter().map(orphans).collect()
    }

    /// Reads the table, and logs what has gone missing since the last call. Call this after the limits have changed.
    pub(super) fn scan(&self) {
        let mut last = self.last.lock();
        let run = self.run();
        let limits = self.driver.limits();
        let missing =
            self.driver.node().table().metered_keys().into_iter().filter(|(name, _)| limits.find(name).is_none());
        *self.with_usage.write() = missing.collect();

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
