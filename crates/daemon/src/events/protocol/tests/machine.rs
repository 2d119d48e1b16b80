//! A machine in virtual time, with a real node, its events and its disk.

use std::cell::RefCell;

use spillgate_config::{KEY_BANNED, KEY_UNBANNED, USAGE_THRESHOLD, WebhookSection};
use spillgate_core::decision::Decision;
use spillgate_core::gossip::Pace;
use spillgate_core::internals::records::{Record, Source};
use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::{Node, NodeConfig, Outbox, TableOrigin, UsageCursor};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_core::view::ReplicaId;

use crate::events::Events;
use crate::events::protocol::{Host, UsageSaver};

/// All times of the tests are milliseconds, and pass in such steps.
pub const STEP: u64 = 50;
/// The wall clock at time 0. No period ends soon after it.
const EPOCH: u64 = 1_800_000_000_000;
pub const CAPACITY: u64 = 1000;
pub const PERCENTS: [u16; 3] = [30, 80, 100];
pub const LEASE_TTL: u64 = 8000;

pub fn webhook(url: &str) -> WebhookSection {
    let types = vec![USAGE_THRESHOLD, KEY_BANNED, KEY_UNBANNED];
    WebhookSection { url: url.parse().unwrap(), name: url.into(), secret_file: "s".into(), headers_file: None, types }
}

fn limits() -> Limits {
    let spec = RuleSpec::new(Algorithm::FixedWindow, format!("{CAPACITY}/365d").parse().unwrap());
    let spec = RuleSpec { history: Some(1), lease_ttl: Nanos::from_millis(LEASE_TTL), ..spec };
    Limits::new([Limit::new("api", spec, &[]).unwrap().with_notify_at(Some(&PERCENTS))]).unwrap()
}

/// The messages of the core, each with its receiver, and whether it is about records. `None` stands for all peers.
#[derive(Default)]
pub struct Sent(pub Vec<(Option<ReplicaId>, bool, Vec<u8>)>);

impl Outbox for Sent {
    fn send(&mut self, to: &ReplicaId, bytes: Vec<u8>) {
        self.0.push((Some(to.clone()), false, bytes));
    }

    fn send_records(&mut self, to: Option<&ReplicaId>, bytes: Vec<u8>) -> bool {
        self.0.push((to.cloned(), true, bytes));
        true
    }

    fn answer(&mut self, _: u64, _: Vec<Decision>) {}
}

/// A data directory.
#[derive(Default)]
pub struct Disk {
    origin: Option<(TableOrigin, u64)>,
    records: Vec<Record>,
    usage: Vec<Vec<u8>>,
    snapshot: Vec<Vec<u8>>,
    /// The head of the events, followed by their entries.
    events: Vec<String>,
}

pub struct Process {
    pub node: Node,
    pub events: Events,
    started: u64,
    bans: RefCell<Vec<Record>>,
}

impl Process {
    /// Restores the `disk` in the daemon's order.
    pub fn start(replica: ReplicaId, clustered: bool, disk: &Disk, seed: u64, time: u64) -> Self {
        let pace = Pace {
            interval: Nanos::from_millis(STEP),
            stale_after: Nanos::SECOND,
            forget_after: Nanos::from_secs(3600),
        };
        let config = NodeConfig { replica, hash_key: [7; 16], max_keys: 4000, shards_max: 1, clustered, pace };
        let events = Events::seeded(&[webhook("http://receiver/")], 0, seed);
        let process = Self { node: Node::new(config, limits()), events, started: time, bans: RefCell::default() };
        let Self { node, events, .. } = &process;
        let now = process.now(time);

        node.metering().track_changes();
        node.merge(disk.records.clone(), Source::Copy, now);
        if let Some((origin, saved)) = &disk.origin {
            node.restore_origin(origin.lineage.clone(), *saved);
        }
        for part in &disk.usage {
            node.metering().restore(part, now).unwrap();
        }
        node.restore(&disk.snapshot, now).unwrap();
        node.renew_rules(&disk.records, now);

        if let Some((head, entries)) = disk.events.split_first() {
            let entries = entries.iter().map(|entry| serde_json::from_str(entry).unwrap()).collect();
            events.ledger().restore(serde_json::from_str(head).unwrap(), entries, now);
        }
        events.watch(node, now);
        process
    }

    pub const fn now(&self, time: u64) -> Now {
        let at = Instant::after_start(Nanos::from_millis(time - self.started));
        Now { at, wall: Nanos::from_millis(EPOCH + time).0 }
    }

    /// Notes records that have changed the node's store.
    pub fn note_records(&self, records: impl IntoIterator<Item = Record>) {
        self.bans.borrow_mut().extend(records);
    }

    /// A node that joins keeps what the disk has.
    pub fn save_table(&self, disk: &mut Disk, time: u64) {
        let now = self.now(time);
        disk.records = self.node.records().chunks().flatten().collect();
        let Some(origin) = self.node.origin() else { return };

        let mut cursor = UsageCursor::default();
        let mut parts = self.node.saved_parts(now);
        disk.origin = Some((origin, now.wall));
        disk.usage = std::iter::from_fn(|| self.node.metering().save(&mut cursor, now)).collect();
        disk.snapshot = std::iter::from_fn(|| parts.next(now)).collect();
    }

    pub fn save_events(&self, disk: &mut Disk) {
        let mut ledger = self.events.ledger();
        let entries = ledger.take_unsaved().unwrap_or_else(|| {
            let (head, entries) = ledger.take_all();
            disk.events = vec![serde_json::to_string(&head).unwrap()];
            entries
        });
        disk.events.extend(entries.iter().map(|entry| serde_json::to_string(entry).unwrap()));
    }
}

impl Host for Process {
    fn node(&self) -> &Node {
        &self.node
    }

    fn take_bans(&self) -> Option<Vec<Record>> {
        Some(self.bans.take())
    }

    fn bans_network(&self, _: &str, _: &str) -> bool {
        false
    }

    fn usage_saver(&self) -> UsageSaver {
        UsageSaver::Nobody
    }

    fn shown_key(&self, _: &str, key: &str) -> String {
        key.to_owned()
    }

    fn billed_key(&self, _: &str, key: &str) -> String {
        key.to_owned()
    }
}
