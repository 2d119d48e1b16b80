//! Merges the metered usage on the nodes' disks after all nodes have stopped.
//!
//! A node saves the PN-counter cells of its metered keys, and its digest. A node that begins a cluster keeps these
//! cells. A node that joins adds what its own cells have beyond the cluster's. So the order in which nodes stop and
//! start makes no difference, and no refund is undone.
//!
//! A disk also has usage that is in no cell any more, because its cells were folded. Such usage can't be merged, since
//! the cells on an older disk may hold the same tokens. Only the node that begins a cluster can bring all of it. So if
//! a cluster has begun without most of the last members, a node with a newer disk begins another cluster in its place.
//! The members then join that cluster, and bring their cells.
//!
//! A disk may also have only totals. When its node joins, it raises the cluster's usage outside cells to its own total.
//! If the cluster had restored cells, the same tokens would count twice. So a cluster keeps the cells only if all nodes
//! have saved theirs. Its [lineage](crate::crdt::Lineage) then tells a node with only totals to add nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::overlap::ImportOverlap;
use crate::cluster::membership::{MemberStatus, TableId};
use crate::cluster::stored::{UsagePart, schema};
use crate::crdt::{AWAY_MAX, Addition, Cell, Counter, Lineage, Progress, RunId, RunIndex};
use crate::gossip::peers::Peers;
use crate::gossip::replication::Replication;
use crate::metering::Numbered;
use crate::model::amount::Amount;
use crate::model::limit::Period;
use crate::model::time::{Nanos, Now, WallNanos};
use crate::table::{Entry, Table};

/// What is known about cells that were restored from this node's disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SavedCells {
    /// The wall-clock time at which the digest of the cells was saved.
    saved: WallNanos,
    /// Whether all nodes of the cluster have saved their cells.
    have_all_cells: bool,
}

/// Where the counts of a joining node's previous table come from.
#[derive(Clone, Copy)]
pub(crate) struct PreviousOrigin<'a> {
    pub lineage: &'a Lineage,
    pub digest: &'a [Progress],
    /// The wall-clock time at which the table was current.
    pub saved: WallNanos,
    /// Set if its cells come from a disk.
    pub cells: Option<SavedCells>,
}

/// Which tokens of a joining node's totals the cluster may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PossibleLoss {
    /// All of them, because the cluster's totals may be other tokens.
    WholeTotals,
    /// Those that exceed the cluster's totals. These come from an earlier state of the joining node's table.
    Excess,
}

/// How the metered keys of a joining node's previous table are added to the cluster's table.
#[derive(Debug)]
pub(crate) struct MeteredAddition {
    pub addition: Addition,
    /// If the cells come from a disk, the runs whose cells can be compared with the cluster's.
    pub comparable: Option<BTreeSet<RunIndex>>,
    /// The runs whose cells can't be compared, because the cluster has folded them.
    folded: BTreeSet<RunIndex>,
    /// The previous table's digest.
    progress: BTreeMap<RunIndex, Progress>,
    /// Whether the cluster began from newer disks than the previous table did, and has all reports that the previous
    /// table has folded.
    ///
    /// The previous table's usage outside cells is then outdated, except in the periods that it has closed.
    pub is_superseded: bool,
    /// Whether the cluster began from a disk, and did so after the previous table's cluster began.
    ///
    /// Usage that an administrator has imported into the previous table may then already include the usage on that
    /// disk.
    pub is_replaced: bool,
    pub overlap: ImportOverlap,
    /// Set if the cluster may lack usage that the previous table has only as totals.
    possible_loss: Option<PossibleLoss>,
}

impl MeteredAddition {
    /// Whether the cells of a run are merged with the cluster's. Otherwise their tokens are a part of the totals.
    pub fn merges(&self, run: RunIndex) -> bool {
        self.comparable.as_ref().is_none_or(|runs| runs.contains(&run)) && !self.folded.contains(&run)
    }

    /// Whether the previous table has had this version of a cell.
    pub fn has_seen(&self, cell: &Cell) -> bool {
        self.progress.get(&cell.run).is_some_and(|of| cell.report <= of.highest)
    }

