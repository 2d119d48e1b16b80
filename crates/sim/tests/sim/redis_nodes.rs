//! Nodes that share only the model of Redis. A test delivers each command and each reply by itself.
#![allow(clippy::unwrap_used)] // clippy allows this in test functions, but not in their helpers

use std::collections::VecDeque;

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::gossip::Pace;
use spillgate_core::internals::store::{Load, StoreOp, StoreQuery, When};
use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::{Attempt, Node, NodeConfig, Store};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_core::view::ReplicaId;
use spillgate_redis::{Call, Caller, Model, presences, replies};

pub const NODES: usize = 3;
const KEY: &str = "k";

/// A node with its connection. A message without a query is a heartbeat.
struct Connected {
    node: Node,
    caller: Caller,
    commands: VecDeque<(Option<StoreQuery>, Call)>,
    replies: VecDeque<(Option<StoreQuery>, Vec<String>)>,
}

impl Connected {
    fn new(index: usize, spec: RuleSpec, now: Now) -> Self {
        let limits = Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap();
        let pace = Pace { interval: Nanos::SECOND, stale_after: Nanos::SECOND, forget_after: Nanos::SECOND };
        let replica = ReplicaId { node: format!("n{index}").as_str().into(), incarnation: 1 };
        let caller = Caller { cluster: "test".to_owned(), replica: replica.clone(), is_fallback: false };
        let config = NodeConfig { replica, hash_key: [1; 16], max_keys: 100, shards_max: 1, clustered: false, pace };

        let node = Node::new(config, limits);
        node.attach_store(When::Always { join_timeout: Nanos::SECOND }, now);
        Self { node, caller, commands: VecDeque::new(), replies: VecDeque::new() }
    }

    fn store(&self) -> Store<'_> {
        self.node.store().unwrap()
    }

    fn send(&mut self, query: StoreQuery) {
        let call = self.caller.call([KEY], std::slice::from_ref(&query));
        self.commands.push_back((Some(query), call));
    }
}

/// All requests are for one key.
pub struct Nodes {
    pub redis: Model,
    /// The clock of Redis is behind that of the nodes by this much.
    pub redis_lag: Nanos,
    /// The time that each command takes.
    pub command_time: Nanos,
    pub now: Now,
    nodes: Vec<Connected>,
}

const fn check(cost: u64) -> Check<'static> {
    Check { limit: LimitRef::Named("api"), key: KEY, cost, priority: "normal" }
}

impl Nodes {
    /// The tokens don't come back during a test.
    pub fn start(algorithm: Algorithm) -> Self {
        Self::with_rule(&RuleSpec::new(algorithm, "10000/365d".parse().unwrap()))
    }

    pub fn with_rule(spec: &RuleSpec) -> Self {
        let now = Now { at: Instant::START, wall: Nanos::from_secs(1_700_000_000).0 };
        let nodes = (0..NODES).map(|index| Connected::new(index, spec.clone(), now)).collect();
        let mut started = Self {
            redis: Model::new(Nanos::from_secs(60)),
            redis_lag: Nanos::ZERO,
            command_time: Nanos::from_millis(1),
            now,
            nodes,
        };
        while !started.nodes.iter().all(|one| one.store().status().is_up) {
            started.recover();
        }
        started
    }

    pub fn set_rule(&self, spec: &RuleSpec) {
        for one in &self.nodes {
            one.node.set_limits(Limits::new([Limit::new("api", spec.clone(), &[]).unwrap()]).unwrap(), self.now);
        }
    }

    pub fn pass(&mut self, time: Nanos) {
        self.now = Now { at: self.now.at.plus(time), wall: self.now.wall + time.0 };
    }

    pub fn send(&mut self, node: usize, op: StoreOp, cost: u64) {
        self.send_under(node, LimitRef::Named("api"), op, cost);
    }

    pub fn send_under(&mut self, node: usize, limit: LimitRef<'_>, op: StoreOp, cost: u64) {
        let one = &mut self.nodes[node];
        one.send(one.store().query(&Check { limit, ..check(cost) }, op, self.now).unwrap().unwrap());
    }

    /// Sends a check, unless the node denies it by itself under this `load`. Returns that denial.
    pub fn send_or_deny(&mut self, node: usize, cost: u64, load: Load) -> Option<Decision> {
        let one = &mut self.nodes[node];
        let query = one.store().query(&check(cost), StoreOp::Check, self.now).unwrap().unwrap();
        let Some(replies) = one.store().predict_denial(std::slice::from_ref(&query), load, self.now) else {
            one.send(query);
            return None;
        };
        Some(one.store().apply_check(KEY, &query, &replies[0], Attempt::First, true, self.now).unwrap())
    }

