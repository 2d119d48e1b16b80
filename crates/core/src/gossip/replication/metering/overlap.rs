//! Finds the limits under which imported usage may have the same tokens as the cells from a backup.
//!
//! After a loss of all disks, an administrator may import the usage from an export, and also restore a backup. Either of
//! the two tables can then be the one that joins.

use std::collections::BTreeSet;

use crate::crdt::Lineage;
use crate::model::records::Records;
use crate::model::time::{Now, WallNanos};

/// The limits under which a joining node's previous table and the cluster's may overlap through an import.
#[derive(Debug, Default)]
pub(crate) struct ImportOverlap {
    /// The previous table's totals may include the cluster's cells.
    in_previous: BTreeSet<String>,
    /// The cluster's totals may include the previous table's cells.
    in_cluster: BTreeSet<String>,
}

impl ImportOverlap {
    /// The `previous` table was current at the time `saved`. `has_new_cells` says whether it has reports that the
    /// `cluster` lacks.
    pub fn find(
        records: &Records,
        cluster: &Lineage,
        previous: &Lineage,
        saved: WallNanos,
        has_new_cells: bool,
        now: Now,
    ) -> Self {
        let mut found = Self::default();
        for import in records.imports(now) {
            if previous.has_cluster(import.cluster) {
                if cluster.cluster != previous.cluster && cluster.has_disk_from_before(import.at) {
                    found.in_previous.insert(import.limit);
                }
            } else if has_new_cells && (saved < import.at || previous.has_disk_from_before(import.at)) {
                found.in_cluster.insert(import.limit);
            }
        }
        found
    }

    /// Whether the previous table's totals under `limit` may include any of the cluster's cells.
    pub fn is_in_previous(&self, limit: &str) -> bool {
        self.in_previous.contains(limit)
    }

    /// Whether the cluster's totals under `limit` may include any of the previous table's cells.
    pub fn is_in_cluster(&self, limit: &str) -> bool {
        self.in_cluster.contains(limit)
    }
}
