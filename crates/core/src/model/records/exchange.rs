//! Decides when a node sends records to its peers, and from which peers it fetches them.
//!
//! A node sends each of its own changes to all peers, once. It finds the records that it has missed by pulling
//! (anti-entropy), see `pull.rs`. A peer then sends only the buckets that differ, and no faster than the node merges
//! them. A node pulls from each peer that comes up, and from all peers in turn.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

use super::message::{Label, Message, PullCursor};
use super::pull::{Pull, PullStep};
use super::record::{Record, batches, decode, encode};
use super::{Merged, Records};
use crate::model::time::{Instant, Nanos};

/// How often a node compares its records with those of the next peer.
pub const COMPARE_EVERY: Nanos = Nanos::from_secs(2);
/// How long a pull waits for a response.
pub const PULL_TIMEOUT: Nanos = Nanos::from_secs(5);
/// The most pulls that are under way, unless the node is starting.
const PULLS_MAX: usize = 4;

/// Sends a message to a peer, or to all. Returns `false` if the node's driver carries no records.
pub(crate) trait Transmit<P>: FnMut(Option<&P>, Vec<u8>) -> bool {}

impl<P, F: FnMut(Option<&P>, Vec<u8>) -> bool> Transmit<P> for F {}

/// A node's side of the exchange. `P` identifies a peer. No lock of the table or the cluster is taken while the
/// exchange's lock is held.
#[derive(Debug)]
pub(crate) struct Exchange<P> {
    state: Mutex<State<P>>,
    /// Whether the node may lack records that the cluster had when the node started.
    is_starting: AtomicBool,
}

#[derive(Debug)]
struct State<P> {
    /// The peers that are up.
    peers: BTreeSet<P>,
    /// The peer that was last pulled from in the regular rotation.
    last_turn: P,
    /// When that pull began.
    last_turn_at: Instant,
    pulls: Vec<Pull<P>>,
    pulls_begun: u64,
    /// This node's changes that the peers have not been sent.
    unsent: Vec<Record>,
}

/// The kind of peer from which a node has pulled all records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PulledFrom {
    /// The peer had the cluster's records.
    Running,
    /// The peer may have had only those of its own disk.
    Starting,
}

impl<P: Ord + Clone> Exchange<P> {
    /// Creates the exchange of the node `own`. The rotation begins with the peer after `own`, so that different nodes
    /// ask different peers.
    pub fn new(own: P) -> Self {
        let state = State {
            peers: BTreeSet::new(),
            last_turn: own,
            last_turn_at: Instant::START,
            pulls: Vec::new(),
            pulls_begun: 0,
            unsent: Vec::new(),
        };
        Self { state: Mutex::new(state), is_starting: AtomicBool::new(true) }
    }

    /// Notes that the node has the cluster's records. This method takes no lock.
    pub fn note_started(&self) {
        self.is_starting.store(false, Relaxed);
    }

    fn is_starting(&self) -> bool {
        self.is_starting.load(Relaxed)
    }

    /// Begins to pull from a peer that has come up. Returns whether a pull is under way.
    pub fn peer_up(&self, records: &Records, peer: &P, now: Instant, mut send: impl Transmit<P>) -> bool {
        let mut state = self.state.lock();
        state.peers.insert(peer.clone());
        self.begin_pull(&mut state, records, peer.clone(), now, &mut send);
        state.pulls.iter_mut().filter(|pull| pull.peer == *peer).for_each(|pull| pull.is_first = true);
        !state.pulls.is_empty()
    }

    /// Whether the node still pulls from a peer that has come up.
    pub fn is_catching_up(&self) -> bool {
        self.state.lock().pulls.iter().any(|pull| pull.is_first)
    }

    /// Stops pulling from a peer that is dead or has ended.
    pub fn peer_down(&self, peer: &P) {
        let mut state = self.state.lock();
        state.peers.remove(peer);
        state.pulls.retain(|pull| pull.peer != *peer);
    }

    /// Keeps changes that were made at this node for the next [`Self::flush`].
    pub fn queue(&self, changes: &[Record]) {
        self.state.lock().unsent.extend_from_slice(changes);
    }

    /// Sends the queued changes to all peers.
    pub fn flush(&self, mut send: impl Transmit<P>) {
        let unsent = std::mem::take(&mut self.state.lock().unsent);
        for batch in batches(&unsent) {
            send(None, encode(&Message::changes(batch)));
        }
    }

