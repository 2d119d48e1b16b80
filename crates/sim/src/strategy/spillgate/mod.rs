//! `bounded`, `strict` and `gossip`: spillgate itself. The core's node decides, joins, leaves and waits as it does in
//! the daemon. This module only gives it a clock, a network and callers.

mod batches;
mod billing;
mod disk;
mod evictions;
mod holders;
mod processes;
mod provisional;
mod reach;
mod records;
mod redis;
mod responses;
mod samples;

use std::collections::BTreeMap;
use std::sync::Arc;

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::gossip::Pace;
use spillgate_core::internals::events::{EndCause, Event};
use spillgate_core::internals::store::{StoreOp, StoreQuery};
use spillgate_core::limit::{Accuracy, Limits};
use spillgate_core::node::{Attempt, Node, Outbox};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_core::view::ReplicaId;

use self::billing::Callers;
use self::disk::Disk;
use self::holders::Holder;
use self::redis::{Client, RedisMessage, Server, Task};
use self::responses::Standing;
use super::Strategy;
use super::sides::Sides;
use crate::observe::{Fault, Reason, Request, Verdict};
use crate::scenario::{Endpoint, KeyIndex, LimitIndex, Scenario, limits_with};
use crate::world::{Message, World};

/// The timer for the next gossip round.
const TICK: u64 = 0;
/// The timer of a joining node, which waits for its peers to come up, and of a leaving node, which waits to be heard.
const LOOK: u64 = 1;
/// The timer for the next waiting request.
const DUE: u64 = 2;
/// The timer for a caller's next change of records.
const CHANGE: u64 = 3;
/// The timer for the next write to the disk.
const SAVE: u64 = 4;
/// The timers for the next heartbeat to Redis, and for the next look at who decides.
const BEAT: u64 = 5;
const REDIS_TICK: u64 = 6;
/// The timer of a call to Redis is this plus the number of the call.
const FIRST_TIMEOUT: u64 = 7;

/// A leaving node waits at most this long until its peers have its counts.
const LAST_WORD_MAX: Nanos = Nanos::from_secs(3);
/// How many keys a shard should have. As in the daemon, nodes sweep their tables one shard at a time.
const KEYS_PER_SHARD: usize = 256;
const SHARDS_MAX: usize = 256;

/// The response of a node that keeps no more leases.
const TOO_MANY: Verdict = Verdict::denied(Reason::Unanswered);

#[derive(Clone, Debug)]
pub(crate) enum PeerMessage {
    /// A message of the core, with the number of the process that sent it.
    Core(u64, Topic, Arc<[u8]>),
    Redis(Arc<RedisMessage>),
}

/// Which method of the core receives a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    Link,
    Records,
}

/// One node's process.
#[derive(Debug)]
struct Process {
    node: Node,
    /// Waiting requests by their numbers.
    waiting: BTreeMap<u64, Request>,
    /// When the timer for them expires.
    due: Option<Instant>,
    /// Whether it has stopped waiting for its peers after its start.
    ready: bool,
    /// Until when it waits for its peers, while it joins or leaves.
    deadline: Instant,
    leaving: bool,
    standing: Standing,
    /// `None` without Redis, and once the process leaves.
    redis: Option<Client>,
}

/// All nodes.
#[derive(Debug)]
pub(crate) struct Spillgate {
    limits: Limits,
    /// Whether a node has got the overrides that are settings of keys.
    has_imported: bool,
    names: Vec<Arc<str>>,
    processes: Vec<Option<Process>>,
    /// The clients that hold leases, by the numbers of their requests.
    holders: BTreeMap<u64, Holder>,
    /// The checks that have arrived of a batch that is not complete yet.
    batch: Vec<Request>,
    callers: Callers,
    /// The disk of each node. Empty if the nodes have none.
    disks: Vec<Disk>,
    server: Option<Server>,
    sides: Sides,
    watched: Vec<(LimitIndex, KeyIndex)>,
    /// `None` until a node has evicted a key.
    keys_by_id: Option<evictions::KeysById>,
    /// Whether limits are cut into slices. Under `gossip` they are not.
    sliced: bool,
    shards: usize,
    pace: Pace,
    max_keys: usize,
    join_timeout: Nanos,
    /// Whether a node that can't decide denies the request. Only a test of the checkers sets this.
    pub(crate) denies_when_unavailable: bool,
    /// Changes each provisional decision. Only a test of the checkers sets this.
    pub(crate) alter_provisional: fn(Decision) -> Decision,
    /// Changes each query on its way to Redis. Only a test of the checkers sets this.
    pub(crate) alter_query: fn(&mut StoreQuery),
}

