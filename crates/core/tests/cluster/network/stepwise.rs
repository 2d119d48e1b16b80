//! A small cluster that delivers one message at a time.

use std::collections::VecDeque;

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::gossip::Pace;
use spillgate_core::internals::events::Event;
use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::{Attempt, Node, NodeConfig, Outbox};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_core::view::ReplicaId;

pub const TICK: Nanos = Nanos::from_millis(10);
/// How long a message takes.
pub const MESSAGE: Nanos = Nanos(100_000);
pub const FORGET: Nanos = Nanos::from_secs(60);
const WAIT: Nanos = Nanos::from_millis(100);

#[derive(Default)]
pub struct Output {
    messages: VecDeque<(usize, ReplicaId, Vec<u8>)>,
    answer: Option<Decision>,
    from: usize,
    pub events: Vec<Event>,
}

impl Outbox for Output {
    fn send(&mut self, to: &ReplicaId, bytes: Vec<u8>) {
        self.messages.push_back((self.from, to.clone(), bytes));
    }

    fn note_event(&mut self, event: Event) {
        self.events.push(event);
    }

    fn answer(&mut self, _: u64, decisions: Vec<Decision>) {
        self.answer = decisions.first().copied();
    }
}

pub struct Cluster {
    pub nodes: Vec<Option<Node>>,
    pub now: Nanos,
    pub output: Output,
    tickets: u64,
    /// Messages from the first node to the second are held back.
    pub late: Option<(usize, usize)>,
    /// How long a request may wait for tokens, unless the `confirm_wait` of its limit is longer.
    pub timeout: Nanos,
    /// The state of the random generator that picks the next message. With 0, messages arrive in the order of sending.
    pub dice: u64,
}

/// The number of machines. Node `MACHINES` is the next process on the machine of node 0, and so on.
pub const MACHINES: usize = 8;

pub fn replica(node: usize) -> ReplicaId {
    ReplicaId { node: format!("n{}", node % MACHINES).as_str().into(), incarnation: 1 + (node / MACHINES) as u64 }
}

/// A limit of `tokens`, none of which comes back during a test.
pub fn limits(algorithm: Algorithm, tokens: u64) -> Limits {
    let burst = (!algorithm.windowed()).then_some(tokens);
    let spec = RuleSpec { burst, ..RuleSpec::new(algorithm, format!("{tokens}/365d").parse().unwrap()) };
    Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap()
}

pub fn config(i: usize) -> NodeConfig {
    NodeConfig {
        replica: replica(i),
        hash_key: [7; 16],
        max_keys: 1000,
        shards_max: 4,
        clustered: true,
        pace: Pace { interval: TICK, stale_after: Nanos::from_millis(200), forget_after: FORGET },
    }
}

pub fn node(i: usize, limits: &Limits) -> Node {
    Node::new(config(i), limits.clone())
}

impl Cluster {
    /// Nodes that have not met yet.
    pub fn begin(nodes: usize, limits: &Limits) -> Self {
        let nodes = (0..nodes).map(|i| Some(node(i, limits))).collect();
        Self { nodes, now: Nanos::SECOND, output: Output::default(), tickets: 0, late: None, timeout: WAIT, dice: 0 }
    }

    pub fn meet(&mut self) {
        for i in 0..self.nodes.len() {
            for peer in (0..self.nodes.len()).filter(|peer| *peer != i) {
                self.call(i, |node, now, output| node.peer_up(&replica(peer), now, output));
            }
            self.call(i, |node, now, output| node.set_discovering(false, now, output));
        }
        self.pass(Nanos::SECOND);
    }

    pub fn new(nodes: usize, limits: &Limits) -> Self {
        let mut cluster = Self::begin(nodes, limits);
        cluster.meet();
        cluster
    }

    pub fn present(&self) -> Now {
        Now { at: Instant::after_start(self.now), wall: 1_700_000_000_000_000_000 + self.now.0 }
    }

    /// Calls a node, then delivers messages until none is left.
    pub fn call<T>(&mut self, i: usize, call: impl FnOnce(&Node, Now, &mut Output) -> T) -> T {
        self.output.from = i;
        let answer = call(self.nodes[i].as_ref().unwrap(), self.present(), &mut self.output);
        let mut messages = 0;
        while self.deliver() {
            messages += 1;
            assert!(messages < 10_000, "the nodes never stop sending messages");
        }
        answer
    }

    /// Delivers a message. Returns false if there is none.
    pub fn deliver(&mut self) -> bool {
        for i in 0..self.nodes.len() {
            self.output.from = i;
            while let Some(node) = self.nodes[i].as_ref().filter(|node| node.needs_peers()) {
                node.ask_peers(self.present(), &mut self.output);
            }
            if let Some(node) = &self.nodes[i] {
                node.retry_due(self.present(), &mut self.output);
            }
        }
        // messages from one node to another arrive in order
        let mut first: Vec<usize> = Vec::new();
        for (place, (from, to, _)) in self.output.messages.iter().enumerate() {
            let is_late = self.late.is_some_and(|(a, b)| (a, replica(b)) == (*from, to.clone()));
            let is_behind =
                first.iter().any(|i| self.output.messages[*i].0 == *from && self.output.messages[*i].1 == *to);
            if !is_late && !is_behind {
                first.push(place);
            }
        }
        let Some(place) = first.get(self.chance(first.len())) else { return false };
        let (from, to, bytes) = self.output.messages.remove(*place).unwrap();
        self.now = self.now.plus(MESSAGE);
        let node = (0..self.nodes.len()).find(|i| replica(*i) == to);
        if let Some((i, Some(node))) = node.map(|i| (i, &self.nodes[i])) {
            self.output.from = i;
            node.receive(&replica(from), &bytes, self.present(), &mut self.output).unwrap();
        }
        true
    }