    /// Whether the previous table's totals under `limit` may have some tokens of a cell that it lacks.
    pub fn may_have_in_totals(&self, limit: &str, cell: &Cell) -> bool {
        let may_have_folded_older = self.progress.get(&cell.run).is_some_and(|of| of.is_folded);
        self.has_seen(cell) || may_have_folded_older || self.overlap.is_in_previous(limit)
    }

    /// What the previous table adds to the metered keys of `limit`.
    pub fn addition_under(&self, limit: &str) -> Addition {
        let may_overlap = self.addition != Addition::Nothing && self.overlap.is_in_cluster(limit);
        if may_overlap { Addition::Usage } else { self.addition }
    }

    pub fn possible_loss_under(&self, limit: &str) -> Option<PossibleLoss> {
        if self.overlap.is_in_cluster(limit) { Some(PossibleLoss::WholeTotals) } else { self.possible_loss }
    }
}

/// For each row of a key, the tokens whose cells a previous table has dropped, while the cluster still has those cells.
///
/// The previous table has these tokens in its usage outside cells. They are subtracted from that usage before it is
/// added, or they would count twice.
#[derive(Debug, Default)]
pub(crate) struct DroppedCells(Vec<(Period, Amount)>);

impl DroppedCells {
    /// Compares the `previous` entry of a key with the cluster's `own`. `was_known` says whether the previous table has
    /// had the tokens of a cell.
    pub fn find(previous: &Entry, own: &Entry, was_known: impl Fn(&Cell) -> bool) -> Self {
        let is_kept =
            |cell: &Cell| previous.counter().find(cell).is_some() || previous.periods().with_cell(cell).is_some();
        let is_dropped = |cell: &Cell| !cell.is_restored && was_known(cell) && !is_kept(cell);
        let ended = own.periods().ended().iter().map(|ended| (ended.numbered(), ended.counter()));
        let running = own.rule().is_metered().then(|| (own.running(), own.counter()));
        let in_row = |(stay, counter): (Numbered<'_>, &Counter)| {
            let dropped = counter.cells().filter(is_dropped).filter(|cell| cell.part == stay.part);
            (previous.periods().row_of(stay).period(), dropped.map(|cell| cell.counted.net()).sum())
        };
        Self(ended.chain(running).map(in_row).collect())
    }

    /// Subtracts the dropped cells of one row from `tokens`. `tokens` is the usage outside cells that the `previous`
    /// entry has in the row of `stay`.
    pub fn subtract_from(&self, tokens: u64, previous: &Entry, stay: Numbered<'_>) -> u64 {
        let is_in_row = |row: Period| stay.rule.is_metered() && row == previous.periods().row_of(stay).period();
        let dropped: Amount = self.0.iter().filter(|(row, _)| is_in_row(*row)).map(|(_, tokens)| *tokens).sum();
        (Amount::tokens(tokens) - dropped).ceil()
    }
}

impl Replication {
    /// Returns the digest to save together with cells.
    ///
    /// `before` is the digest from before the first of those cells was saved. Only its reports are marked as complete,
    /// because later ones may be saved in part. The result also names the silent runs of which this node has no report,
    /// so that the next cluster waits for them too.
    pub fn digest_to_save(&self, peers: &Peers, before: &[Progress], now: Now) -> schema::Digest {
        let complete_before =
            |of: &Progress| before.iter().find(|known| known.run == of.run).map(|known| known.complete);
        let progress =
            self.runs.progress(now.at).map(|of| Progress { complete: complete_before(&of).unwrap_or(0), ..of });
        let silent = peers.membership().list().silent_runs(now.at);
        let unreported = silent.map(|(node, number)| RunId { node: Arc::clone(node), number }).filter_map(|run| {
            let has_reported = self.runs.find(&run).is_some_and(|run| self.runs.highest(run) > 0);
            (!has_reported).then_some(Progress { run, complete: 0, highest: 0, forgotten_in: None, is_folded: false })
        });
        schema::Digest { progress: progress.chain(unreported).map(|of| (&of).into()).collect(), lacks_cells: false }
    }

