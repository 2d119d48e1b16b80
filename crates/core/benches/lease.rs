//! The time for taking and releasing a lease in the core of a single node, beside that for a check.
//! `cargo bench -p spillgate-core --bench lease` prints both as JSON, in nanoseconds.
#![allow(missing_docs, clippy::disallowed_macros)] // a benchmark prints

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::gossip::Pace;
use spillgate_core::lease::{Change, LeaseId, LeaseRequest, Terms};
use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::{Attempt, Node, NodeConfig, Outbox};
use spillgate_core::time::{Nanos, Now};
use spillgate_core::view::ReplicaId;

const KEYS: usize = 1000;
/// Twice as many as a node remembers ended leases.
const REQUESTS: u64 = 100_000;
const ROUNDS: u64 = 5;

struct Nowhere;

impl Outbox for Nowhere {
    fn send(&mut self, _: &ReplicaId, _: Vec<u8>) {}

    fn answer(&mut self, _: u64, _: Vec<Decision>) {}
}

fn node() -> Node {
    let limits = [("api", "1000000/s"), ("jobs", "4 at once")].map(|(name, rate)| {
        Limit::new(name, RuleSpec::new(Algorithm::TokenBucket, rate.parse().expect("a rate")), &[]).expect("a limit")
    });
    let pace =
        Pace { interval: Nanos::from_millis(10), stale_after: Nanos::SECOND, forget_after: Nanos::from_secs(60) };
    let replica = ReplicaId { node: "a".into(), incarnation: 1 };
    let config = NodeConfig { replica, hash_key: [3; 16], max_keys: 1 << 20, shards_max: 256, clustered: false, pace };
    Node::new(config, Limits::new(limits).expect("limits"))
}

/// The processor time of this thread for one request of a round, in nanoseconds.
fn time(round: u64, mut request: impl FnMut(u64, Now)) -> u64 {
    let used = || {
        let used = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
        (used.tv_sec * 1_000_000_000 + used.tv_nsec).unsigned_abs()
    };
    let before = used();
    (round * REQUESTS..(round + 1) * REQUESTS).for_each(|n| request(n, Now::at(Nanos(n * 1000))));
    (used() - before) / REQUESTS
}

fn main() {
    let (node, keys) = (node(), (0..KEYS).map(|n| format!("user:{n}")).collect::<Vec<_>>());
    let check = |limit, n: u64| Check {
        limit: LimitRef::Named(limit),
        key: &keys[n as usize % KEYS],
        cost: 1,
        priority: "normal",
    };
    let lease = |n: u64, now| {
        // spread like random ids
        let id = LeaseId(u128::from(n.wrapping_mul(0x9e37_79b9_7f4a_7c15)) << 64);
        let request =
            LeaseRequest { check: check("jobs", n), wait: Nanos::ZERO, terms: Terms { id, ..Terms::default() } };
        node.acquire(&request, None, now, &mut Nowhere).expect("a decision");
        node.change_lease(id, Change::Release, now, &mut Nowhere).expect("it was granted");
    };
    let plain = |n, now| assert!(node.check(&check("api", n), now, Attempt::First).expect("a decision").allowed);
    let mut rounds: Vec<[u64; 2]> = (0..ROUNDS).map(|round| [time(round, lease), time(round, plain)]).collect();
    rounds.sort_unstable();
    let [lease, check] = rounds[rounds.len() / 2];
    println!(r#"{{"lease":{lease},"check":{check}}}"#);
}
