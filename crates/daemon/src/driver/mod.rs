//! The driver owns the core's node and the clock. It calls the node with the time, and sends the messages and responses
//! that the node returns.

mod clock;
mod counts;
mod durations;
mod events;
mod idempotency;
mod idle;
mod leases;
mod outcomes;
mod provisional;
mod recording;
mod records;
mod room;
mod stopping;
mod store;
#[cfg(test)]
mod tests;
mod wait;

use std::collections::HashMap;
use std::hash::RandomState;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use spillgate_core::decision::{Check, CheckError, Decision, LimitRef};
use spillgate_core::internals::events::Event;
use spillgate_core::internals::records::Record;
use spillgate_core::internals::store::{StoreStatus, When};
use spillgate_core::internals::wire::DecodeError;
use spillgate_core::limit::{Limits, OnPartition};
use spillgate_core::node::{Attempt, Node, NodeConfig, Outbox, Suspension};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_core::view::{Explanation, PeerView, ReplicaId};
use tokio::sync::{Notify, oneshot, watch};

use clock::Clock;
use spillgate_recording::Recorder;

pub use durations::Durations;
pub use idempotency::Turn;
pub use outcomes::Counts;
pub use room::{Crowd, WAITING_MAX};
pub use stopping::{is_cut_short, is_undecided};
pub use store::{CentralStore, StoreDecisions, StoreFuture};
pub use wait::{Held, TIMEOUT_MIN, shorten_wait, worth_holding};

/// The runtime's timers fire a millisecond late, and later on a busy machine. See [`Node::set_timer_slack`].
const TIMER_SLACK: Nanos = Nanos::from_millis(10);

/// A check of a batch could not be decided. No check of the batch changed anything, unless the limits were replaced
/// meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("checks[{index}]: {error}")]
pub struct BatchError {
    /// The index of the check.
    pub index: usize,
    /// Why it could not be decided.
    pub error: CheckError,
}

impl From<(usize, CheckError)> for BatchError {
    fn from((index, error): (usize, CheckError)) -> Self {
        Self { index, error }
    }
}

/// Carries the node's messages.
pub trait Transport: Send + Sync {
    /// See [`Outbox::send`].
    fn send(&self, to: &ReplicaId, bytes: Vec<u8>);

    /// See [`Outbox::send_records`].
    fn send_records(&self, to: Option<&ReplicaId>, bytes: Vec<u8>);
}

/// The node and its clock. Clones share them.
#[derive(Clone)]
pub struct Driver(Arc<Shared>);

struct Shared {
    node: Node,
    clock: Clock,
    /// Signals work that can't wait for the next tick.
    urgent: Notify,
    /// When [`Driver::run_urgent`] wakes up by itself, in nanoseconds since the start.
    alarm: AtomicU64,
    room: room::Room,
    outcomes: outcomes::Outcomes,
    idle: idle::State,
    /// Whether the node is stopping. It then holds no more responses.
    closing: AtomicBool,
    /// Tells the requests that wait outside the node of `closing`.
    closed: Notify,
    /// Whether the node is stopping, and waits for its store no longer.
    has_given_up_store: watch::Sender<bool>,
    durations: Durations,
    store: OnceLock<Arc<dyn CentralStore>>,
    /// See [`Driver::decide_early`].
    early_checks: Mutex<()>,
    /// Signals that settlements of leases wait for the store.
    has_settlements: Notify,
    transport: OnceLock<Box<dyn Transport>>,
    unsaved: records::Unsaved,
    recorder: Recorder,
    under_way: idempotency::UnderWay,
    tickets: AtomicU64,
    /// The key from which the ids of leases are derived.
    lease_key: RandomState,
    /// The callers that wait for requests which the node keeps, by ticket.
    waiting: Mutex<HashMap<u64, oneshot::Sender<Vec<Decision>>>>,
}

impl Outbox for &Shared {
    fn send(&mut self, to: &ReplicaId, bytes: Vec<u8>) {
        if let Some(transport) = self.transport.get() {
            transport.send(to, bytes);
        }
    }

    fn send_records(&mut self, to: Option<&ReplicaId>, bytes: Vec<u8>) -> bool {
        self.transport.get().map(|transport| transport.send_records(to, bytes)).is_some()
    }

    fn answer(&mut self, ticket: u64, decisions: Vec<Decision>) {
        if let Some(waiting) = self.waiting.lock().remove(&ticket) {
            // the caller may have disconnected
            let _ = waiting.send(decisions);
        }
    }

