//! The schedule that delivers one message at a time, in the order of sending or in a random one.
//!
//! A call returns once no message is left, and all nodes tick together. So a test can count tokens exactly, and can put a
//! fault between any two messages.

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::limit::Limits;
use spillgate_core::node::{Attempt, Node};
use spillgate_core::time::{Nanos, Now};
use spillgate_core::view::ReplicaId;

use super::{Cluster, EPOCH, MS, Message, Output, SECOND, Snapshot, ask_peers};

const TICK: Nanos = Nanos(super::TICK);
/// How long a message takes.
const MESSAGE: u64 = MS / 10;

/// Drives a [`Cluster`]. Each process has a machine of its own.
pub struct Stepwise {
    pub network: Cluster,
    /// How many machines have been used.
    pub started: usize,
    /// How long a request may wait for tokens, unless the `confirm_wait` of its limit is longer.
    pub timeout: Nanos,
    /// The state of the random generator that picks the next message. With 0, messages arrive in the order of sending.
    pub dice: u64,
}

impl Stepwise {
    /// The number of node names. Node `NAMES` is the next process of node 0, and so on.
    pub const NAMES: usize = 8;
    pub const FORGET: Nanos = Nanos::from_secs(60);

    pub fn replica(node: usize) -> ReplicaId {
        ReplicaId { node: format!("n{}", node % Self::NAMES).into(), incarnation: 1 + (node / Self::NAMES) as u64 }
    }

    /// Nodes that have not met yet.
    pub fn new(nodes: usize, limits: &Limits) -> Self {
        let mut network = Cluster::new(2 * Self::NAMES, limits.clone());
        network.max_keys = 1000;
        network.shards_max = 4;
        network.forget_after = Self::FORGET.0;
        network.has_common_time = false;
        // virtual time 0 is a whole second
        network.machines.iter_mut().for_each(|machine| machine.ahead = -(EPOCH % SECOND).cast_signed());

        let mut cluster = Self { network, started: 0, timeout: Nanos::from_millis(100), dice: 0 };
        (0..nodes).for_each(|_| _ = cluster.boot(limits));
        cluster
    }

    /// Nodes that have their shares.
    pub fn formed(nodes: usize, limits: &Limits) -> Self {
        let mut cluster = Self::new(nodes, limits);
        cluster.meet();
        cluster
    }

    /// Starts a node on the next machine, and returns that machine.
    pub fn boot(&mut self, limits: &Limits) -> usize {
        let new = self.started;
        self.started += 1;
        self.boot_from(new, limits, &Snapshot::default());
        new
    }

    /// Starts a node from a snapshot, in place of the machine's last one.
    pub fn boot_from(&mut self, i: usize, limits: &Limits, saved: &Snapshot) {
        self.network.limits = limits.clone();
        self.network.boot_as(i, Self::replica(i), saved);
    }

    pub fn meet(&mut self) {
        for i in 0..self.started {
            for peer in (0..self.started).filter(|peer| *peer != i) {
                self.introduce(i, peer);
            }
            self.call(i, |node, now, output| node.set_discovering(false, now, output));
        }
        self.pass(Nanos::SECOND);
    }

    /// Tells node `i` that `peer` is up.
    pub fn introduce(&mut self, i: usize, peer: usize) {
        self.call(i, |node, now, output| node.peer_up(&Self::replica(peer), now, output));
    }

    pub const fn now(&self) -> Nanos {
        Nanos(self.network.now)
    }

    /// Calls a node, then delivers messages until none is left.
    pub fn call<T>(&mut self, i: usize, call: impl FnOnce(&Node, Now, &mut Output) -> T) -> T {
        let result = self.network.dispatch(i, call);
        let mut messages = 0;
        while self.deliver() {
            messages += 1;
            assert!(messages < 10_000, "the nodes never stop sending messages");
        }
        result
    }

    /// Calls a node, then delivers a random number of messages.
    pub fn poke(&mut self, i: usize, call: impl FnOnce(&Node, Now, &mut Output)) {
        self.network.dispatch(i, call);
        for _ in 0..self.chance(12) {
            self.deliver();
        }
    }

