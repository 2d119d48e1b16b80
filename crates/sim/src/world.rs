//! What a strategy can see and do: clocks, messages, timers, random numbers and responses to requests.

use spillgate_core::limit::Rule;
use spillgate_core::time::{Instant, Nanos, Now};

use crate::cluster::{MembershipEvent, ProcessStatus};
use crate::event::Queue;
use crate::network::Journey;
use crate::observe::{Channel, Decided, Fate, Fault, Observation, Reason, Request, Verdict};
use crate::open::Open;
use crate::random::{Purpose, Random};
use crate::recorder::Recorder;
use crate::scenario::{Endpoint, LinkChange, Scenario};
use crate::stage::Stage;
use crate::stream::{Position, Streams};

/// A node that leaves ends after this time at the latest.
pub(crate) const LEAVE_MAX: Nanos = Nanos::from_secs(5);

/// A message from one endpoint to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<M> {
    /// How it travels.
    pub channel: Channel,
    /// Its length on the wire in bytes, which counts as traffic and uses up bandwidth.
    pub bytes: usize,
    /// What it says.
    pub body: M,
}

impl<M> Message<M> {
    /// A message that may be lost.
    pub const fn datagram(bytes: usize, body: M) -> Self {
        Self { channel: Channel::Datagram, bytes, body }
    }

    /// A message that arrives in order, and is sent again if it is lost.
    pub const fn stream(bytes: usize, body: M) -> Self {
        Self { channel: Channel::Stream, bytes, body }
    }
}

/// A message in transit.
#[derive(Clone, Debug)]
pub(crate) struct Packet<M> {
    pub from: Endpoint,
    pub to: Endpoint,
    /// The number of the receiver's process. No other process gets the message.
    pub incarnation: u64,
    pub message: Message<M>,
}

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Event<M> {
    /// A message arrives. The second field is its position, if it belongs to a stream.
    Deliver(Packet<M>, Option<Position>),
    /// The lost message at a position of a stream is sent again. The last field is the number of earlier attempts.
    Resend((Endpoint, Endpoint), Position, u32),
    Timer {
        node: Endpoint,
        incarnation: u64,
        token: u64,
    },
    Retry(Request),
    /// An event of the scenario, by index.
    Scheduled(usize),
    Start(Endpoint),
    Resume(Endpoint, u64),
    Restore(u64),
    Unsuspect(Endpoint, Endpoint),
    LeaveOver(Endpoint, u64),
    Look(Endpoint, Endpoint),
    Sample,
    Probe(Endpoint),
}

/// Everything that a strategy can see and do. `M` is what its messages say.
#[derive(Debug)]
pub struct World<'s, M> {
    pub(crate) stage: Stage<'s>,
    pub(crate) queue: Queue<Event<M>>,
    pub(crate) recorder: Recorder<'s>,
    random: Random,
    pub(crate) clients: Random,
    /// Requests that wait for a response. `arriving` is the one that the strategy is handling at this moment.
    open: Open,
    arriving: Option<u64>,
    changes: u64,
    pub(crate) streams: Streams<Packet<M>>,
    /// The events that each paused node gets when it resumes.
    pub(crate) backlog: Vec<Vec<Event<M>>>,
    /// Faults that the strategy has yet to be told about.
    pub(crate) faults: Vec<Fault>,
}

impl<'s, M: Clone> World<'s, M> {
    pub(crate) fn new(scenario: &'s Scenario, seed: u64, recorder: Recorder<'s>) -> Self {
        let stage = Stage::new(scenario, seed);
        let backlog = (0..stage.cluster.len()).map(|_| Vec::new()).collect();
        Self {
            stage,
            queue: Queue::default(),
            recorder,
            random: Random::new(seed, Purpose::Strategy),
            clients: Random::new(seed, Purpose::Clients),
            open: Open::default(),
            arriving: None,
            changes: 0,
            streams: Streams::default(),
            backlog,
            faults: Vec::new(),
        }
    }

