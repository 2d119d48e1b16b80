//! The data directory of a node. Only the nodes of a scenario with `[billing]` have one.

use spillgate_core::internals::records::{Record, Source};
use spillgate_core::node::{Node, ProvisionalGrants, TableOrigin, UsageCursor};
use spillgate_core::time::{Nanos, Now};

use super::billing::{follow_records, tell};
use super::{PeerMessage, Spillgate, time};
use crate::billing::BillingEvent;
use crate::scenario::{Billing, Endpoint};
use crate::world::World;

/// How often a node writes the changes of its usage, as in the daemon.
pub(super) const SAVE_EVERY: Nanos = Nanos::from_millis(250);
/// A snapshot follows this many of these writes. That is sooner than the daemon's default, because runs are short.
const WRITES_PER_SNAPSHOT: u64 = 12;

#[derive(Debug, Default)]
pub(super) struct Disk {
    records: Vec<Record>,
    usage: File,
    snapshot: File,
    provisional: Vec<ProvisionalGrants>,
    /// The table that the log of usage belongs to, and whether a limit was metered. The log is written anew if they
    /// change.
    logged: Option<(TableOrigin, bool)>,
    writes: u64,
}

#[derive(Debug, Default)]
struct File {
    /// The table that it comes from, and the wall-clock time at which the file was begun.
    head: Option<(TableOrigin, u64)>,
    parts: Vec<Vec<u8>>,
}

/// `None` while the node is joining. Its table is incomplete then, so its files stay as they are.
fn table_of(node: &Node) -> Option<(TableOrigin, bool)> {
    Some((node.origin()?, node.limits().iter().any(|(_, limit)| limit.rule().is_metered())))
}

impl Disk {
    /// Gives a new process all that the disk has, in the daemon's order.
    pub fn restore(&mut self, node: &Node, billing: &Billing, now: Now) {
        node.merge(self.records.clone(), Source::Copy, now);
        follow_records(node, billing, now);
        node.metering().track_changes();
        for part in &self.usage.parts {
            node.metering().restore(part, now).expect("the core has written it");
        }
        node.restore(&self.snapshot.parts, now).expect("the core has written it");
        let heads = [&self.usage, &self.snapshot].into_iter().filter_map(|file| file.head.as_ref());
        if let Some((origin, saved)) = heads.max_by_key(|(_, saved)| *saved) {
            node.restore_origin(origin.lineage.clone(), *saved);
        }
        node.renew_rules(&self.records, now);
        self.logged = table_of(node);

        node.provisional().track_changes();
        if self.usage.head.is_some() {
            node.provisional().note_stored_records();
        }
        self.provisional.iter().for_each(|grants| node.provisional().restore(grants, now));
    }

    /// Writes the provisional grants. `has_usage` says whether the log of usage has those that are billed. Returns whether
    /// there were new ones.
    fn save_provisional(&mut self, node: &Node, has_usage: bool) -> bool {
        let provisional = node.provisional();
        let unsaved = provisional.take_unsaved();
        let has_new = !unsaved.is_empty();
        self.provisional.extend(unsaved);

        if has_usage && provisional.billed() > 0 {
            provisional.forget_billed(provisional.billed());
            self.provisional = provisional.all();
        }
        has_new
    }

    /// Takes the records of a process that ends. The daemon writes each record at once.
    pub fn save_records(&mut self, node: &Node) {
        self.records = node.records().chunks().flatten().collect();
    }

    /// Writes the changes of usage, and a snapshot if one is due. Returns false if the node has no table to write.
    fn save(&mut self, node: &Node, is_stopping: bool, now: Now) -> bool {
        let table = table_of(node);
        let is_same_table = std::mem::replace(&mut self.logged, table.clone()) == table;
        let Some((origin, _)) = table else { return false };
        let head = Some((origin, now.wall));
        node.metering().take_changes(now, |part| self.usage.parts.push(part));
        if !is_same_table || self.usage.head.is_none() {
            let mut cursor = UsageCursor::default();
            let parts = std::iter::from_fn(|| node.metering().save(&mut cursor, now)).collect();
            self.usage = File { head: head.clone(), parts };
        }
        self.writes += 1;
        if is_stopping || self.writes.is_multiple_of(WRITES_PER_SNAPSHOT) {
            self.save_snapshot(node, head, is_stopping, now);
        }
        true
    }

    /// Appends the changes to a snapshot that this process has written of the same table, or writes a new one.
    fn save_snapshot(&mut self, node: &Node, head: Option<(TableOrigin, u64)>, is_stopping: bool, now: Now) {
        let origin = |head: &Option<(TableOrigin, u64)>| head.as_ref().map(|(origin, _)| origin.clone());
        if !is_stopping
            && origin(&self.snapshot.head) == origin(&head)
            && let Some(mut parts) = node.saved_changes(now)
        {
            return self.snapshot.parts.extend(std::iter::from_fn(|| parts.next(now)));
        }

        let parts = node.saved_parts(now).without_metered();
        let mut parts = if is_stopping { parts.at_stop() } else { parts };
        self.snapshot = File { head, parts: std::iter::from_fn(|| parts.next(now)).collect() };
    }
}

impl Spillgate {
    /// Writes to the node's disk, if it has one. A node that `is_stopping` writes everything.
    pub(super) fn save(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, is_stopping: bool) {
        let (Some(process), Some(disk)) = (&self.processes[at], self.disks.get_mut(at)) else { return };
        let now = time(world, at, &process.node);
        let has_usage = disk.save(&process.node, is_stopping, now);
        if has_usage {
            tell(world, at, now, BillingEvent::Saved);
        }
        if disk.save_provisional(&process.node, has_usage) {
            tell(world, at, now, BillingEvent::SavedProvisional);
        }
    }
}