    fn save_records(&mut self, records: Vec<Record>) {
        self.unsaved.add_without_caller(records);
    }

    fn note_event(&mut self, event: Event) {
        events::log(event);
    }

    fn note_settlements(&mut self) {
        self.has_settlements.notify_one();
    }
}

impl Driver {
    /// Creates a node with these limits.
    #[must_use]
    pub fn new(config: NodeConfig, limits: Limits) -> Self {
        let node = Node::new(config, limits);
        let clock = Clock::new();
        node.set_clock(clock.look());
        node.set_timer_slack(TIMER_SLACK);

        Self(Arc::new(Shared {
            node,
            clock,
            urgent: Notify::new(),
            alarm: AtomicU64::new(u64::MAX),
            room: room::Room::default(),
            outcomes: outcomes::Outcomes::default(),
            under_way: idempotency::UnderWay::default(),
            idle: idle::State::default(),
            closing: AtomicBool::new(false),
            closed: Notify::new(),
            has_given_up_store: watch::Sender::new(false),
            durations: Durations::default(),
            store: OnceLock::new(),
            early_checks: Mutex::new(()),
            has_settlements: Notify::new(),
            transport: OnceLock::new(),
            unsaved: records::Unsaved::default(),
            recorder: Recorder::default(),
            tickets: AtomicU64::new(1),
            lease_key: RandomState::new(),
            waiting: Mutex::default(),
        }))
    }

    /// Sets how the node's messages are sent. Only the first call has an effect.
    pub fn set_transport(&self, transport: Box<dyn Transport>) {
        if self.0.transport.set(transport).is_err() {
            tracing::error!("a second transport was set and is ignored");
        }
    }

    /// Sets a store that always decides, and to which the node owes nothing after an outage.
    pub fn set_simple_store(&self, store: Arc<dyn CentralStore>) {
        self.0.store.get_or_init(|| store);
        self.0.node.limiter().set_store_decides(true);
    }

    /// Sets a store, and says when it decides. Only the first call has an effect.
    pub fn set_central_store(&self, store: Arc<dyn CentralStore>, when: When) {
        if self.0.store.set(store).is_err() {
            tracing::error!("a second store was set and is ignored");
        }
        self.0.node.attach_store(when, self.now());
    }

    fn active_store(&self) -> Option<&Arc<dyn CentralStore>> {
        let store = self.0.store.get()?;
        if self.0.node.limiter().store_decides() { Some(store) } else { None }
    }

    /// How the node stands with the store.
    #[must_use]
    pub fn store_status(&self) -> StoreStatus {
        self.0.node.store().map(|store| store.status()).unwrap_or_default()
    }

    /// Whether the node decides by itself now. If so, [`Driver::check_locally`] returns the final decision.
    #[must_use]
    pub fn decides_alone(&self) -> bool {
        self.active_store().is_none()
    }

    /// Whether a store may have counted a request that this node could not decide.
    #[must_use]
    pub fn may_have_asked_store(&self) -> bool {
        self.0.store.get().is_some() && !self.store_status().is_awaited
    }

    /// Whether the store has as many requests as it can serve in time. Requests that can wait should do so.
    #[must_use]
    pub fn is_store_busy(&self) -> bool {
        self.active_store().is_some_and(|store| !store.has_room() && self.store_status().is_up)
    }

