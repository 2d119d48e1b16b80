//! Which cluster a table belongs to, and which snapshots it includes.

use bincode::{Decode, Encode};

use crate::time::Nanos;

/// The most ancestors that a lineage remembers.
pub const ANCESTORS_MAX: usize = 16;
/// Nodes that stop together write their snapshots within this time. Snapshots that are this close in time don't replace
/// each other.
const TOGETHER: Nanos = Nanos::from_secs(60);
/// A node that crashes has saved its metered usage within this time.
const USAGE_SAVED_WITHIN: Nanos = Nanos::SECOND;
/// In the time of an ancestor, this bit says that the ancestor's metered slots are included. Version 0.3.0 reads a time in
/// the far future, and so adds nothing from that ancestor.
const WITH_SLOTS: u64 = 1 << 63;

/// Where the counts in a table come from. A cluster begins when a node finds no other node with a table. The cluster
/// lasts as long as any node has its table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Lineage {
    /// Identifies the cluster. An older cluster has a smaller number. 0 stands for a snapshot that names no cluster.
    pub cluster: u64,
    /// Earlier clusters whose counts are included, each with the wall clock at which those counts were saved. The
    /// youngest cluster comes first.
    pub ancestors: Vec<(u64, u64)>,
}

/// What another table, such as the table that a joining node brings, adds to a cluster's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addition {
    /// The other table adds nothing, because the cluster includes a later state of it.
    Nothing,
    /// The other table adds the slots that the cluster lacks. The rest of the other table came from this cluster.
    Slots,
    /// The other table adds its usage where that is higher than the cluster's. The cluster began from an earlier state
    /// of the other table.
    Usage,
    /// The other table adds the slots that the cluster lacks, and the rest of its usage where that is higher than the
    /// cluster's.
    Both,
}

impl Lineage {
    /// What a table of the lineage `other` adds. `saved` is the wall time at which that table was last current.
    pub(crate) fn addition(&self, other: &Self, saved: u64) -> Addition {
        if other.cluster == self.cluster {
            return Addition::Slots;
        }
        match self.included(other.cluster) {
            Some(included) if saved.saturating_add(TOGETHER.0) <= included => Addition::Nothing,
            Some(_) => Addition::Usage,
            None if other.included(self.cluster).is_some() => Addition::Slots,
            None => Addition::Both,
        }
    }

    /// Whether this lineage includes a later state of the metered usage in a table of the lineage `other`.
    pub(crate) fn has_later_usage(&self, other: &Self, saved: u64) -> bool {
        self.included(other.cluster).is_some_and(|included| saved.saturating_add(USAGE_SAVED_WITHIN.0) <= included)
    }

    /// Whether this cluster has begun after a disk of the lineage `other` was `saved`, and lacks that state. A cluster that has
    /// begun from totals does not count, because those may include any slot.
    pub(crate) fn has_begun_without(&self, other: &Self, saved: u64) -> bool {
        let is_earlier =
            |included: u64| self.has_slots_of(other) && included.saturating_add(USAGE_SAVED_WITHIN.0) < saved;
        saved < self.cluster && self.has_begun_with_slots() && self.included(other.cluster).is_none_or(is_earlier)
    }

    /// Whether this cluster and the `other` have begun from slots, and this one has the later state of each ancestor that they
    /// share. They must share one.
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        let is_covered = |(cluster, saved): &(u64, u64)| match self.included(*cluster) {
            Some(included) => included >= saved & !WITH_SLOTS,
            None => saved & WITH_SLOTS != 0,
        };
        let is_related = other.ancestors.iter().any(|(cluster, _)| self.included(*cluster).is_some());
        is_related
            && self.has_begun_with_slots()
            && other.has_begun_with_slots()
            && other.ancestors.iter().all(is_covered)
    }

    /// Whether this cluster has begun from slots, and later than the `other`.
    pub(crate) fn has_begun_beside(&self, other: &Self) -> bool {
        self.cluster > other.cluster && !self.ancestors.is_empty() && self.has_begun_with_slots()
    }

    /// Whether the cluster has kept the metered slots of its last ancestor, or has no ancestor.
    fn has_begun_with_slots(&self) -> bool {
        self.ancestors.first().is_none_or(|(_, saved)| saved & WITH_SLOTS != 0)
    }

    fn included(&self, cluster: u64) -> Option<u64> {
        self.ancestors.iter().find(|(ancestor, _)| *ancestor == cluster).map(|(_, saved)| *saved & !WITH_SLOTS)
    }

    /// Whether this lineage has begun from a table of the lineage `other`, and has kept that table's metered slots.
    pub(crate) fn has_slots_of(&self, other: &Self) -> bool {
        self.ancestors.iter().any(|(ancestor, saved)| *ancestor == other.cluster && saved & WITH_SLOTS != 0)
    }

    /// Whether each cluster since the ancestor `other` has kept the metered slots that it began with.
    pub(crate) fn has_kept_slots_since(&self, other: &Self) -> bool {
        self.ancestors.iter().all(|(ancestor, saved)| *ancestor < other.cluster || saved & WITH_SLOTS != 0)
    }

    /// Records that the metered slots of the ancestor `other` are included.
    pub(crate) fn include_slots(&mut self, other: &Self) {
        self.include([(other.cluster, WITH_SLOTS)]);
    }

    /// Records that these ancestors are included.
    pub(crate) fn include(&mut self, ancestors: impl IntoIterator<Item = (u64, u64)>) {
        self.ancestors.extend(ancestors.into_iter().filter(|(cluster, _)| *cluster != self.cluster));
        self.ancestors.sort_unstable_by_key(|(cluster, saved)| std::cmp::Reverse((*cluster, saved & !WITH_SLOTS)));
        self.ancestors.dedup_by(|(cluster, saved), latest| {
            latest.1 |= if *cluster == latest.0 { *saved & WITH_SLOTS } else { 0 };
            *cluster == latest.0
        });
        self.ancestors.truncate(ANCESTORS_MAX);
    }

    /// Records that a table of the lineage `other` is included, as it was when the wall clock showed `saved`.
    pub(crate) fn include_table(&mut self, other: &Self, saved: u64) {
        self.include(other.ancestors.iter().copied().chain([(other.cluster, saved)]));
    }
}
