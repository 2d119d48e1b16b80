//! Brings the [counts](crate::crdt) of every run to every node.
//!
//! Each key has a PN-counter, in which a run writes its grants and refunds to its own *cells*. A run
//! sends its changed cells in numbered *reports*. A node's *digest* says which reports of each run it has. Once all
//! members have all reports of an ended run, its cells are *folded*: they are dropped, and their tokens stay in the
//! usage. See also the terms in `internals.rs`.
//!
//! | file | does |
//! | --- | --- |
//! | `report.rs` | sends this run's new counts to all peers |
//! | `merge.rs` | takes in the counts of other runs |
//! | `catch_up.rs` | walks through the table for a peer that has missed reports, or needs a copy |
//! | `joining` | gets this node a table: a copy from a member, or its own if it begins a cluster |
//! | `metering` | all that only the keys of metered limits need |
//! | `unsent.rs` | adds the counts that this node could not send before it joined |
//!
//! [`Replication`] owns the state that these files share: the digest, the table's lineage, and the progress of a join.
//! The counts themselves are in the entries of the table.

mod catch_up;
mod joining;
mod merge;
pub mod metering;
mod report;
#[cfg(test)]
mod tests;
mod unsent;

use self::joining::Joining;
use self::metering::HiddenUsage;
use self::metering::finality::Finality;
pub use self::report::has_announcement;
pub use self::unsent::Doubt;
use crate::cluster::membership::{List, Peer, Stage};
use crate::crdt::{Ancestor, Lineage, Progress, RUNS_KEPT, RunId, RunIndex, Runs};
use crate::gossip::peers::{PeerIndex, Peers};
use crate::model::time::{Instant, Nanos, Now};

/// A node takes no more runs from peers once it knows this many.
const RUNS_MAX: usize = 4 * RUNS_KEPT;

/// The state of a node's exchange of counts.
#[derive(Debug)]
pub struct Replication {
    runs: Runs,
    /// The index of this node's run in `runs`.
    own: RunIndex,
    /// The serial number of the last cell that this node has begun.
    serial: u32,
    /// Where the counts in the table come from.
    lineage: Lineage,
    /// The progress of this node's join. `None` once the node has a table.
    joining: Option<Joining>,
    /// The parts of the restored snapshot with counts that the cluster may lack.
    unsent: Vec<unsent::UnsentPart>,
    /// When the counts of slow limits were last reported, and when all counts were.
    reported_slow: Instant,
    reported_all: Instant,
    /// Before this instant, the keys' levels may lack old grants of peers. See [`Self::note_missed_counts`].
    levels_current_from: Instant,
    /// The report whose confirmation time is being measured: when it was sent, and its number.
    measured: Option<(Instant, u64)>,
    /// How long each measured report took until all members had confirmed it.
    converged: Vec<Nanos>,
    /// The runs that are folded when the last recount settles. Empty once it has.
    folding: Vec<RunId>,
    finality: Finality,
    hidden_usage: HiddenUsage,
}

/// The length of each stage in which a node forgets a reset, see [`crate::crdt::reset`]. A stage is long enough for
/// every member to hear of the stage before.
pub const fn reset_stage(peers: &Peers) -> Nanos {
    peers.pace().forget_after.times(2)
}

impl Replication {
    /// Creates the state for the run `own`. A node without a cluster has its table from the start.
    pub fn new(own: &RunId, clustered: bool) -> Self {
        let mut runs = Runs::default();
        Self {
            own: runs.index(own),
            runs,
            serial: 0,
            lineage: Lineage::default(),
            joining: clustered.then(Joining::default),
            unsent: Vec::new(),
            reported_slow: Instant::START,
            reported_all: Instant::START,
            levels_current_from: Instant::START,
            measured: None,
            converged: Vec::new(),
            folding: Vec::new(),
            finality: Finality::default(),
            hidden_usage: HiddenUsage::default(),
        }
    }

