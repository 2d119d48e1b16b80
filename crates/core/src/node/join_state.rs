//! The state of a node that has no table yet.

use crate::counts::{Addition, Lineage, Progress, RunId};
use crate::membership::TableOf;
use crate::table::Entry;

/// The way of a node to its table.
#[derive(Debug, Default)]
pub(super) struct Joining {
    pub stage: Stage,
    /// Counts the requests for a copy.
    pub attempt: u32,
    /// The wall clock at which the node's own table was current. 0 if it has none.
    pub saved: u64,
    /// Whether its snapshot has leases that the cluster may lack.
    pub has_unsent_leases: bool,
    /// That table, once a copy has begun to replace it.
    pub earlier: Option<Earlier>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// No member has been asked.
    #[default]
    Looking,
    /// That member has been asked for a copy.
    Asked(RunId),
    /// That member is sending a copy of that table.
    Copying(RunId, TableOf),
    /// The node has that table, and adds its own.
    Adding(TableOf, Addition),
}

/// A table that has been set aside.
#[derive(Debug)]
pub(super) struct Earlier {
    pub hash_key: [u8; 16],
    pub lineage: Lineage,
    pub digest: Vec<Progress>,
    pub shards: Vec<Vec<Entry>>,
}