    /// A random number below `of`.
    pub fn chance(&mut self, of: usize) -> usize {
        // xorshift
        self.dice ^= self.dice << 13;
        self.dice ^= self.dice >> 7;
        self.dice ^= self.dice << 17;
        (self.dice >> 32) as usize % of.max(1)
    }

    pub fn pass(&mut self, time: Nanos) {
        let until = self.now.plus(time);
        while self.now < until {
            self.now = self.now.plus(TICK.min(until.since(self.now)));
            for i in (0..self.nodes.len()).filter(|i| self.nodes[*i].is_some()).collect::<Vec<_>>() {
                self.call(i, |node, now, output| node.tick(now, output));
            }
        }
    }

    pub fn take(&mut self, i: usize, cost: u64) -> Decision {
        let check = Check { limit: LimitRef::Named("api"), key: "k", cost, priority: "normal" };
        (self.tickets, self.output.answer) = (self.tickets + 1, None);
        let (ticket, timeout) = (self.tickets, self.timeout);
        let (decision, waits) = self.call(i, |node, now, _| {
            let decision = node.check(&check, now, Attempt::First).unwrap();
            (decision, decision.reason.is_some() && node.wait(ticket, &[check], &[decision], timeout, now))
        });
        while waits && self.output.answer.is_none() {
            self.pass(TICK);
        }
        self.output.answer.unwrap_or(decision)
    }

    /// Takes single tokens from each node until it denies one, one node after the other, and at most `most` in total.
    /// Returns how many were granted.
    pub fn drain(&mut self, nodes: &[usize], most: u64) -> u64 {
        let mut granted = 0;
        for i in nodes {
            while granted < most && self.take(*i, 1).allowed {
                granted += 1;
            }
        }
        granted
    }

    /// Starts another node, which meets all running ones.
    pub fn join(&mut self, limits: &Limits) {
        let new = self.nodes.len();
        self.nodes.push(Some(node(new, limits)));
        for peer in (0..new).filter(|peer| self.nodes[*peer].is_some()).collect::<Vec<_>>() {
            self.call(new, |node, now, output| node.peer_up(&replica(peer), now, output));
            self.call(peer, |node, now, output| node.peer_up(&replica(new), now, output));
        }
        self.call(new, |node, now, output| node.set_discovering(false, now, output));
        self.pass(Nanos::from_millis(100));
    }

    /// Like [`Self::join`], but while messages are in transit, and the nodes meet in random order.
    pub fn join_among(&mut self, up: &[usize], limits: &Limits) {
        let new = self.nodes.len();
        self.nodes.push(Some(node(new, limits)));
        let mut meetings: Vec<(usize, usize)> = up.iter().flat_map(|peer| [(new, *peer), (*peer, new)]).collect();
        while !meetings.is_empty() {
            let (one, other) = meetings.swap_remove(self.chance(meetings.len()));
            self.poke(one, |node, now, output| node.peer_up(&replica(other), now, output));
        }
        self.poke(new, |node, now, output| node.set_discovering(false, now, output));
    }

    /// Stops a node once the others have confirmed its messages. They notice its end one after the other.
    pub fn leave_among(&mut self, up: &[usize], gone: usize) {
        self.poke(gone, |node, now, output| node.leave(now, output));
        while !self.nodes[gone].as_ref().unwrap().has_left(self.present().at) {
            self.pass(TICK);
        }
        self.nodes[gone] = None;
        for peer in up.iter().filter(|peer| **peer != gone) {
            self.poke(*peer, |node, now, output| node.peer_ended(&replica(gone), now, output));
        }
    }

    /// Calls a node, then delivers a random number of messages.
    pub fn poke(&mut self, i: usize, call: impl FnOnce(&Node, Now, &mut Output)) {
        self.output.from = i;
        call(self.nodes[i].as_ref().unwrap(), self.present(), &mut self.output);
        for _ in 0..self.chance(12) {
            self.deliver();
        }
    }

    pub fn crash(&mut self, i: usize) {
        self.nodes[i] = None;
        for peer in (0..self.nodes.len()).filter(|peer| self.nodes[*peer].is_some()).collect::<Vec<_>>() {
            self.call(peer, |node, now, _| node.peer_dead(&replica(i), now));
        }
    }

    pub fn leave(&mut self, i: usize) {
        self.call(i, |node, now, output| node.leave(now, output));
        self.nodes[i] = None;
        for peer in (0..self.nodes.len()).filter(|peer| self.nodes[*peer].is_some()).collect::<Vec<_>>() {
            self.call(peer, |node, now, output| node.peer_ended(&replica(i), now, output));
        }
        self.pass(Nanos::from_millis(100));
    }

    /// The remaining tokens that a node reports.
    pub fn remaining(&mut self, i: usize) -> u64 {
        self.take(i, 0).remaining
    }
}