    /// Delivers a message. Returns false if there is none.
    pub fn deliver(&mut self) -> bool {
        for i in self.network.up() {
            self.network.dispatch(i, |node, now, output| {
                ask_peers(node, now, output);
                node.retry_due(now, output);
            });
        }

        let mut first: Vec<_> = self.network.first_messages().map(|(pair, message)| (message.number, pair)).collect();
        first.sort_unstable();
        let Some(&(_, (sender, receiver))) = first.get(self.chance(first.len())) else { return false };

        self.network.now += MESSAGE;
        if let Some(Message { from, bytes, .. }) = self.network.take_message((sender, receiver)) {
            self.network.dispatch(receiver, |node, now, output| node.receive(&from, &bytes, now, output)).unwrap();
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
        let until = self.now().plus(time);
        while self.now() < until {
            self.network.now += TICK.min(until.since(self.now())).0;
            for i in self.network.up() {
                self.call(i, Node::tick);
            }
        }
    }

    /// Sends a request for the key `k`, and returns the final decision.
    pub fn take(&mut self, i: usize, cost: u64) -> Decision {
        let check = Check { limit: LimitRef::Named("api"), key: "k", cost, priority: "normal" };
        let ticket = self.network.ticket();
        let timeout = self.timeout;
        let (decision, waits) = self.call(i, |node, now, _| {
            let decision = node.check(&check, now, Attempt::First).unwrap();
            (decision, decision.reason.is_some() && node.wait(ticket, &[check], &[decision], timeout, now))
        });
        if !waits {
            return decision;
        }

        loop {
            if let Some(decisions) = self.network.take_answer(ticket) {
                return decisions[0];
            }
            self.pass(TICK);
        }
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

    /// The remaining tokens that a node reports.
    pub fn remaining(&mut self, i: usize) -> u64 {
        self.take(i, 0).remaining
    }

    /// Starts another node, which meets all running ones.
    pub fn join(&mut self, limits: &Limits) {
        let peers = self.network.up();
        let new = self.boot(limits);
        for peer in peers {
            self.introduce(new, peer);
            self.introduce(peer, new);
        }
        self.call(new, |node, now, output| node.set_discovering(false, now, output));
        self.pass(Nanos::from_millis(100));
    }

    /// Like [`Self::join`], but while messages are in transit, and the nodes meet in random order.
    pub fn join_among(&mut self, up: &[usize], limits: &Limits) {
        let new = self.boot(limits);
        let mut meetings: Vec<(usize, usize)> = up.iter().flat_map(|peer| [(new, *peer), (*peer, new)]).collect();
        while !meetings.is_empty() {
            let (one, other) = meetings.swap_remove(self.chance(meetings.len()));
            self.poke(one, |node, now, output| node.peer_up(&Self::replica(other), now, output));
        }
        self.poke(new, |node, now, output| node.set_discovering(false, now, output));
    }

    /// Ends a process, and tells no peer of that.
    pub fn kill(&mut self, i: usize) {
        self.network.machines[i].node = None;
    }

    /// Ends a process. Its peers consider it dead.
    pub fn crash(&mut self, i: usize) {
        self.kill(i);
        for peer in self.network.up() {
            self.call(peer, |node, now, _| node.peer_dead(&Self::replica(i), now));
        }
    }

    pub fn leave(&mut self, i: usize) {
        self.call(i, |node, now, output| node.leave(now, output));
        self.kill(i);
        for peer in self.network.up() {
            self.call(peer, |node, now, output| node.peer_ended(&Self::replica(i), now, output));
        }
        self.pass(Nanos::from_millis(100));
    }

    /// Stops a node once the others have confirmed its messages. They notice its end one after the other.
    pub fn leave_among(&mut self, up: &[usize], gone: usize) {
        self.poke(gone, |node, now, output| node.leave(now, output));
        while !self.network.node(gone).has_left(self.network.present(gone).at) {
            self.pass(TICK);
        }
        self.kill(gone);
        for peer in up.iter().filter(|peer| **peer != gone) {
            self.poke(*peer, |node, now, output| node.peer_ended(&Self::replica(gone), now, output));
        }
    }
}
