//! The limits that requests have defined at this node, with their checks. The core counts them all as `(other)`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::{Mutex, RwLock};
use spillgate_core::limit::Rule;

use crate::responses::InlineLimit;

/// The most names. Each is the label of a metric, and callers can make up any number of them.
const NAMES_MAX: usize = 100;
/// A name is forgotten after this many minutes without a check.
const IDLE_MINUTES_MAX: u32 = 60;
/// Each thread counts in one of this many stripes, so that checks don't wait for each other.
const STRIPES: usize = 32;

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static STRIPE: usize = THREADS.fetch_add(1, Relaxed) % STRIPES;
}

#[derive(Default)]
pub struct InlineLimits {
    /// Its lock is taken after that of a stripe.
    names: RwLock<BTreeSet<String>>,
    stripes: [Stripe; STRIPES],
}

#[derive(Default)]
#[repr(align(128))]
struct Stripe(Mutex<BTreeMap<String, Checks>>);

#[derive(Clone)]
struct Checks {
    /// The latest rule that has counts, if there was one.
    rule: Arc<Rule>,
    allowed: u64,
    denied: u64,
    would_deny: u64,
    idle_minutes: u32,
}

impl InlineLimits {
    /// Counts a check under the limit `name`. Without its `rule`, only a known name is counted.
    pub fn add(&self, name: &str, rule: Option<&Arc<Rule>>, is_allowed: bool, has_reason: bool) {
        let own = &self.stripes[STRIPE.with(|stripe| *stripe)];
        let found =
            if rule.is_some() { Some(own) } else { self.stripes.iter().find(|one| one.0.lock().contains_key(name)) };
        let Some(mut stripe) = found.map(|stripe| stripe.0.lock()) else { return };

        let checks = match (stripe.get_mut(name), rule) {
            (Some(checks), _) => checks,
            (None, Some(rule)) if self.admit(name) => {
                let new = Checks { rule: Arc::clone(rule), allowed: 0, denied: 0, would_deny: 0, idle_minutes: 0 };
                stripe.entry(name.to_owned()).or_insert(new)
            }
            (None, _) => return,
        };

        if let Some(rule) = rule
            && rule.has_counts()
            && rule.rate() != checks.rule.rate()
        {
            checks.rule = Arc::clone(rule);
        }
        checks.idle_minutes = 0;
        checks.allowed += u64::from(is_allowed && !has_reason);
        checks.would_deny += u64::from(is_allowed && has_reason);
        checks.denied += u64::from(!is_allowed && has_reason);
    }

    fn admit(&self, name: &str) -> bool {
        if self.names.read().len() < NAMES_MAX {
            let mut names = self.names.write();
            if names.len() < NAMES_MAX {
                names.insert(name.to_owned());
            }
        }
        self.names.read().contains(name)
    }

    /// Forgets the names that have been idle for too long.
    pub fn end_minute(&self) {
        let mut stripes = self.stripes.each_ref().map(|stripe| stripe.0.lock());
        let mut in_use = BTreeSet::new();
        for (name, checks) in stripes.iter_mut().flat_map(|stripe| stripe.iter_mut()) {
            checks.idle_minutes += 1;
            if checks.idle_minutes <= IDLE_MINUTES_MAX {
                in_use.insert(name.clone());
            }
        }

        stripes.iter_mut().for_each(|stripe| stripe.retain(|name, _| in_use.contains(name)));
        *self.names.write() = in_use;
    }

    /// All limits, in the order of their names.
    pub fn list(&self) -> Vec<InlineLimit> {
        let mut all: Vec<Checks> =
            self.stripes.iter().flat_map(|stripe| stripe.0.lock().clone().into_values()).collect();
        all.sort_by_key(|checks| (!checks.rule.has_counts(), checks.idle_minutes));

        InlineLimit::join(all.into_iter().map(|Checks { rule, allowed, denied, would_deny, .. }| InlineLimit {
            name: rule.limit().to_owned(),
            algorithm: rule.algorithm().as_str().to_owned(),
            rate: rule.rate().to_string(),
            burst: rule.spec().burst,
            accuracy: rule.spec().accuracy.as_str().to_owned(),
            allowed,
            denied,
            would_deny,
        }))
    }
}

impl InlineLimit {
    /// Adds up the checks under each name. The first definition of a name stays.
    pub(crate) fn join(parts: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut by_name: BTreeMap<String, Self> = BTreeMap::new();
        for part in parts {
            if let Some(sum) = by_name.get_mut(&part.name) {
                sum.allowed = sum.allowed.saturating_add(part.allowed);
                sum.denied = sum.denied.saturating_add(part.denied);
                sum.would_deny = sum.would_deny.saturating_add(part.would_deny);
            } else {
                by_name.insert(part.name.clone(), part);
            }
        }
        by_name.into_values().collect()
    }
}
