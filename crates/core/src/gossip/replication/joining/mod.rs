//! How a node gets its table.
//!
//! A joining node may already have a table, from a snapshot or from an earlier run. It sets this previous table
//! aside, and gets a copy of the cluster's table from one member. Then it adds the counts that only the previous table
//! has. If no member has a table, one member begins a cluster with its own table.

mod previous;

use std::sync::Arc;

use super::Replication;
use super::metering::saved_cells::{MeteredAddition, PreviousOrigin, SavedCells};
use super::unsent::UnsentPart;
use crate::cluster::membership::{List, TableId};
use crate::cluster::stored::SnapshotPart;
use crate::cluster::wire::{CopyHead, Item, KeyItem};
use crate::crdt::{Addition, Cell, Lineage, Progress, RunId};
use crate::gossip::peers::{PeerIndex, PeerRef, Peers};
use crate::metering::{Ended, Move, Numbered};
use crate::model::amount::Amount;
use crate::model::key::fnv;
use crate::model::limit::RuledKey;
use crate::model::time::{Instant, Now, WallNanos};
use crate::table::{Table, TakenEntries};

/// The progress of a node that has no table yet.
#[derive(Debug, Default)]
pub(super) struct Joining {
    stage: JoinStage,
    /// When the node first tried to join.
    started: Option<Instant>,
    /// The number of the last request for a copy.
    attempt: u32,
    /// The wall-clock time at which the previous table was current. 0 if there is no previous table.
    saved: WallNanos,
    /// Whether the previous table comes from an earlier run of this process, and not from a snapshot.
    is_rejoining: bool,
    /// Whether the snapshot has leases that the cluster may lack.
    has_unsent_leases: bool,
    /// Set if the previous table has cells that were restored from this node's disk.
    pub saved_cells: Option<SavedCells>,
    /// The runs that were listed as silent when this node last saved its usage, and of which it had no report.
    pub silent_runs: Vec<RunId>,
    /// Whether some seeds have not responded.
    pub misses_seeds: bool,
    /// Whether this node's disk has any metered key.
    has_saved_usage: bool,
    /// The members that this node's disk names.
    last_members: Vec<Arc<str>>,
    /// If this node begins a cluster to replace an outdated one, the [`TableId::members`] that it claims. The number is
    /// high enough to make the other cluster join this one. Otherwise it is 0.
    outranking_members: u16,
    /// How the metered keys of the previous table are added. `None` until the node has the cluster's table.
    metered: Option<MeteredAddition>,
    /// The previous table, once a copy has begun to replace it.
    previous: Option<PreviousTable>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum JoinStage {
    /// No member has been asked.
    #[default]
    Looking,
    /// The given member has been asked for a copy.
    Asked(RunId),
    /// The given member is sending a copy of the given table.
    Copying(RunId, TableId),
    /// The node has the given table, and is adding the counts of its previous table.
    Adding(TableId, Addition),
}

/// A table that has been set aside.
#[derive(Debug)]
struct PreviousTable {
    hash_key: [u8; 16],
    lineage: Lineage,
    digest: Vec<Progress>,
    shards: Vec<TakenEntries>,
}

impl Replication {
    /// Takes in the lineage of a snapshot. Must be called before the node meets a peer.
    pub fn restore_lineage(&mut self, lineage: Lineage) {
        self.lineage.cluster = lineage.cluster;
        self.lineage.include(&lineage.ancestors);
    }

    /// Takes in the members that a snapshot names.
    pub fn restore_members(&mut self, members: &[Arc<str>]) {
        if let Some(joining) = &mut self.joining {
            joining.last_members = members.to_vec();
        }
    }

    /// Notes that this node's disk has metered keys.
    pub const fn note_saved_usage(&mut self) {
        if let Some(joining) = &mut self.joining {
            joining.has_saved_usage = true;
        }
    }

    /// Notes that a part of the snapshot was current when the wall clock showed `saved`.
    pub fn note_saved(&mut self, peers: &mut Peers, saved: WallNanos) {
        if let Some(joining) = &mut self.joining {
            joining.saved = joining.saved.max(saved);
            peers.membership_mut().set_saved(joining.saved);
        }
    }

    /// Keeps a part of the snapshot that has only unsent counts, until the node has joined.
    pub fn restore_unsent(&mut self, part: &SnapshotPart, now: Now) {
        if let Some(joining) = &mut self.joining {
            joining.has_unsent_leases |= part.has_unsent_leases;
        }
        self.unsent.push(UnsentPart::new(part, now));
    }

    /// Whether the previous table has reports that the copy of the cluster's table lacks. Always false before a copy
    /// has begun.
    pub fn brings_reports(&self) -> bool {
        let Some(joining) = &self.joining else { return false };
        let Some(previous) = &joining.previous else { return false };
        previous.digest.iter().any(|of| !of.is_folded && of.highest > self.runs.complete_of(&of.run))
    }

