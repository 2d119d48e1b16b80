//! How a node comes by its table.
//!
//! A node that joins sets its own table aside, which comes from a snapshot or from an earlier run. It gets a copy from
//! one member, and then adds what its own table has beyond that. If no member has a table, one begins a cluster with its
//! own.

use std::sync::Arc;

use super::Node;
use super::cluster::Cluster;
use super::join_state::{Earlier, Joining, Stage};
use super::unsent::Brought;
use crate::counts::{Addition, Lineage, Progress, Slot};
use crate::key::{KeyId, fnv};
use crate::lease::Registry;
use crate::limit::Rule;
use crate::link::wire::{Copied, CopyHead, Item};
use crate::link::{Feed, Link, Wanted};
use crate::membership::{List, TableOf, first_run};
use crate::slice::Step;
use crate::table::{Entry, Urgency};
use crate::time::Now;

/// How many entries of the node's own table are added in one call.
const ADDED_PER_CALL: usize = 8192;

impl Node {
    /// Takes the next steps toward a table, if the node has none.
    pub(super) fn join(&self, cluster: &mut Cluster, now: Now) {
        let Some(mut joining) = cluster.joining.take_if(|_| !cluster.membership.has_left()) else { return };
        // under a wrong time, the table would lose its windows
        if !matches!(joining.stage, Stage::Adding(..)) && cluster.clock.follows(&cluster.votes()) {
            // a peer that has just come up may have a table
            let is_unknown = |link: &Link| link.list.members().next().is_none() && cluster.expects(link, now.at);
            if cluster.membership.must_found(cluster.pace.stale_after, now.at) && !cluster.links.iter().any(is_unknown)
            {
                self.found(cluster, &mut joining, now);
            } else {
                ask_for_copy(cluster, &mut joining, now);
            }
        }
        if let Stage::Adding(table, addition) = joining.stage
            && self.add_earlier(cluster, &mut joining, addition, now)
            // a node that begins a cluster may still meet the one that lacks these counts
            && (table.members == 0 || self.add_unsent(cluster, now))
        {
            self.divide_slots(cluster, now);
            return cluster.membership.set_table(table);
        }
        cluster.joining = Some(joining);
    }

    /// Begins a cluster with the node's own table.
    fn found(&self, cluster: &mut Cluster, joining: &mut Joining, now: Now) {
        if let Some(earlier) = &joining.earlier {
            // an incomplete copy has replaced it
            self.replace_table(cluster, earlier.hash_key, earlier.lineage.clone(), &[], now);
        }
        // a table with reports comes from an earlier run of this process, whose cluster goes on
        let has_reports = joining.earlier.as_ref().is_some_and(|earlier| !earlier.digest.is_empty());
        if !has_reports && cluster.runs.progress(now.at).next().is_none() {
            let before = std::mem::take(&mut cluster.lineage);
            // nodes may begin in the same microsecond
            cluster.lineage.cluster = (now.wall / 1024 * 1024 + fnv(0, self.config.replica.node.bytes()) % 1024).max(1);
            if joining.saved > 0 {
                cluster.lineage.include_table(&before, joining.saved);
            }
        }
        joining.stage = Stage::Adding(TableOf { cluster: cluster.lineage.cluster, members: 0 }, Addition::Both);
    }

    /// Empties the table for another, and returns what it was.
    fn replace_table(
        &self,
        cluster: &mut Cluster,
        hash_key: [u8; 16],
        lineage: Lineage,
        digest: &[Progress],
        now: Now,
    ) -> Earlier {
        let earlier = Earlier {
            hash_key: self.hasher.key(),
            lineage: std::mem::replace(&mut cluster.lineage, lineage),
            digest: cluster.runs.progress(now.at).collect(),
            shards: self.shards.iter().map(|shard| shard.0.lock().take_entries()).collect(),
        };
        self.hasher.set_key(hash_key);
        cluster.runs.replace(digest, now.at);
        earlier
    }