/// What the core wants to send and to answer after a call.
#[derive(Debug, Default)]
struct Out {
    /// A message without a receiver is for all peers.
    messages: Vec<(Option<ReplicaId>, Topic, Vec<u8>)>,
    carries_records: bool,
    responses: Vec<(u64, Vec<Decision>)>,
    /// The runs that the node has ended for their silence: the name of each one's node, and its number.
    timed_out: Vec<(Arc<str>, u64)>,
}

impl Outbox for Out {
    fn send(&mut self, to: &ReplicaId, bytes: Vec<u8>) {
        self.messages.push((Some(to.clone()), Topic::Link, bytes));
    }

    fn send_records(&mut self, to: Option<&ReplicaId>, bytes: Vec<u8>) -> bool {
        self.messages.extend(self.carries_records.then(|| (to.cloned(), Topic::Records, bytes)));
        self.carries_records
    }

    fn answer(&mut self, ticket: u64, decisions: Vec<Decision>) {
        self.responses.push((ticket, decisions));
    }

    fn note_event(&mut self, event: Event) {
        if let Event::Ended(run, cause) = event
            && !matches!(cause, EndCause::Gone | EndCause::EndedByPeer { .. })
        {
            self.timed_out.push((run.node, run.number));
        }
    }
}

impl Strategy for Spillgate {
    type Message = PeerMessage;

    fn new(name: &'static str, scenario: &Scenario) -> Self {
        let limits = limits_with(&scenario.limits, |limit| match name {
            "strict" => Accuracy::Strict,
            "gossip" => Accuracy::Gossip,
            _ => Accuracy::Bounded { max_overshoot: limit.max_overshoot() },
        });

        let nodes = &scenario.nodes;
        Self {
            limits: scenario
                .billing
                .as_ref()
                .map(|billing| billing::with_billed_limit(&limits, billing))
                .unwrap_or(limits),
            names: nodes.all.iter().map(|n| n.name.as_str().into()).collect(),
            processes: nodes.all.iter().map(|_| None).collect(),
            has_imported: false,
            keys_by_id: None,
            holders: BTreeMap::new(),
            batch: Vec::new(),
            callers: Callers::default(),
            disks: if scenario.billing.is_some() {
                nodes.all.iter().map(|_| Disk::default()).collect()
            } else {
                Vec::new()
            },
            server: scenario.redis.map(|_| Server::new(scenario)),
            sides: Sides::new(nodes.all.len()),
            sliced: name != "gossip",
            watched: scenario.watched(),
            shards: (scenario.keys.len() / KEYS_PER_SHARD).clamp(1, SHARDS_MAX),
            pace: Pace {
                interval: nodes.gossip_interval,
                stale_after: nodes.stale_after,
                forget_after: nodes.forget_after,
            },
            max_keys: nodes.max_keys,
            join_timeout: nodes.join_timeout,
            denies_when_unavailable: false,
            alter_provisional: |decision| decision,
            alter_query: |_| {},
        }
    }

    fn arrival(&mut self, world: &mut World<'_, PeerMessage>, request: &Request) {
        let scenario = world.scenario();
        let check = check_of(scenario, request);
        let wait = wait_of(scenario, request);
        if scenario.has_leases() {
            return self.acquire(world, request, check, wait);
        }

        let batch = scenario.workloads.get(usize::from(request.workload)).map_or(1, |workload| workload.burst.batch);
        if batch > 1 {
            return self.add_to_batch(world, request, batch as usize);
        }
        if self.asks_redis(request.node) {
            let task = Task::Check { request: *request, attempt: Attempt::First, since: world.clock(request.node).at };
            return self.ask(world, request.node, (&check, StoreOp::Check), task);
        }

        let process = self.processes[request.node].as_mut().expect("requests are sent to nodes that run");
        let now = time(world, request.node, &process.node);
        let decision = process.node.check(&check, now, Attempt::First);
        let decision = decision.expect("limit, key and cost were checked when the scenario was read");
        if decision.reason.is_some() && process.node.wait(request.id, &[check], &[decision], wait, now) {
            process.waiting.insert(request.id, *request);
        } else {
            self.answer(world, request, &decision);
        }

        let is_busy = |process: &Process| process.node.needs_peers() || !process.waiting.is_empty();
        if self.processes[request.node].as_ref().is_some_and(is_busy) {
            self.carry(world, request.node, Out::default());
        }
    }