    /// Takes in the runs and the digest of a part of the saved usage. Returns this node's index for each of the part's
    /// runs. There are none unless the node is joining a cluster, because only then does it need cells.
    pub fn restore_runs(&mut self, part: &UsagePart, now: Now) -> Vec<RunIndex> {
        let has_cells = !part.runs.is_empty() || part.digest.is_some();
        let Some(joining) = self.joining.as_mut().filter(|_| has_cells) else { return Vec::new() };
        joining.saved_cells.get_or_insert_default();

        let runs = Vec::from_iter(part.runs.iter().map(|run| self.runs.index(&run.into())));
        let stays = part.keys.iter().flat_map(|key| key.ended.iter().chain([&key.running]));
        for cell in stays.flat_map(|stay| &stay.cells) {
            if let Some(run) = runs.get(cell.run as usize) {
                self.runs.note(*run, cell.report);
            }
        }

        if let Some(digest) = &part.digest {
            let progress = Vec::from_iter(digest.progress.iter().map(Progress::from));
            joining.saved_cells = Some(SavedCells { saved: part.wall, have_all_cells: !digest.lacks_cells });
            self.runs.restore(&progress, self.own, now.at);
            joining.silent_runs = progress.into_iter().filter(|of| of.highest == 0).map(|of| of.run).collect();
        }
        runs
    }

    /// Whether this node must wait a moment before it brings usage that the cluster lacks. Its previous table was current
    /// at the wall-clock time `saved`.
    ///
    /// The node's arrival may have interrupted a recount, so the members must first agree on which runs are folded. See
    /// [`Self::fold_like_peers`]. The node must also hear of the cluster's imports.
    pub(crate) fn must_let_members_agree(&self, saved: WallNanos, peers: &Peers, table: &Table, now: Now) -> bool {
        let is_new_list = peers.membership().announcing_for(now.at).is_some_and(|time| time < peers.pace().stale_after);
        let lacks_usage = |of: Lineage| {
            of.addition(&self.lineage, saved) == Addition::Both || of.has_begun_without(&self.lineage, saved)
        };
        let mut lineages = peers.live_members(now.at).filter_map(|(_, member)| lineage_of(&member.status));
        let has_metered = || table.catalog().limits.iter().any(|(_, limit)| limit.rule().is_metered());

        saved > 0 && is_new_list && lineages.any(lacks_usage) && has_metered()
    }

    /// Returns the id of the members' table if this node has to replace it with the table from its own disk.
    ///
    /// That is so if the cluster is less than a day old, began without this disk's usage, and has at most half of the
    /// `last_members` that the disk names. All of them must also have saved their cells.
    ///
    /// While the status of one of these members is awaited, the cluster is assumed to lack too many of them. The node
    /// must then neither copy nor replace the table.
    pub(crate) fn outdated_table(
        &self,
        cells: SavedCells,
        last_members: &[Arc<str>],
        peers: &Peers,
        now: Now,
    ) -> Option<TableId> {
        let tables = peers.live_members(now.at).filter_map(|(_, member)| Some((member.status.table?, &member.status)));
        let (table, status) = tables.max_by_key(|(table, _)| table.rank())?;
        let lineage = lineage_of(status)?;
        let is_young = Nanos(now.wall).since(Nanos(table.cluster)) < AWAY_MAX;
        let is_minority = 2 * peers.membership().count_joined(last_members) <= last_members.len()
            || peers.membership().awaits_status_of(last_members, now.at);
        let is_replaceable = cells.have_all_cells && is_young && is_minority;
        let is_outdated = is_replaceable && lineage.has_begun_without(&self.lineage, cells.saved);
        is_outdated.then_some(table)
    }

