//! The limits that requests have defined at this node, with their checks. The core counts them all as `(other)`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, RwLock};
use spillgate_core::limit::Rule;
use spillgate_responses::InlineLimit;

use super::stripes::{STRIPES, own_stripe};

/// The most names. Each is the label of a metric, and callers can make up any number of them.
const NAMES_MAX: usize = 100;
/// A name is forgotten after this many minutes without a check.
const IDLE_MINUTES_MAX: u32 = 60;

#[derive(Default)]
pub struct InlineLimits {
    /// Its lock is taken after that of a stripe.
    names: RwLock<BTreeSet<String>>,
    stripes: [Stripe; STRIPES],
    /// The seconds since the node has started.
    second: AtomicU64,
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
    sent: Sent,
}

/// The seconds of the first and of the last check under a name.
#[derive(Clone, Copy, Default)]
struct Sent {
    first: u64,
    last: u64,
}

impl InlineLimits {
    /// Counts a check under the limit `name`. Without its `rule`, only a known name is counted.
    pub fn add(&self, name: &str, rule: Option<&Arc<Rule>>, is_allowed: bool, has_reason: bool) {
        let own = &self.stripes[own_stripe()];
        let found =
            if rule.is_some() { Some(own) } else { self.stripes.iter().find(|one| one.0.lock().contains_key(name)) };
        let Some(mut stripe) = found.map(|stripe| stripe.0.lock()) else { return };

        let now = self.second.load(Relaxed);
        let checks = match (stripe.get_mut(name), rule) {
            (Some(checks), _) => checks,
            (None, Some(rule)) if self.admit(name) => {
                let sent = Sent { first: now, last: now };
                let new =
                    Checks { rule: Arc::clone(rule), allowed: 0, denied: 0, would_deny: 0, idle_minutes: 0, sent };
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
        checks.sent.last = now;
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

    pub fn end_second(&self) {
        self.second.fetch_add(1, Relaxed);
    }

    /// Whether applications seem to have stopped sending `name`: for an hour, or in favour of a name that differs only in
    /// its numbers. If this node has had no check under it, `is_counted` says whether a peer has.
    pub fn is_unsent(&self, name: &str, is_counted: impl FnOnce() -> bool) -> bool {
        let similar = self.similar_to(name);
        let own = similar.get(name).copied();
        let Sent { first, last } = own.unwrap_or_default();

        // In a deploy, both names come for a while. Two limits that are both in use do so for longer than one of them pauses.
        let is_successor =
            |new: &Sent| new.first >= first && new.last.saturating_sub(last) > last.saturating_sub(new.first);
        let has_successor = similar.values().any(is_successor);
        if own.is_some() {
            return has_successor;
        }

        let is_old = self.second.load(Relaxed) > u64::from(IDLE_MINUTES_MAX) * 60;
        let knows_all_names = (1..NAMES_MAX).contains(&self.names.read().len());
        (has_successor || is_old) && knows_all_names && !is_counted()
    }

    /// The names that are like `name` except for their digits.
    fn similar_to(&self, name: &str) -> BTreeMap<String, Sent> {
        let letters = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "");
        let mut names = self.names.read().clone();
        names.retain(|other| letters(other) == letters(name));

        let with_times = names.into_iter().filter_map(|name| {
            let parts = self.stripes.iter().filter_map(|stripe| Some(stripe.0.lock().get(&name)?.sent));
            let sent = parts.reduce(|a, b| Sent { first: a.first.min(b.first), last: a.last.max(b.last) })?;
            Some((name, sent))
        });
        with_times.collect()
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