    /// Whether the node is adding its previous table. No message drives this work, so the node must keep ticking.
    pub fn is_adding(&self) -> bool {
        self.joining.as_ref().is_some_and(|joining| matches!(joining.stage, JoinStage::Adding(..)))
    }

    /// Takes the next steps toward a table, if the node has none. Returns the table's id once the table is complete.
    ///
    /// `has_time` says whether the node's clock follows the cluster's time. The node waits for that, because under a
    /// different time the table would lose the counts of its current windows.
    pub fn join(&mut self, peers: &mut Peers, table: &Table, has_time: bool, now: Now) -> Option<TableId> {
        if peers.membership().has_left() {
            return None;
        }
        let mut joining = self.joining.take()?;
        joining.started.get_or_insert(now.at);
        if !matches!(joining.stage, JoinStage::Adding(..)) && has_time {
            self.look_for_table(&mut joining, peers, table, now);
        }
        let Some(id) = self.continue_adding(&mut joining, peers, table, now) else {
            self.joining = Some(joining);
            return None;
        };

        if joining.misses_seeds || joining.saved < self.lineage.cluster {
            self.await_members(joining.last_members.len(), joining.misses_seeds, peers, now);
        }
        if let Some(runs) = joining.metered.and_then(|metered| metered.comparable) {
            self.await_runs(runs.into_iter(), peers, now);
        }
        Some(TableId { members: id.members.max(joining.outranking_members), ..id })
    }

    /// Adds some of the counts that the node brings along. Returns the table's id once nothing is left to add.
    fn continue_adding(&mut self, joining: &mut Joining, peers: &Peers, table: &Table, now: Now) -> Option<TableId> {
        let JoinStage::Adding(id, addition) = joining.stage else { return None };
        if !self.add_previous(joining, peers, table, addition, now) {
            return None;
        }
        // A node that begins a cluster has an id with 0 members. It keeps its unsent counts for later, because it may
        // still meet the cluster that lacks them.
        if id.members == 0 {
            return Some(id);
        }
        let has_added_all = self.add_unsent(peers, table, now);
        has_added_all.then_some(id)
    }

    /// Begins a cluster, asks for a copy, or waits for another node to begin one.
    fn look_for_table(&mut self, joining: &mut Joining, peers: &mut Peers, table: &Table, now: Now) {
        let has_usage_from_disk = joining.has_saved_usage && joining.previous.is_none();
        if self.must_let_members_agree(joining.saved, peers, table, now) {
            return;
        }

        // No cluster is begun while a new peer has yet to send its list. That peer may have a table, or newer saved
        // usage.
        let may_begin = !peers.awaits_a_list(now.at);
        let membership = peers.membership();
        if has_usage_from_disk
            && membership.may_begin()
            && let Some(cells) = joining.saved_cells
            && let Some(outdated) = self.outdated_table(cells, &joining.last_members, peers, now)
        {
            let mut joining_too = peers.live_members(now.at).filter(|(_, member)| member.status.table.is_none());
            let may_begin = may_begin && !membership.awaits_status_of(&joining.last_members, now.at);
            if may_begin && joining_too.all(|(peer, member)| membership.is_newer(peers[peer].node(), member)) {
                drop(joining_too);
                let members = u16::try_from(membership.members()).unwrap_or(u16::MAX);
                joining.outranking_members = members.max(outdated.members.saturating_add(1));
                self.bootstrap(joining, peers, table, now);
            }
        } else if may_begin && membership.should_bootstrap(peers.pace().stale_after, now.at) {
            self.bootstrap(joining, peers, table, now);
        } else {
            joining.ask_for_copy(peers, now);
        }
    }