    /// Begins to send a copy to the member at `place`.
    pub(super) fn send_copy(&self, cluster: &mut Cluster, place: usize, attempt: u32, now: Now) {
        if cluster.membership.table().is_none() || cluster.links[place].peer(&cluster.membership).is_none() {
            return;
        }
        let (hash_key, lineage) = (self.hasher.key(), cluster.lineage.clone());
        let head = CopyHead { attempt, hash_key, lineage, digest: cluster.runs.progress(now.at).collect() };
        let link = &mut cluster.links[place];
        link.channel.queue(&Item::BeginCopy(Box::new(head)));
        link.feed.cancel_copy();
        link.feed.begin_walk(Wanted::Copy);
    }

    /// Begins to receive a copy from the member at `place`.
    pub(super) fn begin_copy(&self, cluster: &mut Cluster, place: usize, head: CopyHead, now: Now) {
        let (donor, peer) = (cluster.links[place].run_id(), cluster.links[place].peer(&cluster.membership));
        let Some(table) = peer.and_then(|peer| peer.status.table) else { return };
        let is_asked =
            |joining: &mut Joining| joining.attempt == head.attempt && joining.stage == Stage::Asked(donor.clone());
        let Some(mut joining) = cluster.joining.take_if(is_asked) else { return };
        let replaced = self.replace_table(cluster, head.hash_key, head.lineage, &head.digest, now);
        joining.earlier.get_or_insert(replaced);
        joining.stage = Stage::Copying(donor, table);
        cluster.joining = Some(joining);
    }

    /// Takes in a key of the copy.
    pub(super) fn copy_key(
        &self,
        cluster: &Cluster,
        place: usize,
        key: KeyId,
        rule: &Arc<Rule>,
        mut copied: Copied,
        now: Now,
    ) {
        let link = &cluster.links[place];
        if copied_table(cluster, place).is_none() {
            return;
        }
        copied.slots.retain_mut(|slot| link.names.run(slot.run).map(|run| slot.run = run).is_some());
        let mut shard = self.shard(key).lock();
        if let Some(entry) = shard.find(key, now).filter(|entry| *entry.rule != **rule) {
            // the next request applies this node's rule again
            entry.text = None;
        }
        shard.entry_for(key, rule, now).install(&copied, cluster.reset_stage(), now);
    }

    /// Ends the copy from the member at `place`.
    pub(super) fn end_copy(&self, cluster: &mut Cluster, place: usize) {
        let (Some(table), Some(joining)) = (copied_table(cluster, place), &mut cluster.joining) else { return };
        let is_first = cluster.membership.run() == first_run(self.config.replica.incarnation);
        // keys that were hashed in another way mean nothing here
        let earlier = joining.earlier.as_ref().filter(|earlier| earlier.hash_key == self.hasher.key());
        let addition = earlier.map(|earlier| cluster.lineage.addition(&earlier.lineage, joining.saved));
        let addition = addition.unwrap_or(Addition::Nothing);
        // the cluster has gone on since a snapshot, and may have forgotten that its leases have ended
        let is_outdated = addition == Addition::Nothing || addition == Addition::Slots && !joining.has_unsent_leases;
        if earlier.is_none() || is_first && is_outdated {
            cluster.leasing.leases = Registry::default();
        }
        joining.stage = Stage::Adding(table, addition);
    }

    /// Adds some entries of the table that was set aside. Returns whether all have been added.
    fn add_earlier(&self, cluster: &mut Cluster, joining: &mut Joining, addition: Addition, now: Now) -> bool {
        let Some(earlier) = joining.earlier.as_mut().filter(|_| addition != Addition::Nothing) else { return true };
        let began = earlier.lineage.cluster;
        for _ in 0..ADDED_PER_CALL {
            let Some(shard) = earlier.shards.last_mut() else { break };
            match shard.pop() {
                Some(entry) if entry.rule.is_concurrency() => {}
                Some(entry) => self.add_entry(cluster, entry, addition, began, now),
                None => drop(earlier.shards.pop()),
            }
        }
        if !earlier.shards.is_empty() {
            return false;
        }
        for of in earlier.digest.iter().filter(|_| addition != Addition::Usage) {
            let run = cluster.runs.index(&of.run);
            cluster.runs.advance(crdts::Dot::new(run, of.complete));
        }
        if addition == Addition::Both && !earlier.digest.is_empty() {
            // Its counts have come as slots, and so must those of its cluster's other nodes. As usage, they would count
            // twice.
            cluster.lineage.include(earlier.lineage.ancestors.iter().copied());
        } else if addition != Addition::Slots && joining.saved > 0 {
            cluster.lineage.include_table(&earlier.lineage, joining.saved);
        }
        joining.earlier = None;
        true
    }