    /// Prepares a table from this node's disk to be the first table of a new cluster.
    ///
    /// Returns whether the table keeps its cells. It does only if all nodes of the last cluster have saved theirs.
    pub(crate) fn begin_with_cells(&mut self, cells: SavedCells, peers: &mut Peers, table: &Table, now: Now) -> bool {
        if !cells.have_all_cells {
            self.runs.restore(&[], self.own, now.at);
        }
        let runs = self.runs.progress(now.at).filter(|of| !of.is_folded).filter_map(|of| self.runs.find(&of.run));
        self.await_runs(runs, peers, now);
        for mut shard in table.each_shard() {
            shard.fold(&self.runs);
        }
        cells.have_all_cells
    }

    /// Keeps the cells of `runs` from being folded, because their nodes may yet start with newer states of those cells.
    pub(crate) fn await_runs(&self, runs: impl Iterator<Item = RunIndex>, peers: &mut Peers, now: Now) {
        for run in runs.filter_map(|run| self.runs.id(run)) {
            peers.membership_mut().note_absent(run, now.at);
        }
    }

    /// Decides how the metered keys of a previous table are added. `addition` is the decision for its other keys.
    pub(crate) fn metered_addition(
        &self,
        addition: Addition,
        origin: PreviousOrigin<'_>,
        table: &Table,
        now: Now,
    ) -> MeteredAddition {
        let PreviousOrigin { lineage, digest, cells, .. } = origin;
        let is_known = |run: RunIndex| self.runs.highest(run) > 0;
        let runs = || digest.iter().filter_map(|of| Some((self.runs.find(&of.run)?, of)));
        // A common run shows that the cluster has kept the saved cells. A cluster that began from totals knows none of
        // their runs.
        let shares_runs = runs().any(|(run, _)| is_known(run));
        let has_kept_cells = shares_runs || self.lineage.has_kept_cells_since(lineage);
        let has_cells = self.lineage.has_cells_of(lineage) && has_kept_cells;

        let has_folded_more = runs().any(|(run, of)| of.is_folded && of.highest > self.runs.highest(run));
        let is_replaced = addition == Addition::Both && self.lineage.has_begun_beside(lineage);
        let is_superseded = addition == Addition::Both && self.lineage.supersedes(lineage) && !has_folded_more;
        let addition = if has_cells || is_superseded { Addition::Cells } else { addition };

        let comparable = cells.map(|SavedCells { saved, .. }| {
            // If the disk is older than `AWAY_MAX`, the cluster may have had a run's tokens and then forgotten the run.
            // So of such a disk, only the runs that the cluster still knows are compared.
            let is_recent = Nanos(now.wall).since(Nanos(saved)) < AWAY_MAX;
            let is_comparable = |(run, of): &(RunIndex, &Progress)| {
                let is_folded = of.is_folded || self.runs.is_folded(*run);
                let may_be_forgotten = !is_recent && !is_known(*run);
                !is_folded && !may_be_forgotten
            };
            let has_use = addition == Addition::Cells || shares_runs;
            if !has_use {
                return BTreeSet::new();
            }
            runs().filter(is_comparable).map(|(run, _)| run).collect()
        });

        let progress = runs().map(|(run, of)| (run, of.clone())).collect();
        let has_new_cells = runs().any(|(run, of)| of.highest > self.runs.known_until(run));
        let overlap = ImportOverlap::find(
            &table.catalog().records,
            &self.lineage,
            origin.lineage,
            origin.saved,
            has_new_cells,
            now,
        );

        // Two clusters that began from the same disks may have different versions of one cell. If this one has folded its
        // version, the other would be added in full.
        let is_apart = self.lineage.addition(lineage, origin.saved) == Addition::Both;
        let folded = runs().map(|(run, _)| run).filter(|run| is_apart && self.runs.is_folded(*run)).collect();

        let metered = MeteredAddition {
            addition,
            comparable,
            folded,
            progress,
            is_superseded,
            is_replaced,
            overlap,
            possible_loss: None,
        };
        MeteredAddition { possible_loss: self.possible_loss(origin, &metered, now), ..metered }
    }
}

/// The lineage of a member's table. `None` if it has no table.
fn lineage_of(status: &MemberStatus) -> Option<Lineage> {
    Some(Lineage { cluster: status.table?.cluster, ancestors: status.ancestors.clone() })
}
