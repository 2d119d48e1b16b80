//! What a node keeps in its data directory.

use spillgate_core::internals::records::{Record, Source};
use spillgate_core::internals::stored::SnapshotPart;
use spillgate_core::node::{Node, ProvisionalGrants, TableOrigin, UsageCursor};
use spillgate_core::time::Now;

use crate::network::Cluster;

/// A node's records and its table, with the table's origin and the wall clock at which it was saved.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub origin: Option<(TableOrigin, u64)>,
    pub records: Vec<Record>,
    pub usage: Vec<Vec<u8>>,
    pub parts: Vec<Vec<u8>>,
    pub provisional: Vec<ProvisionalGrants>,
}

impl Snapshot {
    /// Whether the snapshot has neither, whatever the log of usage has.
    pub fn has_no_keys_or_leases(&self) -> bool {
        let mut parts = self.parts.iter().map(|part| SnapshotPart::from_bytes(part).expect("a part"));
        parts.all(|part| part.keys.is_empty() && part.leases.is_empty())
    }

    /// Restores everything, in the daemon's order.
    pub fn restore(&self, node: &Node, now: Now) {
        node.metering().track_changes();
        node.merge(self.records.clone(), Source::Copy, now);
        if let Some((origin, at)) = &self.origin {
            node.restore_origin(origin.lineage.clone(), *at);
        }
        self.usage.iter().for_each(|part| _ = node.metering().restore(part, now).expect("a part"));
        node.restore(&self.parts, now).expect("a snapshot");
        node.renew_rules(&self.records, now);

        if self.origin.is_some() {
            node.provisional().note_stored_records();
        }
        self.provisional.iter().for_each(|grants| node.provisional().restore(grants, now));
    }
}

impl Cluster {
    /// A snapshot of the node.
    pub fn saved(&self, i: usize) -> Snapshot {
        let (node, now) = (self.node(i), self.present(i));
        let (mut parts, mut cursor) = (node.saved_parts(now), UsageCursor::default());
        Snapshot {
            origin: node.origin().map(|origin| (origin, now.wall)),
            records: node.records().chunks().flatten().collect(),
            usage: std::iter::from_fn(|| node.metering().save(&mut cursor, now)).collect(),
            parts: std::iter::from_fn(|| parts.next(now)).collect(),
            provisional: node.provisional().all(),
        }
    }
}
