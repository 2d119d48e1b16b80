//! A cluster and its network in virtual time. Links deliver messages in order, and may be slow, cut or broken.
//!
//! Two schedules choose what happens next. In `timed.rs`, which most tests use, each message and each tick has its own
//! time. [`Stepwise`] delivers one message at a time, and all of them before the next call.

mod records;
mod stepwise;
mod timed;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use spillgate_core::decision::Decision;
use spillgate_core::gossip::Pace;
use spillgate_core::internals::events::Event;
use spillgate_core::internals::records::{Record, Source};
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::{Node, NodeConfig, Outbox};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_core::view::ReplicaId;

pub use self::stepwise::Stepwise;
pub use crate::disk::Snapshot;

pub const MS: u64 = 1_000_000;
pub const SECOND: u64 = 1000 * MS;
/// Nodes forget a silent node after this time, unless a test sets another.
pub const FORGET: u64 = 5 * SECOND;
/// A node that leaves ends after this time, also if its peers have not confirmed its counts.
pub const LEAVE_MAX: u64 = 3 * SECOND;
pub const TICK: u64 = 10 * MS;
/// The wall clock at virtual time 0: long after the Unix epoch, and in the middle of a second.
pub const EPOCH: u64 = 1_700_000_000_500_000_000;

/// A small random generator (splitmix64). Tests are repeatable, because the core itself uses no random numbers.
#[derive(Clone, Debug)]
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % n.max(1)
    }
}

/// A rule. A bucket holds as many tokens as it gets in the period of its rate.
pub fn limit(algorithm: Algorithm, rate: &str, accuracy: Accuracy) -> RuleSpec {
    let spec = RuleSpec::new(algorithm, rate.parse().expect("a rate"));
    let burst = (!algorithm.windowed()).then_some(spec.rate.tokens());
    RuleSpec { burst, accuracy, ..spec }
}

/// One limit with this rule, named `api`.
pub fn limits(spec: RuleSpec) -> Limits {
    Limits::new([Limit::new("api", spec, &[]).expect("a limit")]).expect("limits")
}

/// The messages, responses and events of a call.
#[derive(Debug, Default)]
pub struct Output {
    pub messages: Vec<(ReplicaId, Vec<u8>)>,
    pub answers: Vec<(u64, Vec<Decision>)>,
    pub events: Vec<Event>,
}

impl Outbox for Output {
    fn send(&mut self, to: &ReplicaId, bytes: Vec<u8>) {
        self.messages.push((to.clone(), bytes));
    }

    fn answer(&mut self, ticket: u64, decisions: Vec<Decision>) {
        self.answers.push((ticket, decisions));
    }

    fn note_event(&mut self, event: Event) {
        self.events.push(event);
    }
}

/// A machine and its process.
#[derive(Debug, Default)]
pub struct Machine {
    pub node: Option<Node>,
    /// How far its wall clock is ahead, in nanoseconds.
    pub ahead: i64,
    ticks: u64,
    /// The machine is paused until then.
    paused: u64,
    /// The latest time at which the process of a leaving node ends.
    ends_by: Option<u64>,
}

#[derive(Debug)]
struct Message {
    /// How many messages the nodes had sent before it.
    number: u64,
    arrives: u64,
    from: ReplicaId,
    to: ReplicaId,
    bytes: Vec<u8>,
}

/// The messages from one machine to another.
#[derive(Debug, Default)]
struct Wire {
    under_way: VecDeque<Message>,
    is_cut: bool,
    /// Messages wait, but none is lost.
    is_held: bool,
}

