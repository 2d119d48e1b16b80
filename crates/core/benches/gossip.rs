//! The CPU time per second that gossip costs the core of each of ten nodes, for some numbers of active keys. Each key
//! is checked once a second, each time at another node. `cargo bench -p spillgate-core --bench gossip`.
//!
//! Time is virtual, and messages take 1 or 40 ms. Only the calls to the core are measured, not a transport.
#![allow(missing_docs, clippy::disallowed_methods, clippy::disallowed_macros)] // a benchmark reads the clock and prints

use std::collections::VecDeque;

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::gossip::Pace;
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::{Attempt, Node, NodeConfig, Outbox};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_core::view::ReplicaId;

const NODES: usize = 10;
/// Virtual milliseconds before the measurement.
const WARM: u64 = 2_000;
/// Virtual milliseconds of the measurement.
const COUNTED: u64 = 3_000;

/// The messages in transit: when they arrive, sender, receiver, and content.
struct Wire<'a> {
    from: usize,
    arrives: Instant,
    names: &'a [ReplicaId],
    under_way: VecDeque<(Instant, usize, usize, Vec<u8>)>,
    messages: u64,
    bytes: u64,
}

impl Outbox for Wire<'_> {
    fn send(&mut self, to: &ReplicaId, bytes: Vec<u8>) {
        let to = self.names.iter().position(|name| name == to).expect("a node");
        (self.messages, self.bytes) = (self.messages + 1, self.bytes + bytes.len() as u64);
        self.under_way.push_back((self.arrives, self.from, to, bytes));
    }

    fn answer(&mut self, _: u64, _: Vec<Decision>) {}
}

fn node(name: &ReplicaId) -> Node {
    let spec = RuleSpec {
        accuracy: Accuracy::default(),
        burst: Some(1000),
        ..RuleSpec::new(Algorithm::TokenBucket, "1000/s".parse().expect("a rate"))
    };
    let limits = Limits::new([Limit::new("api", spec, &[]).expect("a limit")]).expect("limits");
    let pace =
        Pace { interval: Nanos::from_millis(10), stale_after: Nanos::from_secs(2), forget_after: Nanos::from_secs(99) };
    Node::new(
        NodeConfig {
            replica: name.clone(),
            hash_key: [3; 16],
            max_keys: 1 << 20,
            shards_max: 256,
            clustered: true,
            pace,
        },
        limits,
    )
}

/// The CPU time of this thread, in nanoseconds. Unlike real time, it leaves out waiting for a core on a busy machine.
fn used() -> u64 {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    (used.tv_sec * 1_000_000_000 + used.tv_nsec).unsigned_abs()
}

/// The CPU time of ticks, messages and checks, in nanoseconds.
#[derive(Default)]
struct Spent {
    ticks: u64,
    messages: u64,
    checks: u64,
}

fn measure(keys: usize, delay: Nanos) {
    let names: Vec<ReplicaId> =
        (0..NODES).map(|i| ReplicaId { node: format!("n{i}").into(), incarnation: 1 }).collect();
    let nodes: Vec<Node> = names.iter().map(node).collect();
    let texts: Vec<String> = (0..keys).map(|i| format!("active:{i:08}")).collect();
    let mut wire =
        Wire { from: 0, arrives: Instant::START, names: &names, under_way: VecDeque::new(), messages: 0, bytes: 0 };
    for (from, node) in nodes.iter().enumerate() {
        wire.from = from;
        let others = names.iter().filter(|name| *name != node.replica());
        others.for_each(|name| node.peer_up(name, Now::default(), &mut wire));
        node.set_discovering(false, Now::default(), &mut wire);
    }
    let mut spent = Spent::default();
    let mut next = 0;
    for ms in 1..=WARM + COUNTED {
        let now = Now::at(Nanos::from_millis(ms));
        if ms == WARM {
            (spent, wire.messages, wire.bytes) = (Spent::default(), 0, 0);
        }
        let start = used();
        while wire.under_way.front().is_some_and(|message| message.0 <= now.at) {
            let Some((_, from, to, bytes)) = wire.under_way.pop_front() else { break };
            (wire.from, wire.arrives) = (to, now.at.plus(delay));
            nodes[to].receive(&names[from], &bytes, now, &mut wire).expect("a good message");
        }
        let handled = used();
        let asked = if ms < 500 { 0 } else { keys / 1000 };
        for i in next..next + asked {
            let check = Check { limit: LimitRef::Named("api"), key: &texts[i % keys], cost: 1, priority: "normal" };
            let place = (i + i / keys) % NODES;
            nodes[place].check(&check, now, Attempt::First).expect("a decision");
        }
        next += asked;
        let checked = used();
        let from = (ms % 10) as usize;
        (wire.from, wire.arrives) = (from, now.at.plus(delay));
        nodes[from].tick(now, &mut wire);
        spent.messages += handled - start;
        spent.checks += checked - handled;
        spent.ticks += used() - checked;
    }
    let per_second = |nanos: u64| nanos as f64 / NODES as f64 / (COUNTED as f64 / 1000.0) / 1e6;
    println!(
        "{keys:>7} keys, {} ms delay: per node and second {:.1} ms in ticks, {:.1} ms in messages, {:.1} ms in checks; {} messages and {} kB sent",
        delay.as_millis_ceil(),
        per_second(spent.ticks),
        per_second(spent.messages),
        per_second(spent.checks),
        wire.messages * 1000 / COUNTED / NODES as u64,
        wire.bytes / COUNTED / NODES as u64,
    );
}

fn main() {
    let only: Option<usize> = std::env::args().find_map(|n| n.parse().ok());
    for (keys, delay) in [(1_000, 1), (10_000, 1), (10_000, 40)] {
        if only.is_none_or(|only| only == keys) {
            measure(keys, Nanos::from_millis(delay));
        }
    }
}