    /// Counts a denied check at the node, which then owes its cost.
    pub fn count_denial(&self, node: usize, denial: &Decision) {
        self.nodes[node].node.finish_denied(&check(denial.cost), denial, None, self.now).unwrap();
    }

    /// Whether Redis would grant a check that the node sends now.
    pub fn would_grant(&mut self, node: usize, cost: u64) -> bool {
        self.send(node, StoreOp::Try, cost);
        self.run_commands(node);
        let (query, words) = self.nodes[node].replies.back().unwrap();
        replies(query.as_slice(), words).unwrap()[0].granted
    }

    pub fn send_heartbeat(&mut self, node: usize) {
        let one = &mut self.nodes[node];
        let has_command = one.commands.iter().any(|(query, _)| query.is_none());
        let has_reply = one.replies.iter().any(|(query, _)| query.is_none());
        if !has_command && !has_reply {
            one.commands.push_back((None, one.caller.heartbeat(one.store().heartbeat(self.now))));
        }
    }

    /// Sends what the node owes, and what Redis may have lost.
    pub fn send_reports(&mut self, node: usize) {
        let one = &mut self.nodes[node];
        let _ = one.store().tick(self.now);
        let Some(mut backlog) = one.store().begin_sync() else { return };
        while let Some(keys) = one.store().next_to_sync(&mut backlog, self.now) {
            for (rule, key) in keys {
                one.send(one.store().sync_query(&rule, &key, self.now).unwrap());
            }
        }
    }

    /// Lets Redis run the node's next command.
    pub fn run_command(&mut self, node: usize) {
        self.pass(self.command_time);
        let one = &mut self.nodes[node];
        if let Some((query, call)) = one.commands.pop_front() {
            one.replies.push_back((query, self.redis.run(&call, self.now.wall - self.redis_lag.0).unwrap()));
        }
    }

    /// Gives the node its next reply. Returns the usage in it, unless it is that of a heartbeat.
    pub fn deliver_reply(&mut self, node: usize) -> Option<u64> {
        let one = &mut self.nodes[node];
        let (query, words) = one.replies.pop_front()?;
        let Some(query) = query else {
            let _ = one.store().note_heartbeat(presences(&words), self.now);
            return None;
        };

        let reply = replies(std::slice::from_ref(&query), &words).unwrap()[0];
        if matches!(query.op, StoreOp::Check | StoreOp::Try) {
            return Some(one.store().apply_check(KEY, &query, &reply, Attempt::First, true, self.now).unwrap().used);
        }

        let result = one.store().apply_change(KEY, &query, &reply, self.now).unwrap();
        if query.op == StoreOp::Refund {
            one.node.finish_refund(Node::refund, &check(query.cost), Some(result), self.now).unwrap();
        }
        Some(result.used)
    }

    /// The total cost of the requests with this `op` that Redis has run, and whose replies have not arrived.
    pub fn unconfirmed(&self, op: StoreOp) -> u64 {
        let queries = self.nodes.iter().flat_map(|one| &one.replies).filter_map(|(query, _)| query.as_ref());
        queries.filter(|query| query.op == op).map(|query| query.cost).sum()
    }

    /// Lets Redis run all commands of the node.
    pub fn run_commands(&mut self, node: usize) {
        while !self.nodes[node].commands.is_empty() {
            self.run_command(node);
        }
    }

    /// Delivers all messages of the node. Returns the usage in the last reply.
    pub fn deliver_all(&mut self, node: usize) -> Option<u64> {
        self.run_commands(node);
        let mut used = None;
        while !self.nodes[node].replies.is_empty() {
            used = self.deliver_reply(node);
        }
        used
    }

    /// Makes a request, and returns the usage in its reply.
    pub fn request(&mut self, node: usize, op: StoreOp, cost: u64) -> u64 {
        self.send(node, op, cost);
        self.deliver_all(node).unwrap()
    }

    /// Makes a check under any `limit`, and returns its decision.
    pub fn decide(&mut self, node: usize, limit: LimitRef<'_>, cost: u64) -> Decision {
        let one = &self.nodes[node];
        let query = one.store().query(&Check { limit, ..check(cost) }, StoreOp::Check, self.now).unwrap().unwrap();
        let queries = std::slice::from_ref(&query);

        let words = self.redis.run(&one.caller.call([KEY], queries), self.now.wall).unwrap();
        let reply = replies(queries, &words).unwrap()[0];
        one.store().apply_check(KEY, &query, &reply, Attempt::First, true, self.now).unwrap()
    }

    /// Lets each node notice a loss, and report. Returns the usage that Redis has then.
    pub fn recover(&mut self) -> u64 {
        for node in 0..NODES {
            self.deliver_all(node);
            self.send_heartbeat(node);
            self.deliver_all(node);
            self.send_reports(node);
            self.deliver_all(node);
        }
        self.request(0, StoreOp::Read, 0)
    }
}
