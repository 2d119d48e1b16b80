//! Work on all entries of a shard.

use std::sync::Arc;

use super::{Entry, Shard};
use crate::counts::Runs;
use crate::decision::LimitRef;
use crate::key::KeyId;
use crate::limit::{Catalog, Origin};
use crate::time::{Instant, Nanos, Now};
use crate::view::{TopBy, TopKey};

/// A node without peers keeps a full key for this long after its last request, so that operators can see it.
const VISIBLE_FOR: Nanos = Nanos::from_secs(60);

impl Shard {
    /// Passes each entry to `visit`, folds the slots of ended runs, and drops the entries that hold no information.
    pub fn sweep(&mut self, runs: &Runs, now: Now, mut visit: impl FnMut(&mut Entry)) {
        let must_fold = std::mem::replace(&mut self.folds, runs.folds()) != runs.folds();
        let (usual, clustered, is_open) = (self.usual_share(), self.clustered, self.steps.closed().is_none());
        let is_needed = |entry: &Entry| match clustered {
            true => !entry.is_counted(runs, now),
            false => entry.granted > 0 && entry.slice.demand.quiet_for(now.at) < VISIBLE_FOR,
        };
        for place in (0..self.len()).rev() {
            let entry = self.at(place, now);
            visit(entry);
            if must_fold {
                entry.fold(runs);
            }
            let (key, share) = (entry.key, entry.slice.share());
            if is_open && share == usual && entry.is_full(now) && entry.is_answered() && !is_needed(entry) {
                self.remove(place);
            } else if share > usual {
                // a share that could not be returned earlier may be now
                self.note_surplus(key, now);
            }
        }
        self.entries.shrink();
    }

    /// Adds the key to [`Self::surplus`] if the node has borrowed a share of it.
    pub fn note_surplus(&mut self, key: KeyId, now: Now) {
        let usual = self.usual_share();
        if self.find(key, now).is_some_and(|entry| entry.slice.share() > usual && !entry.set_has_surplus(true)) {
            self.surplus.push(key);
        }
    }

    /// Replaces the limits, and passes each entry of a configured limit to `visit`. Used tokens stay used.
    pub fn set_catalog(&mut self, catalog: Arc<Catalog>, now: Now, mut visit: impl FnMut(&mut Entry)) {
        self.tallies.resize(catalog.tally_names().len());
        for place in 0..self.len() {
            let entry = self.at(place, now);
            let Some(text) = entry.text.as_ref().filter(|_| entry.rule.origin() == Origin::Configured) else {
                continue;
            };
            let Ok(rule) = LimitRef::Named(entry.rule.limit()).rule(&catalog, text).cloned() else {
                // a removed limit keeps its rule until its keys are idle, but new requests for it are refused
                entry.text = None;
                continue;
            };
            entry.tally = catalog.tally(&rule);
            // blocked and unlimited rules count nothing
            entry.text = entry.text.take().filter(|_| !rule.rate().is_fixed());
            entry.set_rule(rule, now);
            visit(entry);
        }
        self.catalog = catalog;
    }

    /// Adds its busiest keys to `top`.
    pub fn top(&self, by: TopBy, n: usize, now: Option<Instant>, top: &mut Vec<TopKey>) {
        let demand =
            |entry: &Entry| now.map_or_else(|| entry.slice.demand.last_rate(), |now| entry.slice.demand.rate(now));
        let count = |entry: &Entry| match by {
            TopBy::Granted => entry.granted,
            TopBy::Denied => u64::from(entry.denied),
            TopBy::Demand => (demand(entry) * 1000.0) as u64,
        };
        let mut busy: Vec<&Entry> = self.entries.iter().filter(|e| count(e) > 0 && e.text.is_some()).collect();
        if busy.len() > n && n > 0 {
            busy.select_nth_unstable_by_key(n - 1, |entry| std::cmp::Reverse(count(entry)));
            busy.truncate(n);
        }
        top.extend(busy.into_iter().map(|entry| TopKey {
            limit: entry.rule.limit().to_owned(),
            key: entry.text.as_deref().unwrap_or_default().to_owned(),
            granted: entry.granted,
            denied: u64::from(entry.denied),
            demand: demand(entry),
        }));
    }

    /// The tally of each entry, see [`Self::tallies`].
    pub fn tallied(&self) -> impl Iterator<Item = u16> {
        self.entries.iter().map(|e| e.tally)
    }
}