    /// The metered usage that this node's joins may have lost.
    pub const fn hidden_usage(&self) -> HiddenUsage {
        self.hidden_usage
    }

    /// The runs whose counts this node knows.
    pub const fn runs(&self) -> &Runs {
        &self.runs
    }

    /// The index of this node's run.
    pub const fn own(&self) -> RunIndex {
        self.own
    }

    pub const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Whether the node's table is complete. The table is incomplete while the node joins.
    pub const fn has_table(&self) -> bool {
        self.joining.is_none()
    }

    /// Returns this node's index for a run that a peer names.
    ///
    /// If the run is new and this node already knows too many runs, the result is an index that belongs to no run.
    pub fn learn_run(&mut self, id: &RunId) -> RunIndex {
        if self.runs.len() < RUNS_MAX { self.runs.index(id) } else { self.runs.find(id).unwrap_or_default() }
    }

    /// Notes that the cluster's table includes the counts of these earlier clusters.
    pub fn include_ancestors(&mut self, ancestors: &[Ancestor]) {
        self.lineage.include(ancestors);
    }

    /// This node's digest of the runs that have ended, and whose counts some member may lack.
    pub fn ended(&self, list: &List, now: Instant) -> Vec<Progress> {
        let open = self.runs.progress(now).filter(|of| of.forgotten_in.is_none());
        open.filter(|of| !list.has(&of.run.node, of.run.number)).collect()
    }

    /// Notes that this node has divided under `list`. A peer may settle that recount from now on.
    pub fn note_divided(&mut self, list: &List, now: Instant) {
        let folding = if list.has_silent(now) { Vec::new() } else { self.ended(list, now) };
        self.folding = folding.into_iter().map(|of| of.run).collect();
    }

    /// Folds the runs of the last recount, if a peer has settled it and a new list has interrupted it at this node.
    ///
    /// Otherwise the members would disagree on which tokens are in cells, and each would add a backup's totals differently.
    pub fn fold_like_peers(&mut self, peers: &Peers, now: Instant) {
        // a peer settles all these runs at once, so one of them shows it
        let Some(run) = self.folding.first() else { return };
        let membership = peers.membership();
        let has_settled = |peer: &Peer| {
            let has_divided_too = peer.status.division.is_some() && peer.status.division == membership.division();
            let is_open = peer.status.ended.iter().any(|of| of.run == *run);
            has_divided_too && membership.has_reached(peer, Stage::Prepared) && !is_open
        };

        if membership.preparation().is_some() && peers.live_members(now).any(|(_, peer)| has_settled(peer)) {
            let folding = std::mem::take(&mut self.folding);
            self.runs.settle(|run| !folding.contains(run), true, now);
        }
    }

    /// Notes that all members of `list` have all counts of the runs that have ended. Those runs are folded at once,
    /// unless the list has a silent run.
    pub fn settle(&mut self, list: &List, now: Instant) {
        // No run is folded while the list has a run that was ended for its silence. That run may come back, and all
        // cells are then needed to tell which of its tokens are new.
        self.runs.settle(|run| list.has(&run.node, run.number), !list.has_silent(now), now);
        self.folding.clear();
    }

    /// Begins a recount that also compares the settled runs, if `peer` is a member from another side of a partition.
    ///
    /// A node from another side usually has to rejoin, and copies the table. But a joining node that meets both sides
    /// merges their lists. That can make members of runs that lack what the other side has settled.
    pub fn compare_with_other_side(&mut self, peers: &mut Peers, peer: PeerIndex, now: Instant) {
        let has_diverged = peers.member(peer).is_some_and(|member| peers.membership().has_diverged(&member.status));
        if has_diverged && self.runs.reopen() {
            peers.membership_mut().restart_recount(now);
        }
    }

    /// Forgets the runs and the unsent counts that have expired.
    pub fn expire(&mut self, now: Now) {
        self.runs.expire(now.at);
        self.expire_unsent(now);
    }
}
