//! Decides which nodes count as alive.
//!
//! A node counts as alive while its connection responds, or while chitchat has recent heartbeats of it. Heartbeats alone
//! are too rare: exchanges are [paced](crate::connections::pacing), and nodes that start at once are overloaded by
//! handshakes. An idle connection alone shows nothing, so a node without heartbeats is probed.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use chitchat::{ChitchatId, NodeState};
use spillgate_core::view::ReplicaId;

use crate::connections::session::{Session, Tag};
use crate::connections::watchdog::Watchdog;

/// The time between two probes of a node that chitchat suspects.
const PROBE_GAP: Duration = Duration::from_secs(1);
/// A new node stays alive for this long without a connection, because chitchat needs several heartbeats of it.
const NEW_FOR: Duration = Duration::from_secs(1);

/// What the nodes that chitchat takes for alive have published.
pub(super) type Live = BTreeMap<ChitchatId, NodeState>;

/// The nodes that count as alive.
#[derive(Default)]
pub(super) struct Liveness {
    nodes: HashMap<ReplicaId, Alive>,
    /// Whether chitchat does not take all of these nodes and all connected ones for alive.
    has_suspects: bool,
}

struct Alive {
    address: SocketAddr,
    /// What the node has published. `None` until chitchat has taken the node for alive.
    state: Option<NodeState>,
    came_up: Instant,
    /// When the node was last probed, or came up.
    probed: Instant,
}

impl Alive {
    const fn new(address: SocketAddr, now: Instant) -> Self {
        Self { address, state: None, came_up: now, probed: now }
    }
}

impl Liveness {
    /// Updates the nodes from chitchat's view and from the connection to each peer. Returns whether a node has come or
    /// gone, or has published something.
    pub(super) fn update(&mut self, live: &Live, sessions: &[Session], watchdog: &Watchdog, now: Instant) -> bool {
        let mut before = std::mem::take(&mut self.nodes);
        let mut has_changed = false;

        for (id, state) in live {
            let replica = replica(id);
            let address = id.gossip_advertise_addr;
            let mut alive = before.remove(&replica).unwrap_or(Alive::new(address, now));
            if alive.state.as_ref().is_none_or(|known| known.max_version() != state.max_version()) {
                alive.state = Some(state.clone());
                has_changed = true;
            }
            self.nodes.insert(replica, alive);
        }

        self.has_suspects = false;
        for session in sessions {
            let is_suspect = !self.nodes.contains_key(&session.peer);
            self.has_suspects |= is_suspect;
            if !is_suspect || watchdog.is_silent(session) {
                continue;
            }
            // a peer that refuses this node has sent its hello too, but sends no datagram
            if !before.contains_key(&session.peer) && session.connection.stats().frame_rx.datagram == 0 {
                probe(session);
                continue;
            }

            has_changed |= !before.contains_key(&session.peer);
            let mut alive = before.remove(&session.peer).unwrap_or(Alive::new(session.address, now));
            if now - alive.probed >= PROBE_GAP {
                probe(session);
                alive.probed = now;
            }
            self.nodes.insert(session.peer.clone(), alive);
        }

        for (replica, alive) in before.extract_if(|_, alive| now - alive.came_up < NEW_FOR) {
            self.has_suspects = true;
            self.nodes.insert(replica, alive);
        }
        has_changed || !before.is_empty()
    }

    /// Whether [`Self::update`] may find a change, although chitchat's view and the connections are the same.
    pub(super) const fn has_suspects(&self) -> bool {
        self.has_suspects
    }

    /// The address of each node.
    pub(super) fn addresses(&self) -> HashMap<ReplicaId, SocketAddr> {
        self.nodes.iter().map(|(replica, alive)| (replica.clone(), alive.address)).collect()
    }

    /// What each node other than `me` has published under `key`.
    pub(super) fn published<'a>(&'a self, key: &'a str, me: &'a str) -> impl Iterator<Item = (ReplicaId, &'a str)> {
        let others = self.nodes.iter().filter(move |(replica, _)| *replica.node != *me);
        others.filter_map(move |(replica, alive)| Some((replica.clone(), alive.state.as_ref()?.get(key)?)))
    }
}

/// Shows the peer that this node has accepted it. The watchdog notices if the probe gets no acknowledgement.
fn probe(session: &Session) {
    let _ = session.connection.send_datagram(vec![Tag::Probe as u8].into());
}

pub(super) fn replica(id: &ChitchatId) -> ReplicaId {
    ReplicaId { node: id.node_id.clone(), incarnation: id.generation_id }
}