    /// Sends the queued changes, ends pulls without a response, and begins the next pull if it is due.
    pub fn tick(&self, records: &Records, now: Instant, mut send: impl Transmit<P>) {
        self.flush(&mut send);
        let mut state = self.state.lock();
        let has_timed_out = |pull: &mut Pull<P>| pull.step != PullStep::Queued && now.since(pull.since) >= PULL_TIMEOUT;
        let failed: Vec<_> = state.pulls.extract_if(.., has_timed_out).collect();
        if self.is_starting() {
            for pull in failed {
                self.begin_pull(&mut state, records, pull.peer, now, &mut send);
            }
        }
        self.fetch_next(&mut state, records, now, &mut send);
        // Pulls that are only waiting for a digest don't hold up the rotation, because their peer may be silent.
        let are_all_comparing = state.pulls.iter().all(|pull| pull.step == PullStep::Comparing);
        let is_turn_due = now.since(state.last_turn_at) >= COMPARE_EVERY;
        if is_turn_due && are_all_comparing {
            let later = state.peers.range((Bound::Excluded(&state.last_turn), Bound::Unbounded));
            if let Some(peer) = later.chain(&state.peers).next().cloned() {
                state.last_turn = peer.clone();
                state.last_turn_at = now;
                self.begin_pull(&mut state, records, peer, now, &mut send);
            }
        }
    }

    /// Handles a message from a peer. `merge` applies the records in the message. Also returns whether the message has
    /// finished a pull.
    pub fn receive(
        &self,
        records: &Records,
        from: &P,
        bytes: &[u8],
        now: Instant,
        merge: impl FnOnce(Vec<Record>) -> Merged,
        mut send: impl Transmit<P>,
    ) -> (Merged, Option<PulledFrom>) {
        let message = match decode(bytes) {
            Ok(message) => message,
            Err(error) => return (Merged { updates: Vec::new(), rejected: Some(error) }, None),
        };
        let is_starting = self.is_starting();
        let response = match message {
            Message::Changes(mut changes, limits) => {
                changes.extend(limits);
                return (merge(changes), None);
            }
            Message::Part(part, next, label) => {
                let merged = merge(part);
                return (merged, self.continue_pull(records, from, label, next, now, &mut send));
            }
            Message::Compare(digest, label) => {
                let next = (digest != records.digest()).then(PullCursor::default);
                Message::Part(Vec::new(), next, Label { is_starting, ..label })
            }
            Message::Pull(cursor, digests, label) => {
                Message::part(records, &cursor, &digests, Label { is_starting, ..label })
            }
        };
        send(Some(from), encode(&response));
        (Merged::default(), None)
    }

    fn begin_pull(&self, state: &mut State<P>, records: &Records, peer: P, now: Instant, send: &mut impl Transmit<P>) {
        // An earlier pull from this peer starts over, because its request may have been lost with the old connection.
        let earlier = state.pulls.extract_if(.., |pull| pull.peer == peer).next();
        debug_assert!(state.pulls.iter().all(|pull| pull.peer != peer), "a peer has at most one pull");
        if state.pulls.len() >= PULLS_MAX && !self.is_starting() {
            return;
        }
        state.pulls_begun += 1;
        // a comparison keeps its number, so that a late response still counts
        let comparing = earlier.filter(|pull| pull.step == PullStep::Comparing);
        let (pull, request) = Pull::begin(records, peer, comparing.map_or(state.pulls_begun, |pull| pull.number), now);
        if send(Some(&pull.peer), request) {
            state.pulls.push(pull);
        }
    }

    /// Takes the next step of the pull from `peer`, which has responded. Returns whether that pull is finished.
    fn continue_pull(
        &self,
        records: &Records,
        peer: &P,
        label: Label,
        next: Option<PullCursor>,
        now: Instant,
        send: &mut impl Transmit<P>,
    ) -> Option<PulledFrom> {
        let mut state = self.state.lock();
        let pull = state.pulls.iter_mut().find(|pull| pull.peer == *peer)?;
        if let Some(request) = pull.handle_response(records, label, next, now) {
            send(Some(peer), request);
        }
        let finished = state.pulls.extract_if(.., |pull| pull.step == PullStep::Finished).next();
        self.fetch_next(&mut state, records, now, send);
        Some(if finished?.is_peer_starting { PulledFrom::Starting } else { PulledFrom::Running })
    }

    /// Lets a queued pull fetch if no other pull is fetching.
    fn fetch_next(&self, state: &mut State<P>, records: &Records, now: Instant, send: &mut impl Transmit<P>) {
        let fetching = state.pulls.iter().filter(|pull| pull.step == PullStep::Fetching).count();
        debug_assert!(fetching <= 1, "only one pull fetches at a time");
        if fetching == 0
            && let Some(pull) = state.pulls.iter_mut().find(|pull| pull.step == PullStep::Queued)
        {
            for request in pull.fetch(records, self.is_starting(), now) {
                send(Some(&pull.peer), request);
            }
        }
    }
}