    fn deliver(&mut self, world: &mut World<'_, PeerMessage>, from: Endpoint, to: Endpoint, message: &PeerMessage) {
        let (run, topic, bytes) = match message {
            PeerMessage::Core(run, topic, bytes) => (run, topic, bytes),
            PeerMessage::Redis(message) => return self.deliver_redis(world, (from, to), message),
        };
        let peer = self.id(from, *run);
        let scenario = world.scenario();
        self.call(world, to, |node, now, out| {
            // a message that the node can't accept is dropped, as in the daemon
            match topic {
                Topic::Link => _ = node.receive(&peer, bytes, now, out),
                Topic::Records => {
                    let follow_limits = || {
                        if let Some(billing) = &scenario.billing {
                            billing::follow_records(node, billing, now);
                        }
                    };
                    node.receive_records(&peer, bytes, follow_limits, now, out);
                }
            }
        });
    }

    fn timer(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint, token: u64) {
        match token {
            billing::ACT => self.act(world),
            billing::COMPARE => self.compare_with_redis(world),
            _ if node == world.store() => self.work(world, token),
            TICK => {
                if let Some(process) = &self.processes[node] {
                    process.node.set_clock(world.clock(node));
                }
                self.call(world, node, Node::tick);
                self.bill_provisional(world, node);
                self.route_traffic(world, node);
                world.timer(node, self.pace.interval, TICK);
            }
            LOOK => self.look(world, node),
            SAVE => {
                self.save(world, node, false);
                world.timer(node, disk::SAVE_EVERY, SAVE);
            }
            CHANGE => self.change_records(world, node),
            BEAT => self.beat(world, node),
            REDIS_TICK => self.tick_redis(world, node),
            FIRST_TIMEOUT.. => self.time_out(world, node, token - FIRST_TIMEOUT),
            _ => {
                let now = world.clock(node).at.plus(Nanos(1000));
                if let Some(process) = &mut self.processes[node] {
                    if process.due.is_some_and(|due| due > now) {
                        // an earlier timer has done the work
                        return;
                    }
                    process.due = None;
                }
                self.call(world, node, Node::retry_due);
            }
        }
    }

    fn fault(&mut self, world: &mut World<'_, PeerMessage>, fault: Fault) {
        match fault {
            Fault::Up(node) => self.start(world, node),
            Fault::Crashed(node) | Fault::Gone(node) => self.end(world, node),
            Fault::Leaving(node) => {
                self.bill_provisional(world, node);
                self.detach_redis(world, node);
                self.save(world, node, true);
                let now = world.clock(node).at;
                let Some(process) = &mut self.processes[node] else { return };
                process.leaving = true;
                process.deadline = now.plus(LAST_WORD_MAX);
                self.call(world, node, |node, now, out| {
                    node.answer_all(out);
                    node.leave(now, out);
                });
                self.look(world, node);
            }
            Fault::Paused(_) | Fault::Resumed(_) => {}
            Fault::PeerUp { node, peer, incarnation } => {
                let id = self.id(peer, incarnation);
                self.call(world, node, |node, now, out| node.peer_up(&id, now, out));
            }
            Fault::PeerDead { node, peer, incarnation } => {
                let id = self.id(peer, incarnation);
                self.call(world, node, |node, now, _| node.peer_dead(&id, now));
            }
            Fault::PeerLeft { node, peer, incarnation } => {
                let id = self.id(peer, incarnation);
                self.call(world, node, |node, now, out| node.peer_ended(&id, now, out));
            }
        }
    }

