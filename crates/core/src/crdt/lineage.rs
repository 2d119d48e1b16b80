//! Which cluster a table belongs to, and which snapshots it includes.
//!
//! After all nodes have stopped, one of them begins a new cluster from the table on its disk. The cluster that wrote
//! that table becomes an ancestor of the new one. Each node that joins then compares the lineage of its own saved
//! table with the cluster's, to find out what it can add without counting tokens twice.
//!
//! The usage of metered keys can be saved in two ways. With the *cells* of their PN-counters, two tables can be merged
//! exactly. If a snapshot has only the totals, the higher total wins. `gossip/replication/metering/saved_cells.rs` has
//! the details.

use bincode::{Decode, Encode};

use super::ancestor::Ancestor;
use crate::model::time::{Nanos, WallNanos};

/// The most ancestors that a lineage remembers.
pub const ANCESTORS_MAX: usize = 16;
/// Nodes that stop together write their snapshots within this time. So a snapshot is only outdated if the cluster
/// includes one that is newer by at least this much.
const TOGETHER: Nanos = Nanos::from_secs(60);
/// A running node saves its metered usage within this time. So two disks whose times differ by less are treated as
/// equally recent.
const USAGE_SAVED_WITHIN: Nanos = Nanos::SECOND;

/// Where the counts in a table come from. A cluster begins when a node finds no other node with a table. The cluster
/// lasts as long as any node has its table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Lineage {
    /// Identifies the cluster. An older cluster has a smaller number. 0 stands for a snapshot that names no cluster.
    pub cluster: u64,
    /// Earlier clusters whose counts are included. The youngest comes first.
    pub ancestors: Vec<Ancestor>,
}

/// What another table, such as the table that a joining node brings, adds to a cluster's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addition {
    /// The other table adds nothing, because the cluster includes a later state of it.
    Nothing,
    /// The other table adds the PN-counter cells that the cluster lacks. The cluster has the rest of its usage already.
    Cells,
    /// The other table adds its usage where that is higher than the cluster's. The cluster began from an earlier state
    /// of the other table.
    Usage,
    /// The other table adds the cells that the cluster lacks, and the rest of its usage where that is higher than the
    /// cluster's.
    Both,
}

impl Lineage {
    /// What a table of the lineage `other` adds to a table of this lineage. `saved` is the wall-clock time at which the
    /// other table was last current.
    pub(crate) fn addition(&self, other: &Self, saved: WallNanos) -> Addition {
        if other.cluster == self.cluster {
            return Addition::Cells;
        }
        match self.included(other.cluster) {
            Some(included) if saved.saturating_add(TOGETHER.0) <= included => Addition::Nothing,
            Some(_) => Addition::Usage,
            None if other.included(self.cluster).is_some() => Addition::Cells,
            None => Addition::Both,
        }
    }

    /// Whether neither cluster descends from the other, and they have no common ancestor. Their totals then don't show
    /// whether they have counted the same tokens.
    pub(crate) fn is_unrelated_to(&self, other: &Self) -> bool {
        let has_common_ancestor = other.ancestors.iter().any(|theirs| self.included(theirs.cluster).is_some());
        self.addition(other, 0) == Addition::Both && !has_common_ancestor
    }

    /// Whether `cluster` is this one, or one of its ancestors.
    pub(crate) fn has_cluster(&self, cluster: u64) -> bool {
        self.cluster == cluster || self.included(cluster).is_some()
    }

    /// Whether this cluster includes a table that was saved before that wall-clock time.
    pub(crate) fn has_disk_from_before(&self, time: WallNanos) -> bool {
        self.ancestors.iter().any(|ancestor| ancestor.saved < time)
    }

    /// Whether this cluster began with the cells on a disk, and the `other` has that disk's usage only as totals.
    pub(crate) fn has_cells_for_totals_of(&self, other: &Self) -> bool {
        let is_related = self.ancestors.iter().any(|ancestor| other.included(ancestor.cluster).is_some());
        is_related && self.has_begun_with_cells() && !other.shares_cells_with(self)
    }

    /// Whether this cluster has kept the cells of one of the `other`'s ancestors.
    fn shares_cells_with(&self, other: &Self) -> bool {
        let mut theirs =
            other.ancestors.iter().map(|ancestor| Self { cluster: ancestor.cluster, ancestors: Vec::new() });
        theirs.any(|ancestor| self.has_cells_of(&ancestor) && self.has_kept_cells_since(&ancestor))
    }

    /// Whether this cluster includes nothing but the cells of the `other` and of its ancestors.
    pub(crate) fn includes_only(&self, other: &Self) -> bool {
        self.ancestors.iter().all(|ancestor| ancestor.has_cells && other.has_cluster(ancestor.cluster))
    }

    /// Whether a table of the lineage `other` was saved after the last state of it that this cluster includes.
    pub(crate) fn lacks_state_of(&self, other: &Self, saved: WallNanos) -> bool {
        other.cluster != self.cluster && self.included(other.cluster).is_none_or(|included| included < saved)
    }

    /// Whether this cluster and the `other` began apart from snapshots of one cluster, and this one from the later
    /// state. It then lacks only what the other has counted itself.
    pub(crate) fn is_ahead_of(&self, other: &Self) -> bool {
        if self.addition(other, 0) != Addition::Both {
            return false;
        }
        for theirs in &other.ancestors {
            if let Some(included) = self.included(theirs.cluster) {
                return included >= theirs.saved;
            }
        }
        false
    }

