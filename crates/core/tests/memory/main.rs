//! With more keys than fit into the table, memory stays bounded, and the keys with the most used tokens stay.
#![allow(clippy::unwrap_used)] // clippy allows this in test functions, but not in their helpers

mod heap;

use std::collections::VecDeque;

use heap::Counting;
use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::gossip::Pace;
use spillgate_core::lease::{IdempotentRequest, REMEMBERED};
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::{Attempt, Node, NodeConfig, Outbox};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_core::view::ReplicaId;

#[global_allocator]
static HEAP: Counting = Counting;

const MAX_KEYS: usize = 20_000;
const FLOOD: usize = 1_000_000;
/// The number of keys that use 100 tokens, and of those that use 200. Together they are a tenth of the table.
const HOT: usize = 1_000;
/// The longest key in this test, in bytes.
const TEXT_BYTES: usize = 16;
/// The most memory that a key takes, in bytes: its entry, twice because the vector is copied as it grows; its place in
/// the index, which may have just doubled; its places in the lists of keys to report; and its text with
/// a header.
const KEY_BYTES: usize = 2 * 128 + 2 * 4 + 4 * 16 + 16 + TEXT_BYTES;
/// The additional memory of a key in a cluster: the state that is shared with peers, and queued messages.
const PEER_BYTES: usize = 120 + 4 * 32 + 3 * 64;
/// The most memory that a node takes without its keys.
const NODE_BYTES: usize = 1 << 20;

#[derive(Default)]
struct Messages(Vec<(ReplicaId, Vec<u8>)>);

impl Outbox for Messages {
    fn send(&mut self, to: &ReplicaId, bytes: Vec<u8>) {
        self.0.push((to.clone(), bytes));
    }

    fn answer(&mut self, _: u64, _: Vec<Decision>) {}
}

fn node(name: &str, clustered: bool) -> Node {
    let pace =
        Pace { interval: Nanos::from_millis(10), stale_after: Nanos::from_secs(2), forget_after: Nanos::from_secs(60) };
    let replica = ReplicaId { node: name.into(), incarnation: 1 };
    let config = NodeConfig { replica, hash_key: [7; 16], max_keys: MAX_KEYS, shards_max: 64, clustered, pace };
    // almost no refill, so that `remaining` is exact
    let spec = RuleSpec { burst: Some(1000), ..RuleSpec::new(Algorithm::TokenBucket, "1/365d".parse().unwrap()) };
    let gossip = RuleSpec { accuracy: Accuracy::Gossip, ..spec.clone() };
    let monthly = RuleSpec::new(Algorithm::CalendarWindow, "1M/month".parse().unwrap());
    let limits = [("api", spec), ("told", gossip), ("month", monthly)];
    Node::new(config, Limits::new(limits.map(|(n, s)| Limit::new(n, s, &[]).unwrap())).unwrap())
}

/// Makes `call` at the node `from`, and delivers the messages that follow from it.
fn exchange(nodes: &[Node], from: &Node, now: Now, call: impl FnOnce(&mut Messages)) {
    let mut messages = Messages::default();
    call(&mut messages);
    let mut queue = VecDeque::from([(from, messages)]);
    while let Some((from, messages)) = queue.pop_front() {
        for (to, bytes) in messages.0 {
            let (to, mut responses) = (nodes.iter().find(|node| *node.replica() == to).unwrap(), Messages::default());
            to.receive(from.replica(), &bytes, now, &mut responses).unwrap();
            queue.push_back((to, responses));
        }
    }
}

fn tick(nodes: &[Node], now: Now) {
    for node in nodes {
        exchange(nodes, node, now, |out| node.tick(now, out));
    }
}

/// Nodes that have met each other at the time 0.
fn cluster(members: usize) -> Vec<Node> {
    let nodes: Vec<Node> = (0..members).map(|i| node(&format!("n{i}"), true)).collect();
    for one in &nodes {
        for other in nodes.iter().filter(|other| other.replica() != one.replica()) {
            exchange(&nodes, one, at(0), |out| one.peer_up(other.replica(), at(0), out));
        }
        exchange(&nodes, one, at(0), |out| one.set_discovering(false, at(0), out));
    }
    nodes
}

fn ask(node: &Node, limit: &str, key: &str, cost: u64, now: Now) -> Decision {
    let check = Check { limit: LimitRef::Named(limit), key, cost, priority: "normal" };
    node.check(&check, now, Attempt::First).unwrap()
}

fn at(ms: u64) -> Now {
    Now { at: Instant::after_start(Nanos::from_millis(ms)), wall: 1_700_000_000_000_000_000 + ms * 1_000_000 }
}

