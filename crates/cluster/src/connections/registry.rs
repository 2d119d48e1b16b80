//! Keeps the connections to each peer, selects the one to send on, and decides whether messages of a peer are
//! delivered.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::RwLock;
use quinn::VarInt;
use spillgate_core::view::ReplicaId;
use tokio::sync::watch;

use super::session::Session;

/// How many connections a peer may have. Two are normal for a moment, when both ends dial at once. More mean that one
/// end doesn't notice when it loses connections.
const SESSIONS_MAX: usize = 4;
/// How many replicas may be connected. This is ten times the number for which a full mesh is suitable.
const PEERS_MAX: usize = 1024;

/// Whether messages of a replica are delivered to the inbox. The value stays locked while the inbox handles a message,
/// so no message is delivered after the value has been set to false.
pub(crate) type Gate = watch::Sender<bool>;

pub(crate) struct Registry {
    me: ReplicaId,
    peers: RwLock<Peers>,
}

#[derive(Default)]
struct Peers {
    by_replica: HashMap<ReplicaId, Peer>,
    by_address: HashMap<SocketAddr, ReplicaId>,
}

struct Peer {
    gate: Arc<Gate>,
    /// A copy of the value of `gate`, which has its own lock. Code that holds the registry's lock must not wait for
    /// that lock.
    is_heard: bool,
    /// The connections to the peer. Messages are sent on the last one that is open.
    sessions: Vec<Session>,
}

/// The result of [`Registry::add`].
pub(crate) enum Added {
    /// The connection is in use, possibly besides others.
    Connected(watch::Receiver<bool>),
    /// There are too many peers, or too many connections to this peer.
    Full,
}

impl Registry {
    pub(crate) fn new(me: ReplicaId) -> Self {
        Self { me, peers: RwLock::default() }
    }

    pub(crate) fn add(&self, session: Session) -> Added {
        let mut peers = self.peers.write();
        if peers.by_replica.len() >= PEERS_MAX && !peers.by_replica.contains_key(&session.peer) {
            return Added::Full;
        }
        if let Some(other) = peers.by_address.get(&session.address).filter(|other| other.node != session.peer.node) {
            tracing::warn!(address = %session.address, peer = %session.peer, %other,
                "two nodes advertise the same address; set cluster.advertise of each to its own");
        }
        peers.by_address.insert(session.address, session.peer.clone());
        let peer = peers.by_replica.entry(session.peer.clone()).or_insert_with(Peer::new);
        if peer.sessions.len() >= SESSIONS_MAX {
            return Added::Full;
        }
        let gate = peer.gate.subscribe();
        peer.sessions.push(session);
        // both ends prefer the same connection: one that the lesser replica dialed, and the newest of these
        let me = &self.me;
        peer.sessions.sort_by_key(|session| session.dialed == (*me < session.peer));
        Added::Connected(gate)
    }

    /// Removes the connection. Returns true if it was the replica's last one.
    pub(crate) fn remove(&self, session: &Session) -> bool {
        let mut peers = self.peers.write();
        let Some(peer) = peers.by_replica.get_mut(&session.peer) else { return false };
        peer.sessions.retain(|other| !other.is(session));
        if !peer.sessions.is_empty() {
            return false;
        }
        peers.drop_if_unused(&session.peer);
        if peers.by_address.get(&session.address) == Some(&session.peer) {
            peers.by_address.remove(&session.address);
        }
        true
    }

    /// Calls `tell`, and then allows messages of the replica to be delivered.
    pub(crate) fn admit(&self, replica: &ReplicaId, tell: impl FnOnce()) {
        tell();
        let gate = {
            let mut peers = self.peers.write();
            let peer = peers.by_replica.entry(replica.clone()).or_insert_with(Peer::new);
            peer.is_heard = true;
            peer.gate.clone()
        };
        gate.send_replace(true);
    }

    /// Stops the delivery of the replica's messages, and then calls `tell`.
    pub(crate) fn stop_delivery(&self, replica: &ReplicaId, tell: impl FnOnce()) {
        let gate = {
            let mut peers = self.peers.write();
            let gate = peers.by_replica.get_mut(replica).map(|peer| {
                peer.is_heard = false;
                peer.gate.clone()
            });
            peers.drop_if_unused(replica);
            gate
        };
        if let Some(gate) = gate {
            gate.send_replace(false);
        }
        tell();
    }

    /// Returns the connection on which to send to the replica.
    pub(crate) fn session(&self, replica: &ReplicaId) -> Option<Session> {
        self.read(|peers| peers.by_replica.get(replica)?.best().cloned())
    }

    /// Returns the connection to the node that advertises the address.
    pub(crate) fn session_at(&self, address: SocketAddr) -> Option<Session> {
        self.read(|peers| peers.by_replica.get(peers.by_address.get(&address)?)?.best().cloned())
    }

    /// Returns the connection on which to send, for each peer.
    pub(crate) fn sessions(&self) -> Vec<Session> {
        self.read(|peers| peers.by_replica.values().filter_map(|peer| peer.best().cloned()).collect())
    }

    /// Calls `map` for all connections, and collects the results. `map` must not use the registry.
    pub(crate) fn map_all<T, C: FromIterator<T>>(&self, map: impl FnMut(&Session) -> T) -> C {
        self.read(|peers| peers.by_replica.values().flat_map(|peer| &peer.sessions).map(map).collect())
    }

    /// Returns whether there is a connected replica whose messages aren't delivered. Such a replica is about to come
    /// up, or to be refused.
    pub(crate) fn has_unheard(&self) -> bool {
        self.read(|peers| peers.by_replica.values().any(|peer| peer.best().is_some() && !peer.is_heard))
    }

    pub(crate) fn close(&self, replica: &ReplicaId, code: VarInt, reason: &[u8]) {
        self.read(|peers| {
            for session in peers.by_replica.get(replica).iter().flat_map(|peer| &peer.sessions) {
                session.connection.close(code, reason);
            }
        });
    }

    /// Returns the connections to the replica that this node dialed but doesn't send on.
    pub(crate) fn spares(&self, replica: &ReplicaId) -> Vec<Session> {
        self.read(|peers| {
            let Some(peer) = peers.by_replica.get(replica) else { return Vec::new() };
            let Some(best) = peer.best() else { return Vec::new() };
            peer.sessions.iter().filter(|session| session.dialed && !session.is(best)).cloned().collect()
        })
    }

    fn read<T>(&self, read: impl FnOnce(&Peers) -> T) -> T {
        read(&self.peers.read())
    }
}

impl Peers {
    fn drop_if_unused(&mut self, replica: &ReplicaId) {
        if self.by_replica.get(replica).is_some_and(|peer| peer.sessions.is_empty() && !peer.is_heard) {
            self.by_replica.remove(replica);
        }
    }
}

impl Peer {
    fn new() -> Self {
        Self { gate: Arc::new(watch::Sender::new(false)), is_heard: false, sessions: Vec::new() }
    }

    fn best(&self) -> Option<&Session> {
        self.sessions.iter().rev().find(|session| session.connection.close_reason().is_none())
    }
}