    /// Whether this cluster includes newer metered usage than a table of the lineage `other` that was saved at the
    /// wall-clock time `saved`.
    pub(crate) fn has_later_usage(&self, other: &Self, saved: WallNanos) -> bool {
        self.included(other.cluster).is_some_and(|included| saved.saturating_add(USAGE_SAVED_WITHIN.0) <= included)
    }

    /// Whether this cluster comes from a later state of a table of the lineage `other`, which was saved at the wall-clock
    /// time `saved`. That is also assumed if `other` is older than all ancestors, and some of those are forgotten.
    pub(crate) fn has_gone_on_from(&self, other: &Self, saved: WallNanos) -> bool {
        let oldest = self.ancestors.get(ANCESTORS_MAX - 1);
        self.has_later_usage(other, saved) || oldest.is_some_and(|oldest| other.cluster < oldest.cluster)
    }

    /// Whether this cluster lacks the state on a disk that was written before the cluster began. The disk has the
    /// lineage `other`, and was written at the wall-clock time `saved`.
    ///
    /// The result is false for a cluster that began from totals instead of cells, because a total does not show which
    /// cells it includes.
    pub(crate) fn has_begun_without(&self, other: &Self, saved: WallNanos) -> bool {
        let is_earlier =
            |included: u64| self.has_cells_of(other) && included.saturating_add(USAGE_SAVED_WITHIN.0) < saved;
        let lacks_state = self.included(other.cluster).is_none_or(is_earlier);
        saved < self.cluster && self.has_begun_with_cells() && lacks_state
    }

    /// Whether this cluster and the `other` descend from a common ancestor, and this one has a state of each common
    /// ancestor that is at least as recent.
    ///
    /// Both clusters must have begun from cells, and not from totals. An ancestor that only `other` has must be
    /// included there with its cells.
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        let is_covered = |theirs: &Ancestor| match self.included(theirs.cluster) {
            Some(included) => included >= theirs.saved,
            None => theirs.has_cells,
        };
        let is_related = other.ancestors.iter().any(|theirs| self.included(theirs.cluster).is_some());
        let both_began_with_cells = self.has_begun_with_cells() && other.has_begun_with_cells();
        is_related && both_began_with_cells && other.ancestors.iter().all(is_covered)
    }

    /// Whether this cluster is younger than the `other`, and began from a saved table whose metered cells it has kept.
    pub(crate) fn has_begun_beside(&self, other: &Self) -> bool {
        self.cluster > other.cluster && !self.ancestors.is_empty() && self.has_begun_with_cells()
    }

    /// Whether the cluster began with the cells of its last ancestor's metered keys, and not only with their totals.
    /// Also true if it has no ancestor.
    fn has_begun_with_cells(&self) -> bool {
        self.ancestors.first().is_none_or(|last| last.has_cells)
    }

    /// When the included counts of `cluster` were saved. `None` if it is no ancestor.
    fn included(&self, cluster: u64) -> Option<u64> {
        self.ancestors.iter().find(|ancestor| ancestor.cluster == cluster).map(|ancestor| ancestor.saved)
    }

    /// Whether the cluster of `other` is an ancestor of this one, and the cells of its metered keys were kept.
    pub(crate) fn has_cells_of(&self, other: &Self) -> bool {
        self.ancestors.iter().any(|ancestor| ancestor.cluster == other.cluster && ancestor.has_cells)
    }

    /// Whether the cells of the metered keys were kept for each ancestor from the cluster of `other` onward.
    pub(crate) fn has_kept_cells_since(&self, other: &Self) -> bool {
        self.ancestors.iter().all(|ancestor| ancestor.cluster < other.cluster || ancestor.has_cells)
    }

    /// Notes that this cluster has kept the cells of the metered keys of its ancestor `other`.
    pub(crate) fn include_cells(&mut self, other: &Self) {
        self.include(&[Ancestor { cluster: other.cluster, saved: 0, has_cells: true }]);
    }

    /// Adds ancestors. Of an ancestor that is named twice, the later time is kept.
    pub(crate) fn include(&mut self, ancestors: &[Ancestor]) {
        let mut all = std::mem::take(&mut self.ancestors);
        all.extend(ancestors.iter().filter(|ancestor| ancestor.cluster != self.cluster));
        all.sort_unstable_by_key(|ancestor| std::cmp::Reverse((ancestor.cluster, ancestor.saved)));

        for of_cluster in all.chunk_by(|one, next| one.cluster == next.cluster).take(ANCESTORS_MAX) {
            let latest = of_cluster[0];
            let has_cells = of_cluster.iter().any(|ancestor| ancestor.has_cells);
            self.ancestors.push(Ancestor { has_cells, ..latest });
        }
    }

    /// Notes that a table of the lineage `other` is included, as it was when the wall clock showed `saved`.
    pub(crate) fn include_table(&mut self, other: &Self, saved: WallNanos) {
        self.include(&other.ancestors);
        self.include(&[Ancestor { cluster: other.cluster, saved, has_cells: false }]);
    }
}