    /// Adds an entry of a table whose cluster `began` at about that time of the wall clock.
    fn add_entry(&self, cluster: &mut Cluster, mut earlier: Entry, addition: Addition, began: u64, now: Now) {
        earlier.roll(now);
        if addition == Addition::Usage {
            earlier.fold_all();
        }
        let runs = &cluster.runs;
        let counts =
            earlier.counts(|slot: &Slot| runs.id(slot.run).is_some() && slot.report > runs.complete(slot.run), now);
        let bases = if addition == Addition::Slots { Vec::new() } else { earlier.bases(now) };
        let has_unreported = earlier.has_announcement() || earlier.unreported() != Default::default();
        if counts.is_empty() && bases.is_empty() && !has_unreported {
            return;
        }
        let (key, rule, reset) = (earlier.key, &earlier.rule, earlier.last_reset());
        let is_reset_unreported = has_unreported && reset.carrier.is_none();
        self.add_brought(cluster, Brought { key, rule, reset, is_reset_unreported, began, bases, counts }, now);
        self.shard(key).lock().entry_for(key, rule, now).take_unreported(&earlier, now);
    }

    /// Stops granting, and reports this run's last counts. The table was current when the wall clock showed `saved`.
    pub(super) fn end_run(&self, cluster: &mut Cluster, saved: u64, now: Now) {
        // the next run passes the counts of this one on
        let had_table = cluster.membership.table().is_some();
        self.take_step(cluster, &Step::uniform(0, now));
        self.report(cluster, Urgency::Regular, now);
        let joining = cluster.joining.get_or_insert_default();
        if had_table {
            joining.saved = saved;
        }
        if !matches!(joining.stage, Stage::Adding(..)) {
            joining.stage = Stage::Looking;
        }
        cluster.refunds.clear();
        cluster.measured = None;
    }

    /// Begins a new run, which joins the members of `list`. The table was current when the wall clock showed `saved`.
    pub(super) fn rejoin(&self, cluster: &mut Cluster, list: &List, saved: u64, now: Now) {
        self.end_run(cluster, saved, now);
        cluster.membership.rejoin(list, cluster.joining.as_ref().map_or(0, |joining| joining.saved), now.at);
        cluster.own = cluster.runs.index(&cluster.membership.run_id());
        cluster.links.iter_mut().for_each(|link| link.feed = Feed::default());
        self.publish(cluster, now.at);
    }
}

/// The table that the member at `place` is sending a copy of.
fn copied_table(cluster: &Cluster, place: usize) -> Option<TableOf> {
    let link = &cluster.links[place];
    match &cluster.joining.as_ref()?.stage {
        Stage::Copying(donor, table) if donor.number == link.run && donor.node == link.replica.node => Some(*table),
        _ => None,
    }
}

/// Asks a member for a copy, unless one that still responds has been asked.
fn ask_for_copy(cluster: &mut Cluster, joining: &mut Joining, now: Now) {
    if let Stage::Asked(donor) | Stage::Copying(donor, _) = &joining.stage {
        let link = cluster.links.iter().find(|link| link.run_id() == *donor);
        if link.is_some_and(|link| link.peer(&cluster.membership).is_some() && cluster.expects(link, now.at)) {
            return;
        }
    }
    let donors = cluster.live_members(now.at).filter_map(|(place, peer)| Some((peer.status.table?.rank(), place)));
    let donors: Vec<_> = donors.collect();
    let best = donors.iter().map(|(rank, _)| *rank).max();
    let places: Vec<usize> =
        donors.into_iter().filter(|(rank, _)| Some(*rank) == best).map(|(_, place)| place).collect();
    let Some(place) = cluster.next_of(&places) else { return };
    // the member must know this run
    cluster.tell(now.at);
    joining.attempt += 1;
    joining.stage = Stage::Asked(cluster.links[place].run_id());
    cluster.links[place].channel.queue(&Item::AskCopy(joining.attempt));
}