    /// The scenario of this run.
    #[must_use]
    pub const fn scenario(&self) -> &'s Scenario {
        self.stage.scenario
    }

    /// The state that does not belong to the strategy.
    #[must_use]
    pub const fn stage(&self) -> &Stage<'s> {
        &self.stage
    }

    /// The simulation's clock, from the beginning of the warm-up. Nodes can't read it.
    #[must_use]
    pub const fn now(&self) -> Nanos {
        self.stage.now
    }

    pub(crate) const fn set_now(&mut self, now: Nanos) {
        self.stage.now = now;
    }

    /// The current time on an endpoint's own clocks. Those of the store are exact.
    #[must_use]
    pub fn clock(&self, endpoint: Endpoint) -> Now {
        match self.stage.cluster.nodes.get(endpoint) {
            Some(node) => node.clock.present(self.now()),
            None => {
                let wall = crate::cluster::WALL_AT_START + self.now().0;
                Now { at: Instant::after_start(self.now()), wall: wall - self.scenario().start().0 }
            }
        }
    }

    /// The number of nodes, running or not. Nodes are numbered from 0.
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.stage.cluster.len()
    }

    /// The endpoint of the central store, which always runs.
    #[must_use]
    pub fn store(&self) -> Endpoint {
        self.stage.cluster.len()
    }

    /// Whether the endpoint's process runs.
    #[must_use]
    pub fn runs(&self, endpoint: Endpoint) -> bool {
        self.stage.cluster.nodes.get(endpoint).is_none_or(super::cluster::NodeState::runs)
    }

    /// The number of the node's process, from 1; 0 for the store.
    #[must_use]
    pub fn incarnation(&self, endpoint: Endpoint) -> u64 {
        self.stage.cluster.nodes.get(endpoint).map_or(0, |n| n.incarnation)
    }

    /// The rule for a request. Its accuracy is always `bounded`, whatever the strategy does.
    #[must_use]
    pub fn rule(&self, request: &Request) -> &'s Rule {
        self.stage.scenario.rule(request.limit, request.key)
    }

    /// Random numbers for the strategy.
    pub const fn random(&mut self) -> &mut Random {
        &mut self.random
    }

    /// Sends a message. The sender is not told whether it arrives.
    pub fn send(&mut self, from: Endpoint, to: Endpoint, message: Message<M>) {
        let incarnation = self.incarnation(to);
        let position = (message.channel == Channel::Stream).then(|| self.streams.next((from, to)));
        self.transmit(Packet { from, to, incarnation, message }, position, 0);
    }

    pub(crate) fn transmit(&mut self, packet: Packet<M>, position: Option<Position>, tries: u32) {
        let Packet { from, to, incarnation, .. } = packet;
        let channel = packet.message.channel;
        let bytes = packet.message.bytes;
        let journey = if self.runs(to) && self.incarnation(to) == incarnation {
            self.stage.links.carry(self.stage.now, (from, to), channel, bytes, tries)
        } else {
            Journey { fate: Fate::NoReceiver, arrives: None, again: None, resend: None }
        };
        let at = self.stage.scenario_time();
        self.observe(&Observation::Sent { at, from, to, channel, bytes, fate: journey.fate });
        if let Some(again) = journey.again {
            self.queue.push(again, Event::Deliver(packet.clone(), None));
        }
        match (journey.arrives, journey.resend, position) {
            (Some(arrives), ..) => self.queue.push(arrives, Event::Deliver(packet, position)),
            (None, Some(resend), Some(position)) => {
                self.streams.lose((from, to), packet, position, tries + 1);
                self.queue.push(resend, Event::Resend((from, to), position, tries + 1));
            }
            // the connection is given up
            (None, None, Some((connection, _))) => self.streams.end((from, to), connection),
            _ => {}
        }
    }

    /// Accepts a message of a stream. Returns the messages that can be read now, in order. Lost messages before it are
    /// sent again as soon as the sender can know of the loss.
    pub(crate) fn arrived(&mut self, packet: Packet<M>, position: Position) -> Vec<Packet<M>> {
        let link = (packet.from, packet.to);
        let soon = self.now().plus(self.stage.links.trip(link));
        for position in self.streams.missed(link, position) {
            self.queue.push(soon, Event::Resend(link, position, 0));
        }
        self.streams.arrive(link, packet, position)
    }

    /// Calls [`crate::strategy::Strategy::timer`] with `token` after this time on the endpoint's own clock, unless its
    /// process ends before.
    pub fn timer(&mut self, endpoint: Endpoint, after: Nanos, token: u64) {
        let really = match self.stage.cluster.nodes.get(endpoint) {
            Some(node) => node.clock.real_duration(after),
            None => after,
        };
        let incarnation = self.incarnation(endpoint);
        self.queue.push(self.now().plus(really), Event::Timer { node: endpoint, incarnation, token });
    }

    /// Answers a request, on its arrival or later. Does nothing if the request has a response already or its node's
    /// process has ended.
    pub fn decide(&mut self, request: &Request, verdict: Verdict) {
        if self.arriving == Some(request.id) {
            self.arriving = None;
        } else if !self.open.remove(request.id) {
            return;
        }
        let decided = Decided { at: self.stage.scenario_time(), request: *request, verdict };
        if request.workload == PROBE {
            self.observe(&Observation::Probed(&decided));
            return;
        }
        self.observe(&Observation::Decided(&decided));
        if !verdict.allowed {
            self.note_denial(&decided);
        }
    }

    /// Schedules the client's next attempt, if it makes one.
    fn note_denial(&mut self, decided: &Decided) {
        let request = decided.request;
        let scenario = self.stage.scenario;
        let Some(retry) = scenario.workloads[usize::from(request.workload)].retry else { return };
        if request.attempt >= retry.attempts || decided.verdict.reason == Reason::TooLarge {
            return;
        }
        let grown = (1..request.attempt).fold(retry.after.0 as f64, |wait, _| wait * retry.backoff);
        let drawn = grown * (1.0 + retry.jitter * (2.0 * self.clients.unit() - 1.0));
        let mut wait = Nanos(drawn as u64).max(Nanos(1));
        if retry.heed {
            wait = wait.max(decided.verdict.retry_after);
        }
        let at = self.stage.now.plus(wait);
        // clients do not retry after the end of the workload
        if at < scenario.start().plus(scenario.duration) {
            self.queue.push(at, Event::Retry(Request { attempt: request.attempt + 1, ..request }));
        }
    }

    /// Marks a request as arriving, so that the strategy can answer it.
    pub(crate) fn begin_arrival(&mut self, request: &Request) {
        self.arriving = Some(request.id);
    }

    /// Keeps a request open that the strategy has not answered on arrival.
    pub(crate) fn end_arrival(&mut self, request: &Request) {
        if self.arriving.take().is_some() {
            self.open.insert(*request);
        }
    }

    /// The number of requests that wait for a response.
    #[must_use]
    pub fn open(&self) -> usize {
        self.open.len()
    }

    /// Denies all open requests of a node as unanswered, or those of all nodes.
    pub(crate) fn abandon(&mut self, node: Option<Endpoint>) {
        let lost: Vec<Request> = self.open.iter().filter(|r| node.is_none_or(|n| r.node == n)).copied().collect();
        for request in lost {
            self.decide(&request, Verdict::denied(Reason::Unanswered));
        }
    }

    /// Sends no requests to a node that is not ready, until [`World::admit_traffic`].
    pub fn hold_traffic(&mut self, node: Endpoint) {
        self.stage.cluster.nodes[node].serving = false;
    }

    /// Sends requests to the node from now on, unless it is leaving.
    pub fn admit_traffic(&mut self, node: Endpoint) {
        let state = &mut self.stage.cluster.nodes[node];
        state.serving = state.status == ProcessStatus::Up;
    }

    /// Ends the process of a node that is [leaving](Fault::Leaving) and has nothing more to send.
    pub fn end_leaving(&mut self, node: Endpoint) {
        if self.stage.cluster.nodes[node].status == ProcessStatus::Leaving {
            self.end_process(node, true);
        }
    }

    /// Whether membership may soon tell the node about a peer that it has not met.
    #[must_use]
    pub fn is_discovering(&self, node: Endpoint) -> bool {
        self.stage.cluster.is_discovering(node)
    }

    /// Reports something that only the strategy can see, such as bounds or what nodes know.
    pub fn observe(&mut self, seen: &Observation<'_>) {
        self.recorder.note(seen);
    }

    pub(crate) fn start_process(&mut self, node: Endpoint) {
        if self.stage.cluster.nodes[node].runs() {
            return;
        }
        self.stage.cluster.start(node, self.stage.now);
        self.faults.push(Fault::Up(node));
        self.membership_changed(Some(node));
    }

    pub(crate) fn end_process(&mut self, node: Endpoint, left: bool) {
        if !self.stage.cluster.nodes[node].runs() {
            return;
        }
        self.stage.cluster.stop(node, left);
        self.backlog[node].clear();
        self.streams.end_all(node);
        self.abandon(Some(node));
        self.faults.push(if left { Fault::Gone(node) } else { Fault::Crashed(node) });
        self.membership_changed(Some(node));
    }

    /// Schedules the membership updates after a change of nodes or links. `of` is the only node that changed.
    fn membership_changed(&mut self, of: Option<Endpoint>) {
        self.stage.cluster.connect(&self.stage.links);
        for (node, peer, after) in self.stage.cluster.pending_updates(of, &self.stage.links) {
            self.queue.push(self.stage.now.plus(after), Event::Look(node, peer));
        }
    }

    pub(crate) fn look(&mut self, node: Endpoint, peer: Endpoint) {
        let Some(update) = self.stage.cluster.look(node, peer, &self.stage.links) else { return };
        self.hear(node, peer, update);
        // if a new process has taken the place of the old one, the node is told of it at once
        if let Some(next) =
            self.stage.cluster.look(node, peer, &self.stage.links).filter(|n| matches!(n, MembershipEvent::Up(_)))
        {
            self.hear(node, peer, next);
        }
    }

    fn hear(&mut self, node: Endpoint, peer: Endpoint, update: MembershipEvent) {
        self.faults.push(match update {
            MembershipEvent::Up(incarnation) => Fault::PeerUp { node, peer, incarnation },
            MembershipEvent::Dead(incarnation) => Fault::PeerDead { node, peer, incarnation },
            MembershipEvent::Left(incarnation) => Fault::PeerLeft { node, peer, incarnation },
        });
    }

    pub(crate) fn suspect(&mut self, node: Endpoint, peer: Endpoint, lasts: Nanos) {
        if self.runs(node)
            && let Some(update) = self.stage.cluster.suspect(node, peer)
        {
            self.hear(node, peer, update);
            self.queue.push(self.stage.now.plus(lasts), Event::Unsuspect(node, peer));
        }
    }

    pub(crate) fn change_links(&mut self, change: &LinkChange, lasts: Option<Nanos>) {
        self.changes += 1;
        let id = self.changes;
        let at = self.stage.scenario_time();
        self.observe(&Observation::Links { at, label: &change.label, over: false });
        let until = lasts.map_or(Nanos::MAX, |lasts| self.stage.now.plus(lasts));
        self.stage.links.change(id, change.clone(), self.stage.now, until);
        if lasts.is_some() {
            self.queue.push(until, Event::Restore(id));
        }
        self.membership_changed(None);
    }

    pub(crate) fn restore_links(&mut self, id: Option<u64>) {
        let labels = match id {
            Some(id) => self.stage.links.restore(id).into_iter().collect(),
            None => self.stage.links.heal(),
        };
        let at = self.stage.scenario_time();
        for label in &labels {
            self.observe(&Observation::Links { at, label, over: true });
        }
        if !labels.is_empty() {
            self.membership_changed(None);
        }
    }
}

/// The workload number of requests that belong to no workload.
pub(crate) const PROBE: u16 = u16::MAX;
