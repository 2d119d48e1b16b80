//! Work on all entries of a shard.

use std::sync::Arc;

use super::{Entry, Shard};
use crate::decision::LimitRef;
use crate::key::KeyId;
use crate::limit::{Catalog, Origin};
use crate::time::{Instant, Now};
use crate::view::{TopBy, TopKey};

impl Shard {
    /// Adds the key to [`Self::surplus`] if the node has borrowed a share of it.
    pub fn note_surplus(&mut self, key: KeyId, now: Now) {
        let Some(place) = self.place(key) else { return };
        let usual = self.usual_share(key, &self.entries[place].rule);
        let entry = self.at(place, now);
        if entry.slice.share() > usual && !entry.set_has_surplus(true) {
            self.surplus.push(key);
        }
    }

    /// Replaces the limits, and passes each entry of a configured limit to `visit`. Used tokens stay used.
    pub fn set_catalog(&mut self, catalog: Arc<Catalog>, now: Now, mut visit: impl FnMut(&mut Entry)) {
        self.tallies.resize(catalog.tally_names().len());
        self.entries.wake_all();
        self.has_changed = true;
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
            entry.text = entry.text.take().filter(|_| entry.takes_rule(&rule));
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