pub struct Cluster {
    pub now: u64,
    pub machines: Vec<Machine>,
    /// The shortest delay of a message, and the most that is added to it at random.
    pub delay: (u64, u64),
    pub random: Random,
    /// Responses to requests that waited: time, machine, ticket and decisions.
    pub answers: Vec<(u64, usize, u64, Vec<Decision>)>,
    /// The events that the nodes have noted.
    pub events: Vec<Event>,
    /// Messages and bytes sent so far.
    pub sent: (u64, u64),
    /// The ticks of all nodes so far.
    pub ticks: u64,
    pub limits: Limits,
    pub max_keys: usize,
    shards_max: usize,
    pub forget_after: u64,
    /// The key of the hash that a node derives from its secret.
    pub hash_key: [u8; 16],
    /// The incarnation of the last process. The daemon takes it from the wall clock.
    pub incarnations: u64,
    /// Whether the nodes agree on a time, see [`Node::set_clock`]. Otherwise each call gets its machine's time.
    has_common_time: bool,
    /// The machine of each process that has been started.
    places: BTreeMap<ReplicaId, usize>,
    wires: BTreeMap<(usize, usize), Wire>,
    tickets: u64,
}

impl Cluster {
    /// Machines without nodes. A message takes a millisecond.
    pub fn new(machines: usize, limits: Limits) -> Self {
        Self {
            now: SECOND,
            machines: (0..machines).map(|_| Machine::default()).collect(),
            delay: (MS, 0),
            random: Random(1),
            answers: Vec::new(),
            events: Vec::new(),
            sent: (0, 0),
            limits,
            max_keys: 10_000,
            shards_max: 2,
            forget_after: FORGET,
            hash_key: [7; 16],
            has_common_time: true,
            places: BTreeMap::new(),
            wires: BTreeMap::new(),
            incarnations: 0,
            tickets: 0,
            ticks: 0,
        }
    }

    /// A cluster in which every machine has a node, and every node its share.
    pub fn formed(machines: usize, limits: Limits) -> Self {
        let mut cluster = Self::new(machines, limits);
        cluster.start_all(&vec![Snapshot::default(); machines]);
        cluster
    }

    /// Starts a node on each machine from its snapshot, and waits until all have their shares.
    pub fn start_all(&mut self, saved: &[Snapshot]) {
        for (i, parts) in saved.iter().enumerate() {
            self.boot(i, parts);
        }
        (0..saved.len()).for_each(|i| self.meet_all(i));
        (0..saved.len()).for_each(|i| self.update_meeting(i));
        self.settle();
    }

    /// Waits for half a second. By then, every node must have its share.
    pub fn settle(&mut self) {
        self.run(500 * MS);
        for i in self.up() {
            let summary = self.node(i).summary();
            assert!(summary.has_share, "node {i} has no share: {summary:?}");
        }
    }

    /// Starts a node on the machine. It meets all nodes that it can reach.
    pub fn start(&mut self, i: usize) {
        self.start_from(i, &Snapshot::default());
    }

    /// Like [`Self::start`], but from a snapshot.
    pub fn start_from(&mut self, i: usize, saved: &Snapshot) {
        self.boot(i, saved);
        self.meet_all(i);
        self.update_meeting(i);
    }

    /// Starts a node that has not met any other yet.
    pub fn boot(&mut self, i: usize, saved: &Snapshot) {
        self.incarnations += 1;
        self.boot_as(i, ReplicaId { node: format!("n{i}").into(), incarnation: self.incarnations }, saved);
    }

    fn boot_as(&mut self, i: usize, replica: ReplicaId, saved: &Snapshot) {
        self.places.insert(replica.clone(), i);
        let hash_key = saved.origin.as_ref().map_or(self.hash_key, |(origin, _)| origin.hash_key);
        let node = Node::new(NodeConfig { hash_key, ..self.config(replica) }, self.limits.clone());
        node.metering().keep_cells_for(Nanos(10 * SECOND));
        if self.has_common_time {
            node.set_clock(self.clock(i));
        }
        saved.restore(&node, self.clock(i));
        let ticks = self.now + self.random.below(TICK);
        let ahead = self.machines[i].ahead;
        self.machines[i] = Machine { node: Some(node), ahead, ticks, ..Machine::default() };
    }

    /// The configuration of a node without a snapshot.
    pub fn config(&self, replica: ReplicaId) -> NodeConfig {
        let forget_after = Nanos(self.forget_after);
        NodeConfig {
            replica,
            hash_key: self.hash_key,
            max_keys: self.max_keys,
            shards_max: self.shards_max,
            clustered: self.machines.len() > 1,
            pace: Pace { interval: Nanos(TICK), stale_after: Nanos::from_millis(200), forget_after },
        }
    }

