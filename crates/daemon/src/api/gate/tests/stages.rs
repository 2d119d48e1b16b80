//! Brings a real node to each stage of joining, by choosing which messages of its peer arrive.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spillgate_core::decision::LimitRef;
use spillgate_core::gossip::Pace;
use spillgate_core::lease::IdempotentRequest;
use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::{Knowledge, NodeConfig};
use spillgate_core::time::Nanos;
use spillgate_core::view::ReplicaId;

use crate::driver::{Driver, Transport};

/// How far a node gets.
#[derive(Clone, Copy, Debug)]
pub struct Stage {
    pub knowledge: Knowledge,
    gets_records: bool,
    gets_counts: bool,
}

pub const STAGES: [Stage; 5] = [
    Stage { knowledge: Knowledge::Nothing, gets_records: false, gets_counts: false },
    Stage { knowledge: Knowledge::Nothing, gets_records: false, gets_counts: true },
    Stage { knowledge: Knowledge::Records, gets_records: true, gets_counts: false },
    Stage { knowledge: Knowledge::Counts, gets_records: true, gets_counts: true },
    Stage { knowledge: Knowledge::Leases, gets_records: true, gets_counts: true },
];

#[derive(Default)]
struct Sent {
    counts: Mutex<Vec<Vec<u8>>>,
    records: Mutex<Vec<Vec<u8>>>,
}

impl Transport for Arc<Sent> {
    fn send(&self, _: &ReplicaId, bytes: Vec<u8>) {
        self.counts.lock().push(bytes);
    }

    fn send_records(&self, _: Option<&ReplicaId>, bytes: Vec<u8>) {
        self.records.lock().push(bytes);
    }
}

fn start(name: &str) -> (Driver, Arc<Sent>) {
    let hour = Nanos::from_secs(3600);
    let config = NodeConfig {
        replica: ReplicaId { node: name.into(), incarnation: 1 },
        hash_key: [1; 16],
        max_keys: 1000,
        shards_max: 1,
        clustered: true,
        pace: Pace { interval: Nanos::from_millis(10), stale_after: hour, forget_after: hour.times(10) },
    };
    let limit = |(name, rate): (&str, &str)| {
        let rate = rate.parse().unwrap();
        Limit::new(name, RuleSpec::new(Algorithm::default_for(rate), rate), &[]).unwrap()
    };
    let limits = [("api", "1000/month"), ("closed", "0/s"), ("jobs", "100 at once")].map(limit);
    let driver = Driver::new(config, Limits::new(limits).unwrap());
    let sent = Arc::<Sent>::default();
    driver.set_transport(Box::new(Arc::clone(&sent)));
    (driver, sent)
}

impl Stage {
    /// Returns a node that stays in this stage. Its peer has many idempotency keys, for which no recount must wait.
    pub async fn node(self) -> Driver {
        let deadline = Instant::now() + Duration::from_secs(100);
        let (peer, from_peer) = start("peer");
        peer.set_discovering(false);
        while peer.node().summary().knowledge < Knowledge::Leases {
            assert!(Instant::now() < deadline, "a node that is alone begins a cluster");
            peer.tick();
        }

        for id in 0..10_000 {
            let charge = IdempotentRequest {
                idempotency_key: &id.to_string(),
                limit: LimitRef::Named("api"),
                key: "other",
                cost: 1,
                is_refund: false,
                batch: None,
            };
            peer.take_turn(charge).await.unwrap();
        }

        let (node, from_node) = start("node");
        node.peer_up(peer.node().replica());
        peer.peer_up(node.node().replica());
        while !self.is_reached(&node) {
            assert!(Instant::now() < deadline, "{self:?}: {:?}", node.node().summary());
            self.deliver(&node, &from_node, &peer);
            self.deliver(&peer, &from_peer, &node);
        }
        node
    }

    fn is_reached(self, node: &Driver) -> bool {
        let summary = node.node().summary();
        let has_recounted = summary.members == 2 && !summary.is_recounting;
        summary.knowledge == self.knowledge && has_recounted == self.gets_counts
    }

    fn deliver(self, from: &Driver, sent: &Sent, to: &Driver) {
        if self.gets_counts {
            sent.counts.lock().drain(..).for_each(|bytes| to.receive(from.node().replica(), &bytes).unwrap());
        }
        if self.gets_records {
            sent.records
                .lock()
                .drain(..)
                .for_each(|bytes| to.receive_records(from.node().replica(), &bytes, || ()).unwrap());
        }
        to.tick();
    }
}