    /// Begins a cluster with the node's own table.
    fn bootstrap(&mut self, joining: &mut Joining, peers: &mut Peers, table: &Table, now: Now) {
        if let Some(previous) = &joining.previous {
            // A copy that was never finished has replaced the node's own table. The copy is dropped, and the own
            // entries are added back like those of any previous table.
            self.replace_table(table, previous.hash_key, previous.lineage.clone(), &[], now);

            joining.metered = Some(self.metered_addition(Addition::Both, joining.origin_of(previous), table, now));
        }

        // The cluster gets a new id, unless the table has reports from an earlier run of this process. Such a table
        // keeps the id of that run's cluster.
        let has_previous_reports = joining.previous.as_ref().is_some_and(|previous| !previous.digest.is_empty());
        let has_reports = has_previous_reports || self.runs.progress(now.at).next().is_some();
        if joining.saved_cells.is_some() || !has_reports {
            let before = std::mem::take(&mut self.lineage);
            // the id includes a hash of the name, because two nodes may begin clusters in the same microsecond
            self.lineage.cluster = (now.wall / 1024 * 1024 + fnv(0, peers.me().bytes()) % 1024).max(1);
            if joining.saved > 0 {
                self.lineage.include_table(&before, joining.saved);
            }
            if joining.previous.is_none()
                && let Some(cells) = joining.saved_cells
            {
                let keeps_cells = self.begin_with_cells(cells, peers, table, now);
                if keeps_cells {
                    self.lineage.include_cells(&before);
                }
            }
            if joining.saved_cells.is_some() {
                peers.membership_mut().note_last_members(&joining.last_members, now.at);
                for run in &joining.silent_runs {
                    peers.membership_mut().note_absent(run, now.at);
                }
            }
        }

        if joining.misses_seeds {
            // The seeds that have not responded may have saved cells, and no cell may be folded before those are
            // merged. A placeholder run that is listed as silent prevents folding. Its empty id belongs to no real
            // node.
            peers.membership_mut().note_absent(&RunId { node: "".into(), number: 0 }, now.at);
        }

        joining.stage = JoinStage::Adding(TableId { cluster: self.lineage.cluster, members: 0 }, Addition::Both);
    }

    /// Empties the table so that another table can be loaded, and returns the old contents.
    fn replace_table(
        &mut self,
        table: &Table,
        hash_key: [u8; 16],
        lineage: Lineage,
        digest: &[Progress],
        now: Now,
    ) -> PreviousTable {
        let previous = PreviousTable {
            hash_key: table.hash_key(),
            lineage: std::mem::replace(&mut self.lineage, lineage),
            digest: self.runs.progress(now.at).collect(),
            shards: table.clear(hash_key, now),
        };
        self.runs.replace(digest, now.at);
        self.folding.clear();
        previous
    }

    /// Begins to receive a copy, if this node has asked that peer for it.
    pub fn begin_copy(&mut self, peers: &Peers, peer: PeerIndex, table: &Table, head: CopyHead, now: Now) {
        let Some(id) = peers.member(peer).and_then(|member| member.status.table) else { return };
        let donor = peers[peer].run_id();
        let is_asked =
            |joining: &mut Joining| joining.attempt == head.attempt && joining.stage == JoinStage::Asked(donor.clone());
        let Some(mut joining) = self.joining.take_if(is_asked) else { return };
        let replaced = self.replace_table(table, head.hash_key, head.lineage, &head.digest, now);
        joining.previous.get_or_insert(replaced);
        joining.stage = JoinStage::Copying(donor, id);
        self.joining = Some(joining);
    }

    /// Whether this peer is sending this node a copy of its table.
    pub fn is_copying_from(&self, peers: &Peers, peer: PeerIndex) -> bool {
        self.joining.as_ref().and_then(|joining| joining.copied_from(peers, peer)).is_some()
    }

    /// Takes in an item of the copy that a peer is sending. `key` and `rule` are as the peer has them, whatever this
    /// node's limits say.
    pub fn copy_key(
        &self,
        PeerRef { peers, index: peer }: PeerRef<'_>,
        table: &Table,
        RuledKey { key, rule }: RuledKey<'_>,
        item: KeyItem,
        now: Now,
    ) {
        let renumber_if_known = |cell: &mut Cell| {
            let Some(run) = peers[peer].run_of(cell.run) else { return false };
            cell.run = run;
            true
        };

        let mut shard = table.lock(key);
        match item {
            KeyItem::Copy(mut copied) => {
                copied.cells.retain_mut(renumber_if_known);
                shard.entry_under(key, rule, now).install(&copied, super::reset_stage(peers), now);
            }
            KeyItem::Ended(mut period) => {
                period.cells.retain_mut(renumber_if_known);
                shard
                    .entry_for(key, rule, now)
                    .metered()
                    .edit_periods(now, |periods, running| periods.install(running, rule, &period));
            }
            KeyItem::Excess { part, tokens } => {
                let excess = Ended::new(Arc::clone(rule), part, Amount::tokens(tokens));
                shard
                    .entry_for(key, rule, now)
                    .metered()
                    .edit_periods(now, |periods, running| periods.add(running, &excess));
            }
            KeyItem::Move { at, from, part } if rule.is_metered() => {
                let moves = [Move::new(at, from, Numbered { rule, part })];
                shard
                    .entry_for(key, rule, now)
                    .metered()
                    .edit_periods(now, |periods, running| periods.add_moves(running, &moves));
            }
            KeyItem::Cancel(all) => _ = shard.entry_for(key, rule, now).metered().cancel(&all, now),
            KeyItem::Name(name) => shard.metered().install_name(key, rule, &name),
            _ => {}
        }
    }

