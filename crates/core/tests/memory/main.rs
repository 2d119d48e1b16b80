//! With more keys than fit into the table, memory stays bounded, and the keys with the most used tokens stay.
#![allow(clippy::unwrap_used)] // clippy allows this in test functions, but not in their helpers

mod heap;

use heap::Counting;
use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::gossip::Pace;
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
/// The most memory that a key takes, in bytes: its entry, twice because the vector is copied as it grows; its slot in
/// the index, which may have just doubled; its places in the lists of keys to report; and its text with
/// a header.
const KEY_BYTES: usize = 2 * 128 + 2 * 4 + 4 * 16 + 16 + TEXT_BYTES;
/// The additional memory of a key in a cluster: the state that is shared with peers, and queued messages.
const PEER_BYTES: usize = 120 + 4 * 32 + 3 * 64;
/// The most memory that a node takes without its keys.
const NODE_BYTES: usize = 1 << 20;

#[derive(Default)]
struct Messages(Vec<Vec<u8>>);

impl Outbox for Messages {
    fn send(&mut self, _: &ReplicaId, bytes: Vec<u8>) {
        self.0.push(bytes);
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
    Node::new(
        config,
        Limits::new([("api", spec), ("told", gossip)].map(|(n, s)| Limit::new(n, s, &[]).unwrap())).unwrap(),
    )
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
    let (a, b) = (node("a", true), node("b", true));
    let deliver = |mut messages: Messages, mut from, mut to, now| {
        while !messages.0.is_empty() {
            let mut answers = Messages::default();
            messages
                .0
                .iter()
                .for_each(|bytes| Node::receive(to, Node::replica(from), bytes, now, &mut answers).unwrap());
            (messages, from, to) = (answers, to, from);
        }
    };
    for (one, other) in [(&a, &b), (&b, &a)] {
        let mut messages = Messages::default();
        one.peer_up(other.replica(), at(0), &mut messages);
        one.set_discovering(false, at(0), &mut messages);
        deliver(messages, one, other, at(0));
    }
    for round in 0..100 {
        let now = at(500 * (round + 1));
        for (one, other) in [(&a, &b), (&b, &a)] {
            let mut messages = Messages::default();
            one.tick(now, &mut messages);
            deliver(messages, one, other, now);
        }
        assert!(a.summary().has_share && b.summary().has_share);
        for i in 0..MAX_KEYS / 10 {
            assert!(ask(&a, "told", &format!("{round}-{i}"), 1, now).allowed);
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
