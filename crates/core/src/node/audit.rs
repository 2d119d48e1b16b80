//! Access for tests and for the simulator's checkers: slices, members, and the counts that a crash would take along.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Node;
use crate::amount::Amount;
use crate::counts::{Counted, RunId, Slot};
use crate::decision::{CheckError, LimitRef};
use crate::key::KeyId;
use crate::membership::List;
use crate::slice::share::Share;
use crate::time::Now;

/// What a node holds of a limit under one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slice {
    /// Its share.
    pub share: Share,
    /// Its tokens; negative in debt.
    pub level: Amount,
    /// Its capacity.
    pub capacity: Amount,
    /// What is left of the whole limit by the counts that the node knows.
    pub total: Amount,
}

impl Node {
    /// This node's slice of a key. Changes nothing.
    ///
    /// # Errors
    /// [`CheckError::UnknownLimit`].
    pub fn slice(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Result<Slice, CheckError> {
        let id = self.key_id(limit, key);
        let mut shard = self.shard(id).lock();
        let absent;
        let entry = match shard.place(id) {
            Some(place) => &*shard.at(place, now),
            None => {
                absent = shard.absent(id, shard.catalog.rule(limit, key, now)?.into_owned(), now);
                &absent
            }
        };
        let levels = entry.levels(now);
        Ok(Slice { share: entry.slice.share(), level: levels.own, capacity: entry.capacity(), total: levels.total })
    }

    /// The current list of members, and this node's run.
    #[must_use]
    pub fn members(&self) -> (Arc<List>, u64) {
        let cluster = self.cluster.lock();
        (Arc::clone(cluster.membership.list()), cluster.membership.run())
    }

    /// The division that this node's slices belong to. `None` while they are closed, or if it has none.
    #[must_use]
    pub fn division(&self) -> Option<u64> {
        self.cluster.lock().membership.division()
    }

    /// The division in which this node's slices pay for what it grants. For closed slices that is the next one.
    #[must_use]
    pub fn paying_division(&self) -> Option<u64> {
        self.cluster.lock().membership.paying_division()
    }

    /// The number of links that this node probes and feeds.
    #[must_use]
    pub fn links(&self) -> usize {
        self.cluster.lock().links.len()
    }

    /// The counts in this node's table that none of `others` has, by key. They are forgotten if this node crashes now,
    /// unless messages in transit still arrive. Counts in folded slots and from snapshots are left out.
    #[must_use]
    pub fn known_only_here(&self, others: &[&Self], now: Now) -> BTreeMap<KeyId, Counted> {
        let mut alone = BTreeMap::new();
        let cluster = self.cluster.lock();
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            for place in 0..shard.len() {
                let entry = shard.at(place, now);
                let mut counted = entry.unreported();
                for slot in entry.slots().iter().filter(|slot| !slot.is_restored) {
                    let Some(run) = cluster.runs.id(slot.run) else { continue };
                    let unknown = others.iter().map(|other| slot.counted.since(other.known(entry.key, run, slot)));
                    counted = counted.plus(unknown.min_by_key(|c| (c.granted, c.refunded)).unwrap_or(slot.counted));
                }
                if counted != Counted::default() {
                    alone.insert(entry.key, counted);
                }
            }
        }
        alone
    }

    /// How much this node has of another node's slot.
    fn known(&self, key: KeyId, run: &RunId, slot: &Slot) -> Counted {
        let cluster = self.cluster.lock();
        let Some(run) = cluster.runs.find(run).filter(|_| cluster.joining.is_none()) else { return Counted::default() };
        if slot.report <= cluster.runs.complete(run) {
            return slot.counted;
        }
        let mut shard = self.shard(key).lock();
        let slots = shard.find_untouched(key).map(|entry| entry.slots()).unwrap_or_default();
        slots.iter().find(|own| (own.run, own.serial) == (run, slot.serial)).map(|own| own.counted).unwrap_or_default()
    }
}