    fn sample(&mut self, world: &mut World<'_, PeerMessage>) {
        self.tell_all(world);
    }
}

impl Spillgate {
    /// The core's node at this endpoint, if its process runs.
    #[cfg(test)]
    pub(crate) fn node(&self, at: Endpoint) -> Option<&Node> {
        self.processes[at].as_ref().map(|process| &process.node)
    }

    fn id(&self, node: Endpoint, incarnation: u64) -> ReplicaId {
        ReplicaId { node: Arc::clone(&self.names[node]), incarnation }
    }

    /// Calls the node, then sends its messages and responses.
    fn call(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, call: impl FnOnce(&Node, Now, &mut Out)) {
        let Some(process) = &mut self.processes[at] else { return };
        let mut out = Out { carries_records: records::has_any(world.scenario()), ..Out::default() };
        process.standing.note(process.node.summary(), world.stage().scenario_time());
        call(&process.node, time(world, at, &process.node), &mut out);
        self.sides.note_timed_out(&mut out.timed_out);
        // first, because the responses may come from slices of the new side, or from a piece that has just arrived
        self.tell_side(world, at);
        if !out.responses.is_empty() {
            self.tell_slices(world, at);
        }
        self.carry(world, at, out);
        self.settle_in_redis(world, at);
    }

    /// Lets the node ask its peers, and sends its messages and responses. Then reports its slices, because asking may
    /// also hand a piece to a peer whose request is older.
    fn carry(&mut self, world: &mut World<'_, PeerMessage>, from: Endpoint, mut out: Out) {
        let Some(process) = &mut self.processes[from] else { return };
        let now = time(world, from, &process.node);
        while process.node.needs_peers() {
            process.node.ask_peers(now, &mut out);
        }
        let answered = |(id, decision)| Some((process.waiting.remove(&id)?, decision));
        let responses: Vec<(Request, Decision)> =
            out.responses.iter().flat_map(batches::by_request).filter_map(answered).collect();
        let sooner = process.node.next_due().filter(|next| process.due.is_none_or(|due| *next < due));
        process.due = sooner.or(process.due);

        let evictions = self.report_evictions(world, from);
        for (request, decision) in &responses {
            self.answer(world, request, decision);
            // the core does not say whether these came before or after the grant
            evictions.iter().for_each(|evicted| world.observe(evicted));
        }

        if let Some(next) = sooner {
            // no timer is finer than this, and on a fast clock a shorter one could seem not to have passed
            world.timer(from, next.since(now.at).max(Nanos(1000)), DUE);
        }
        for (request, _) in responses.iter().filter(|(_, decision)| decision.allowed) {
            self.begin_work(world, request);
        }
        let own = world.incarnation(from);
        for (to, topic, bytes) in out.messages {
            let message = Message::stream(bytes.len(), PeerMessage::Core(own, topic, bytes.into()));
            let Some(to) = to else {
                (0..world.nodes()).filter(|to| *to != from).for_each(|to| world.send(from, to, message.clone()));
                continue;
            };
            // nodes are called n1, n2, ...
            let number = to.node.strip_prefix('n').and_then(|n| n.parse::<usize>().ok());
            if let Some(to) = number.filter(|number| world.incarnation(number - 1) == to.incarnation) {
                world.send(from, to - 1, message);
            }
        }
        self.tell_slices(world, from);
    }
}

fn check_of<'s>(scenario: &'s Scenario, request: &Request) -> Check<'s> {
    let limit = LimitRef::Named(scenario.limits[request.limit].name());
    let key = scenario.keys.text(request.key);
    Check { limit, key, cost: request.cost, priority: "normal" }
}

/// How long the client of a request waits for tokens.
fn wait_of(scenario: &Scenario, request: &Request) -> Nanos {
    scenario.workloads.get(usize::from(request.workload)).map_or(Nanos::ZERO, |workload| workload.wait)
}

/// The cluster's time at a node. As in the daemon, it follows the machine's wall clock with each tick.
fn time(world: &World<'_, PeerMessage>, at: Endpoint, node: &Node) -> Now {
    node.now(world.clock(at).at)
}