    /// Ends the copy that a peer is sending. Returns whether the leases that this node knows are out of date.
    pub fn end_copy(&mut self, peers: &Peers, peer: PeerIndex, table: &Table, now: Now) -> bool {
        let Some(id) = self.joining.as_ref().and_then(|joining| joining.copied_from(peers, peer)) else { return false };
        let Some(mut joining) = self.joining.take() else { return false };
        let previous = joining.previous.as_ref();
        let addition = previous.map(|previous| self.addition_of(previous, &joining, now));
        // What the node has granted alone is in its unsent counts. As a part of its totals, the cluster's would hide it.
        let is_behind = previous.is_some_and(|previous| self.lineage.is_ahead_of(&previous.lineage));
        let unmetered = if is_behind && !self.unsent.is_empty() { Some(Addition::Cells) } else { addition };
        joining.stage = JoinStage::Adding(id, unmetered.unwrap_or(Addition::Nothing));
        joining.metered = previous
            .zip(addition)
            .map(|(previous, addition)| self.metered_addition(addition, joining.origin_of(previous), table, now));
        // Leases from an old snapshot are out of date. They may have ended since, and the cluster may no longer
        // remember that they have.
        let has_same_hashes = previous.is_some_and(|previous| previous.hash_key == table.hash_key());
        let is_outdated = match addition {
            None => true,
            Some(Addition::Nothing) => !joining.is_rejoining,
            Some(Addition::Cells) => !joining.is_rejoining && !joining.has_unsent_leases,
            Some(Addition::Usage | Addition::Both) => false,
        };
        self.joining = Some(joining);
        is_outdated || !has_same_hashes
    }

    /// Reports the last counts of this run, which ends. The table was current when the wall clock showed `saved`.
    pub fn end_run(&mut self, peers: &mut Peers, table: &Table, saved: WallNanos, now: Now) {
        self.report(peers, table, crate::table::Urgency::All, now);
        // The sweep may not have dropped the cells of folded runs yet. A peer that has dropped them brings their tokens
        // as a total, so they would count twice.
        for mut shard in table.each_shard() {
            shard.fold(&self.runs);
        }

        let joining = self.joining.get_or_insert_default();
        if peers.membership().table().is_some() {
            joining.saved = saved;
        }
        if !matches!(joining.stage, JoinStage::Adding(..)) {
            joining.stage = JoinStage::Looking;
        }
        joining.is_rejoining = true;
        self.measured = None;
    }

    /// Begins the next run after [`Self::end_run`]. The new run joins the members of `list`, and brings the table's
    /// counts along.
    pub fn begin_run(&mut self, peers: &mut Peers, list: &List, now: Now) {
        debug_assert!(self.joining.is_some(), "the last run has ended");
        peers.rejoin(list, self.joining.as_ref().map_or(0, |joining| joining.saved), now.at);
        self.own = self.runs.index(&peers.membership().run_id());
    }
}

impl Joining {
    fn origin_of<'p>(&self, previous: &'p PreviousTable) -> PreviousOrigin<'p> {
        let PreviousTable { lineage, digest, .. } = previous;
        PreviousOrigin { lineage, digest, saved: self.saved, cells: self.saved_cells }
    }

    /// The id of the table that this peer is sending a copy of.
    fn copied_from(&self, peers: &Peers, peer: PeerIndex) -> Option<TableId> {
        match &self.stage {
            JoinStage::Copying(donor, id) if peers[peer].is_run(&donor.node, donor.number) => Some(*id),
            _ => None,
        }
    }

    /// Asks a member for a copy, unless one that still responds has been asked.
    fn ask_for_copy(&mut self, peers: &mut Peers, now: Now) {
        if let JoinStage::Asked(donor) | JoinStage::Copying(donor, _) = &self.stage
            && peers.find_run(donor).is_some_and(|peer| peers.member(peer).is_some() && peers.expects(peer, now.at))
        {
            return;
        }
        let ranked = peers.live_members(now.at).filter_map(|(peer, member)| Some((member.status.table?.rank(), peer)));
        let ranked: Vec<_> = ranked.collect();
        let best = ranked.iter().map(|(rank, _)| *rank).max();
        let donors: Vec<_> = ranked.into_iter().filter(|(rank, _)| Some(*rank) == best).map(|(_, peer)| peer).collect();
        let Some(donor) = peers.next_of(&donors) else { return };
        // This node's status is sent first, because the peer sends a copy only to a run that it knows as a member.
        peers.tell(now.at);
        self.attempt += 1;
        self.stage = JoinStage::Asked(peers[donor].run_id());
        peers[donor].queue(&Item::AskCopy(self.attempt));
    }
}