    /// The node itself, for calls that need no time.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.0.node
    }

    /// How long the node takes to decide, without waiting and without the network.
    #[must_use]
    pub fn durations(&self) -> &Durations {
        &self.0.durations
    }

    /// The current time. Its wall clock is the cluster's time.
    #[must_use]
    pub fn now(&self) -> Now {
        self.0.node.now(self.0.clock.at())
    }

    /// Decides at once and at this node, even while a store decides. The store hears of a grant later.
    ///
    /// # Errors
    /// [`CheckError`]. Nothing was changed then.
    pub fn check_locally(&self, check: &Check<'_>) -> Result<Decision, CheckError> {
        if let Some(store) = self.active_store() {
            store.note_skipped(self, check);
        }
        self.attempt(check, Attempt::First)
    }

    fn attempt(&self, check: &Check<'_>, attempt: Attempt) -> Result<Decision, CheckError> {
        let now = self.now();
        let decision = self.0.node.check(check, now, attempt);
        self.0.durations.add(self.now().at.since(now.at), 1);
        self.wake_after_decision();
        decision
    }

    /// Must follow each decision. Ends the node's rest, so that a grant is reported in time.
    pub fn wake_after_decision(&self) {
        self.0.idle.end();
        self.wake_if_urgent();
    }

    /// Wakes [`Self::run_urgent`] if a request lacks tokens that peers may have, or is due before the alarm.
    fn wake_if_urgent(&self) {
        let is_sooner = |due: Instant| due.since_start().0 < self.0.alarm.load(Relaxed);
        if self.0.node.needs_peers() || self.0.node.next_due().is_some_and(is_sooner) {
            self.0.urgent.notify_one();
        }
    }

    /// Everything that a decision on the key depends on, or `Ok(None)` if nothing is known of the key. Such a key is
    /// full.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn explain(&self, limit: LimitRef<'_>, key: &str) -> Result<Option<Explanation>, CheckError> {
        self.0.node.explain(limit, key, self.now())
    }

    /// The configured limits.
    #[must_use]
    pub fn limits(&self) -> Arc<Limits> {
        self.0.node.limits()
    }

    /// The cluster's `on_partition`, if it names one.
    #[must_use]
    pub fn on_partition(&self) -> Option<OnPartition> {
        self.0.node.summary().on_partition
    }

    /// Replaces the limits without losing counts.
    pub fn set_limits(&self, limits: Limits) {
        self.0.node.set_limits(limits, self.now());
        self.0.node.retry_all(self.now(), &mut &*self.0);
        self.wake_if_busy();
    }

    /// The peers as this node sees them.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerView> {
        self.0.node.peers(self.now().at)
    }

    /// Notes that a peer is up.
    pub fn peer_up(&self, peer: &ReplicaId) {
        self.0.node.peer_up(peer, self.now(), &mut &*self.0);
        self.wake_if_busy();
    }

    /// Notes that membership considers a peer dead.
    pub fn peer_dead(&self, peer: &ReplicaId) {
        self.0.node.peer_dead(peer, self.now());
        self.wake_if_busy();
    }

    /// Notes that a peer's process has ended for good.
    pub fn peer_ended(&self, peer: &ReplicaId) {
        self.0.node.peer_ended(peer, self.now(), &mut &*self.0);
        self.wake_if_busy();
    }

    /// Sets whether nodes that this node has not met may be about to come up. Until they can't, no member begins a
    /// new cluster.
    pub fn set_discovering(&self, meeting: bool) {
        self.0.node.set_discovering(meeting, self.now(), &mut &*self.0);
    }

    /// Sets whether `reason` holds. The node grants nothing while any reason does.
    pub fn set_suspended(&self, reason: Suspension, holds: bool) {
        self.0.node.set_suspended(reason, holds, self.now());
    }

    /// Handles a message from a peer.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn receive(&self, from: &ReplicaId, bytes: &[u8]) -> Result<(), DecodeError> {
        let heard = self.0.node.receive(from, bytes, self.now(), &mut &*self.0);
        self.wake_if_urgent();
        self.wake_if_busy();
        heard
    }

    /// Reads the clocks, and lets the node do its regular work.
    pub fn tick(&self) {
        self.0.node.set_clock(self.0.clock.look());
        self.0.node.tick(self.now(), &mut &*self.0);
        self.bill_provisional();
        self.wake_if_urgent();
    }

    /// Does what can't wait for the next tick, until dropped: asks peers for tokens, and tries waiting requests again
    /// when they are due.
    pub async fn run_urgent(&self) {
        loop {
            self.0.alarm.store(u64::MAX, Relaxed);
            let due = self.0.node.next_due().inspect(|due| self.0.alarm.store(due.since_start().0, Relaxed));
            let due = due.map(|due| due.since(self.now().at));
            tokio::select! {
                () = self.0.urgent.notified() => {}
                () = tokio::time::sleep(due.unwrap_or(Nanos::SECOND).into()) => {}
            }
            if self.0.node.needs_peers() {
                self.0.node.ask_peers(self.now(), &mut &*self.0);
            }
            self.0.node.retry_due(self.now(), &mut &*self.0);
        }
    }

    /// Sends the node's last counts and changes to its peers. The node grants nothing afterwards.
    pub fn leave(&self) {
        while self.bill_provisional() {}
        self.0.node.flush(self.now(), &mut &*self.0);
        self.0.node.leave(self.now(), &mut &*self.0);
        self.wake_if_busy();
    }
}