/// There is only one test, because the allocator counts for the whole process.
#[test]
fn a_flood_of_keys_stays_within_the_table_and_evicts_no_busy_key() {
    alone();
    with_a_peer();
    behind_a_load_balancer();
    idempotency_keys();
}

fn alone() {
    heap::restart_peak();
    let (before, node) = (heap::live(), node("a", false));
    for i in 0..HOT {
        ask(&node, "api", &format!("hot{i}"), 100, at(1));
        ask(&node, "api", &format!("spent{i}"), 200, at(1));
    }
    for i in 0..FLOOD {
        assert!(ask(&node, "api", &i.to_string(), 1, at(1)).allowed);
    }
    let peak = heap::peak() - before;
    let allowed = MAX_KEYS * KEY_BYTES + NODE_BYTES;
    assert!(peak <= allowed, "{peak} bytes, {allowed} allowed");
    assert!((MAX_KEYS * 9 / 10..=MAX_KEYS).contains(&node.table().len()), "{} keys in the table", node.table().len());
    for i in 0..HOT {
        assert_eq!(ask(&node, "api", &format!("hot{i}"), 0, at(1)).remaining, 900);
        assert_eq!(ask(&node, "api", &format!("spent{i}"), 0, at(1)).remaining, 800);
    }
}

/// Keys that a node knows only from its peer are bounded, too, and so are the messages about them.
fn with_a_peer() {
    heap::restart_peak();
    let before = heap::live();
    let nodes = cluster(2);
    let (a, b) = (&nodes[0], &nodes[1]);
    for round in 0..100 {
        let now = at(500 * (round + 1));
        tick(&nodes, now);
        assert!(a.summary().has_share && b.summary().has_share);
        for i in 0..MAX_KEYS / 10 {
            assert!(ask(a, "told", &format!("{round}-{i}"), 1, now).allowed);
        }
    }
    let peak = heap::peak() - before;
    let allowed = 2 * (MAX_KEYS * (KEY_BYTES + PEER_BYTES) + NODE_BYTES);
    assert!(peak <= allowed, "{peak} bytes, {allowed} allowed");
    assert!(
        b.table().len() > MAX_KEYS * 9 / 10 && b.table().len() <= MAX_KEYS,
        "{} keys in the table",
        b.table().len()
    );
}

/// Each of ten nodes grants for each key of a monthly quota, so each node keeps ten cells for a key.
fn behind_a_load_balancer() {
    const KEYS: usize = 4000;
    let nodes = cluster(10);
    (1..=10).for_each(|round| tick(&nodes, at(500 * round)));
    let before = heap::live();
    for (node, round) in nodes.iter().zip(11..) {
        (0..KEYS).for_each(|i| assert!(ask(node, "month", &format!("user:{i}"), 1, at(500 * round)).allowed));
        tick(&nodes, at(500 * round));
    }
    (21..=30).for_each(|round| tick(&nodes, at(500 * round)));
    assert!(nodes.iter().all(|node| ask(node, "month", "user:0", 0, at(15_000)).used == 10));
    let bytes = (heap::live() - before) / nodes.len() / KEYS;
    assert!(bytes <= 500, "a key takes {bytes} bytes");
}

/// Three nodes share 1000 charges a second with idempotency keys. Each node remembers all of them for ten minutes.
fn idempotency_keys() {
    const CHARGES: u64 = 30_000;
    let nodes = cluster(3);
    (1..=10).for_each(|round| tick(&nodes, at(500 * round)));
    let before = heap::live();

    for n in 0..CHARGES {
        let (node, now) = (&nodes[n as usize % nodes.len()], at(5000 + n));
        let (idempotency_key, key) = (&n.to_string(), &format!("customer:{}", n % 100));
        let limit = LimitRef::Named("month");
        let request = IdempotentRequest { idempotency_key, limit, key, cost: 1, is_refund: false, batch: None };
        node.charge(limit, key, 1, now).unwrap();
        exchange(&nodes, node, now, |out| node.note_done(&request, 1, now, out).unwrap());
        if n % 100 == 0 {
            tick(&nodes, now);
        }
    }
    let bytes = || heap::live().saturating_sub(before) / nodes.len() / CHARGES as usize;
    assert!((100..=250).contains(&bytes()), "an idempotency key takes {} bytes", bytes());

    let ends = 5000 + CHARGES;
    (0..=REMEMBERED.as_millis_ceil() / 500 + 1).for_each(|round| tick(&nodes, at(ends + 500 * round)));
    assert!(bytes() <= 10, "a forgotten idempotency key takes {} bytes", bytes());
}