    /// The machines with a running node.
    pub fn up(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|i| self.machines[*i].node.is_some()).collect()
    }

    pub fn node(&self, i: usize) -> &Node {
        self.machines[i].node.as_ref().expect("the node runs")
    }

    /// The cluster's time at the machine's node.
    pub fn present(&self, i: usize) -> Now {
        let node = self.machines[i].node.as_ref().filter(|_| self.has_common_time);
        node.map_or(self.clock(i), |node| node.now(self.clock(i).at))
    }

    /// The machine's own clocks.
    fn clock(&self, i: usize) -> Now {
        Now {
            at: Instant::after_start(Nanos(self.now)),
            wall: (EPOCH + self.now).saturating_add_signed(self.machines[i].ahead),
        }
    }

    fn is_cut(&self, a: usize, b: usize) -> bool {
        self.wires.get(&(a, b)).is_some_and(|wire| wire.is_cut)
    }

    fn meet_all(&mut self, i: usize) {
        for j in self.up().into_iter().filter(|j| *j != i) {
            if !self.is_cut(i, j) && !self.is_cut(j, i) {
                self.introduce(i, j);
            }
        }
    }

    /// Connects two nodes. Membership tells each that the other is alive and that its earlier processes have ended.
    pub fn introduce(&mut self, i: usize, j: usize) {
        for (at, peer) in [(i, j), (j, i)] {
            let id = self.node(peer).replica().clone();
            let earlier = self.node(at).peers(self.present(at).at);
            for old in earlier.iter().map(|view| &view.replica).filter(|old| old.node == id.node && **old != id) {
                self.call(at, |node, now, output| node.peer_ended(old, now, output));
            }
            self.pull_records(at, peer);
            self.call(at, |node, now, output| node.peer_up(&id, now, output));
        }
    }

    /// Gives node `i` the settings and bans of a peer. The simulator tests the exchange that does this in the daemon.
    pub fn pull_records(&self, i: usize, peer: usize) {
        let records = self.node(peer).records().chunks().flatten().collect();
        assert_eq!(self.node(i).merge(records, Source::Copy, self.present(i)).rejected, None);
    }

    /// Gives changes of settings or bans to all running nodes.
    pub fn publish(&mut self, records: Vec<Record>) {
        for i in self.up() {
            assert_eq!(self.call(i, |node, now, _| node.merge(records.clone(), Source::Copy, now)).rejected, None);
        }
    }

    /// Tells a node whether it has met all running nodes. Only then may it begin a cluster: a node that is cut off
    /// would otherwise form a cluster of its own.
    fn update_meeting(&mut self, i: usize) {
        let known = self.node(i).peers(self.present(i).at);
        let is_known = |j: &usize| known.iter().any(|view| view.replica == *self.node(*j).replica());
        let meeting = !self.up().iter().all(|j| *j == i || is_known(j));
        self.call(i, |node, now, output| node.set_discovering(meeting, now, output));
    }

    pub fn crash(&mut self, i: usize) {
        self.machines[i].node = None;
        self.wires.iter_mut().filter(|((_, to), _)| *to == i).for_each(|(_, wire)| wire.under_way.clear());
    }

    /// Lets a node leave, and waits until its process has ended.
    pub fn leave(&mut self, i: usize) {
        self.begin_leaving(i);
        while self.machines[i].node.is_some() {
            self.run(MS);
        }
    }

    /// Lets a node leave. Its process ends once the peers have its counts, or after a timeout.
    pub fn begin_leaving(&mut self, i: usize) {
        self.machines[i].ends_by = Some(self.now + LEAVE_MAX);
        self.call(i, |node, now, output| node.leave(now, output));
    }

    /// Ends the process of a leaving node. As in the daemon, the peers that it can reach are told.
    fn end(&mut self, i: usize) {
        let gone = self.node(i).replica().clone();
        self.crash(i);
        for j in self.up() {
            if !self.is_cut(i, j) {
                self.call(j, |node, now, output| node.peer_ended(&gone, now, output));
            }
        }
    }

    /// Drops all messages from one machine to the other, until [`Self::heal`].
    pub fn cut(&mut self, from: usize, to: usize) {
        let wire = self.wires.entry((from, to)).or_default();
        wire.is_cut = true;
        wire.under_way.clear();
    }

    /// Holds back all messages from one machine to the other, until [`Self::heal`].
    pub fn hold(&mut self, from: usize, to: usize) {
        self.wires.entry((from, to)).or_default().is_held = true;
    }

    /// Restores all links. Machines whose link was cut get a new connection.
    pub fn heal(&mut self) {
        let mut cut = BTreeSet::new();
        for ((from, to), wire) in &mut self.wires {
            if std::mem::take(&mut wire.is_cut) {
                cut.insert((*from.min(to), *from.max(to)));
            }
            wire.is_held = false;
        }
        for (i, j) in cut {
            if self.machines[i].node.is_some() && self.machines[j].node.is_some() {
                self.introduce(i, j);
                self.update_meeting(i);
                self.update_meeting(j);
            }
        }
    }

    /// Replaces the connection between two machines, so fast that membership does not notice. Messages in transit are
    /// lost.
    pub fn lose(&mut self, i: usize, j: usize) {
        for pair in [(i, j), (j, i)] {
            self.wires.entry(pair).or_default().under_way.clear();
        }
    }

    /// Pauses the machine for that time. Messages to it wait.
    pub fn pause(&mut self, i: usize, nanos: u64) {
        self.machines[i].paused = self.now + nanos;
    }

    pub fn is_paused(&self, i: usize) -> bool {
        self.now < self.machines[i].paused
    }

    /// A ticket that no request has had.
    pub const fn ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    /// Removes and returns the response to the request with this ticket, if there is one.
    fn take_answer(&mut self, ticket: u64) -> Option<Vec<Decision>> {
        let place = self.answers.iter().position(|answer| answer.2 == ticket)?;
        Some(self.answers.remove(place).3)
    }

    /// Calls the node, puts its messages on their wires, and records its responses and events.
    fn dispatch<T>(&mut self, i: usize, call: impl FnOnce(&Node, Now, &mut Output) -> T) -> T {
        let mut output = Output::default();
        let result = call(self.node(i), self.present(i), &mut output);

        self.events.append(&mut output.events);
        self.answers.extend(output.answers.into_iter().map(|(ticket, decisions)| (self.now, i, ticket, decisions)));
        for (to, bytes) in output.messages {
            self.send(i, to, bytes);
        }
        result
    }

    fn send(&mut self, i: usize, to: ReplicaId, bytes: Vec<u8>) {
        let number = self.sent.0;
        self.sent = (number + 1, self.sent.1 + bytes.len() as u64);
        let from = self.node(i).replica().clone();
        let arrives = self.now + self.delay.0 + self.random.below(self.delay.1 + 1);

        let wire = self.wires.entry((i, self.places[&to])).or_default();
        if !wire.is_cut {
            let after = wire.under_way.back().map_or(0, |last| last.arrives);
            wire.under_way.push_back(Message { number, arrives: arrives.max(after), from, to, bytes });
        }
    }

    /// The first message of each wire that is not held, with the machines of its sender and its receiver.
    fn first_messages(&self) -> impl Iterator<Item = ((usize, usize), &Message)> {
        let wires = self.wires.iter().filter(|(_, wire)| !wire.is_held);
        wires.filter_map(|(pair, wire)| Some((*pair, wire.under_way.front()?)))
    }

    /// Takes the first message off a wire. `None` if the process that it is for has ended.
    fn take_message(&mut self, (from, to): (usize, usize)) -> Option<Message> {
        let message = self.wires.get_mut(&(from, to))?.under_way.pop_front()?;
        let receiver = self.machines[to].node.as_ref()?;
        (*receiver.replica() == message.to).then_some(message)
    }
}

/// Lets the node begin its searches, as the daemon does after each call.
fn ask_peers(node: &Node, now: Now, output: &mut Output) {
    while node.needs_peers() {
        node.ask_peers(now, output);
    }
}
