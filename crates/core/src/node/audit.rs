//! Access for tests and for the simulator's checkers: slices, members, and the counts that a crash would lose.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Node;
use crate::cluster::membership::{List, process_of};
use crate::crdt::{Cell, Counted, RunId};
use crate::escrow::share::Share;
use crate::model::amount::Amount;
use crate::model::decision::{CheckError, LimitRef};
use crate::model::key::KeyId;
use crate::model::time::Now;

/// What a node holds of a limit under one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SliceView {
    /// Its share.
    pub share: Share,
    /// Its tokens; negative in debt.
    pub level: Amount,
    /// Its capacity.
    pub capacity: Amount,
    /// What is left of the whole limit by the counts that the node knows.
    pub total: Amount,
}

/// The inner state of a node, for tests and for the simulator's checkers.
#[derive(Clone, Copy, Debug)]
pub struct Audit<'a>(&'a Node);

#[doc(hidden)]
impl Node {
    /// Gives access to the node's inner state.
    #[must_use]
    pub const fn audit(&self) -> Audit<'_> {
        Audit(self)
    }
}

impl Audit<'_> {
    /// This node's slice of a key. Changes nothing.
    ///
    /// # Errors
    /// [`CheckError::UnknownLimit`].
    pub fn slice(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Result<SliceView, CheckError> {
        let id = self.0.key_id(limit, key);
        let mut shard = self.0.table().lock(id);
        let absent;
        let entry = match shard.index_of(id) {
            Some(index) => &*shard.at(index, now),
            None => {
                absent = shard.absent(id, shard.catalog().rule(limit, key, now)?.into_owned(), now);
                &absent
            }
        };
        let levels = entry.levels(now);
        Ok(SliceView {
            share: entry.slice().share(),
            level: levels.own,
            capacity: entry.capacity(),
            total: levels.total,
        })
    }

    /// The current list of members, and this node's run.
    #[must_use]
    pub fn members(&self) -> (Arc<List>, u64) {
        let cluster = self.0.lock();
        (Arc::clone(cluster.peers.membership().list()), cluster.peers.membership().run())
    }

    /// The division that this node's slices belong to. `None` while they are closed, or if it has none.
    #[must_use]
    pub fn division(&self) -> Option<u64> {
        self.0.lock().peers.membership().division()
    }

    /// The division whose slices pay for what this node grants now. While the slices are closed, this is the division
    /// that the recount will make.
    #[must_use]
    pub fn paying_division(&self) -> Option<u64> {
        self.0.lock().peers.membership().paying_division()
    }

    /// Returns the keys with usage that were evicted since the last call. Keys are only listed after the first call.
    #[must_use]
    pub fn take_evicted(&self) -> Vec<KeyId> {
        self.0.table().each_shard().flat_map(|mut shard| shard.take_evicted()).collect()
    }

    /// The number of this node's links to other processes.
    #[must_use]
    pub fn links(&self) -> usize {
        self.0.lock().peers.all().count()
    }

    /// Returns the grants and refunds in this node's table that none of `others` has, by key.
    ///
    /// They are lost if this node crashes now, unless messages in transit still arrive. Tokens that are in no cell,
    /// such as those from a snapshot, are only included if this node has folded a run that none of `others` knows.
    #[must_use]
    pub fn known_only_here(&self, others: &[&Node], now: Now) -> BTreeMap<KeyId, Counted> {
        let mut alone = BTreeMap::new();
        let cluster = self.0.lock();
        let is_unknown = |run: &RunId| others.iter().all(|other| other.lock().replication.runs().find(run).is_none());
        let mut progress = cluster.replication.runs().progress(now.at);
        let has_folded_alone = progress.any(|of| of.is_folded && of.highest > 0 && is_unknown(&of.run));

        for mut shard in self.0.table().each_shard() {
            for index in shard.indices() {
                let entry = shard.at(index, now);
                let mut counted = entry.unreported();
                if has_folded_alone {
                    let base_usage = entry.bases(now).iter().map(|(_, tokens)| tokens).sum();
                    counted = counted.plus(Counted::grant(base_usage));
                }
                for cell in entry.counter().cells().filter(|cell| !cell.is_restored) {
                    let Some(run) = cluster.replication.runs().id(cell.run) else { continue };
                    let unknown =
                        others.iter().map(|other| cell.counted.since(other.audit().known(entry.key(), run, &cell)));
                    counted = counted.plus(unknown.min_by_key(|c| (c.granted, c.refunded)).unwrap_or(cell.counted));
                }
                if counted != Counted::default() {
                    alone.insert(entry.key(), counted);
                }
            }
        }
        alone
    }

    /// How much this node has of another node's cell.
    fn known(&self, key: KeyId, run: &RunId, cell: &Cell) -> Counted {
        let cluster = self.0.lock();
        let me = &self.0.replica;
        if !cluster.replication.has_table() {
            // a node that joins again brings the counts of its earlier runs along
            let is_of_this_process = run.node == me.node && process_of(run.number) == me.incarnation;
            return if is_of_this_process { cell.counted } else { Counted::default() };
        }
        let Some(run) = cluster.replication.runs().find(run) else { return Counted::default() };
        if cell.report <= cluster.replication.runs().complete(run) {
            return cell.counted;
        }
        let mut shard = self.0.table().lock(key);
        let own = shard.find_untouched(key).and_then(|entry| entry.counter().find(&Cell { run, ..*cell }));
        own.map(|own| own.counted).unwrap_or_default()
    }
}
