//! Work on all entries of a shard.

use std::borrow::Cow;
use std::sync::Arc;

use arcstr::ArcStr;

use super::{Entry, EntryIndex, Shard};
use crate::decision::LimitRef;
use crate::key::KeyId;
use crate::limit::{Catalog, Origin};
use crate::slice::portion::Portion;
use crate::time::{Instant, Now};
use crate::view::{TopBy, TopKey};

impl Shard {
    /// Passes each entry with a borrowed share to `give_back`, together with the portion that the last division has
    /// given this node. A key stays on the list of borrowed keys unless `give_back` returns true.
    pub fn return_surplus(&mut self, now: Now, mut give_back: impl FnMut(&mut Entry, &Portion) -> bool) {
        if self.surplus.is_empty() {
            return;
        }
        let (mut keys, portion) = (std::mem::take(&mut self.surplus), Arc::clone(self.portion()));
        keys.retain(|key| {
            let Some(index) = self.index_of(*key) else { return false };
            let entry = self.at(index, now);
            let before = entry.slice.share();
            let is_done = give_back(entry, &portion);
            entry.set_has_surplus(!is_done);
            if entry.slice.share() != before {
                self.entries.wake(index);
            }
            !is_done
        });
        self.surplus = keys;
    }

    /// Lists the key for [`Self::return_surplus`] if the node has borrowed a share of it.
    pub fn note_surplus(&mut self, key: KeyId, now: Now) {
        let Some(index) = self.index_of(key) else { return };
        let usual = self.usual_share(key, &self.entries[index].rule);
        let entry = self.at(index, now);
        if entry.slice.share() > usual && !entry.set_has_surplus(true) {
            self.surplus.push(key);
        }
    }

    /// Replaces the limits, and passes each entry of a configured limit to `visit`. Used tokens stay used.
    pub fn set_catalog(&mut self, catalog: Arc<Catalog>, now: Now, mut visit: impl FnMut(&mut Entry)) {
        self.tallies.resize(catalog.tally_names().len());
        self.entries.wake_all();
        self.has_changed = true;
        self.catalog = catalog;
        for index in self.indices() {
            let entry = self.at(index, now);
            if let Some(key) = entry.text.clone().filter(|_| entry.rule.origin() == Origin::Configured) {
                self.renew_configured(index, key, now, &mut visit);
            }
        }
    }

    /// Applies a key's current settings and ban to its entry, if the key has an entry. Used tokens stay used.
    pub fn renew_rule(&mut self, id: KeyId, key: &str, now: Now, visit: impl FnMut(&mut Entry)) {
        let Some(index) = self.index_of(id) else { return };
        self.note_changed(index);
        let entry = self.at(index, now);
        if entry.rule.origin() == Origin::Inline {
            // a new `Arc` matches no request's rule by address, so the next request looks for a ban
            entry.rule = Arc::new(entry.rule.with_ban(None));
        } else {
            self.renew_configured(index, key.into(), now, visit);
        }
    }

    fn renew_configured(&mut self, index: EntryIndex, key: ArcStr, now: Now, mut visit: impl FnMut(&mut Entry)) {
        let (id, before) = (self.entries[index].key, Arc::clone(&self.entries[index].rule));
        let limit = LimitRef::Named(before.limit());
        let plan = self.last_plan(id, limit);
        let rule = self.catalog.rule(limit.or_plan(plan.as_deref()), &key, now).map(Cow::into_owned);
        let entry = &mut self.entries[index];
        let Ok(rule) = rule else {
            // the entries of a removed limit keep their rule until they are idle, but new requests are refused
            entry.text = None;
            return;
        };
        entry.tally = self.catalog.tally(&rule);
        // blocked and unlimited rules count nothing
        entry.text = entry.takes_rule(&rule).then_some(key);
        entry.set_rule(rule, now);
        visit(entry);
    }

    /// Adds the shard's busiest keys to `top`.
    pub fn top(&self, by: TopBy, n: usize, now: Option<Instant>, top: &mut Vec<TopKey>) {
        let demand =
            |entry: &Entry| now.map_or_else(|| entry.slice.demand.last_rate(), |now| entry.slice.demand.rate(now));
        let count = |entry: &Entry| match by {
            TopBy::Granted => entry.granted,
            TopBy::Denied => u64::from(entry.denied),
            TopBy::Demand => (demand(entry) * 1000.0) as u64,
        };
        let mut busy: Vec<&Entry> = self.entries.all().iter().filter(|e| count(e) > 0 && e.text.is_some()).collect();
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

    /// The id of each entry's tally.
    pub fn tallied(&self) -> impl Iterator<Item = u16> {
        self.entries.all().iter().map(|e| e.tally)
    }
}
