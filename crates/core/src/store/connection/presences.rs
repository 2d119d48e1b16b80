//! What the nodes tell each other through the store, in their heartbeats.
//!
//! The store keeps a register with each node's last heartbeat. So nodes that can't reach each other still learn who
//! is running, and who grants tokens without the store.

use std::collections::{BTreeMap, BTreeSet};

use super::switch::{Decider, PRESENCE_BELIEVED, goes_on_without_store};
use crate::cluster::view::{PeerState, PeerView};
use crate::model::time::Nanos;

/// What a node tells the store in a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// Who decides for this node.
    pub decider: Decider,
    /// The [`Presences::at`] of the last response.
    pub last: Nanos,
    /// Whether this node has ever dropped a key that had usage.
    pub has_evicted: bool,
}

/// The store's response to a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Presences {
    /// When the register of nodes was made. It changes when the store loses its data.
    pub made: String,
    /// The time of this node's last heartbeat that the store remembers, or zero. It is by the store's clock, like `at`.
    pub previous: Nanos,
    /// The time of this heartbeat. If the store has lost heartbeats that it had confirmed, this is `previous` instead.
    pub at: Nanos,
    /// The time of the last heartbeat of any node that [has evicted](Heartbeat::has_evicted) keys, or zero. The cluster
    /// may have forgotten the counts that are older. The store remembers this for the nodes that start later.
    pub evicted: Nanos,
    /// When the store's last outage began, or zero. An outage is more than a second without a heartbeat of any node.
    pub outage: Nanos,
    /// For each other node, who decides for it, and by how much its last heartbeat is older than this node's previous
    /// one.
    pub others: BTreeMap<String, (Decider, Nanos)>,
}

/// The other nodes that use the store.
#[derive(Debug, Default)]
pub(super) struct Others {
    /// Who decides for each node that has sent a heartbeat recently.
    recent: BTreeMap<String, Decider>,
    /// The nodes whose heartbeats were recent before the store last went away.
    running: BTreeSet<String>,
    /// Whether the last heartbeat was the first since the store was away. Its response still lists the nodes that have
    /// stopped during the outage as recent.
    is_outdated: bool,
    /// The peers that have fallen silent while they went on using the store, and have not been heard since.
    cut_off: BTreeSet<String>,
}

impl Others {
    /// Takes the response to a heartbeat. `is_back` says whether the store was away before.
    pub fn note_heartbeat(&mut self, reply: Presences, is_back: bool) {
        let recent = reply.others.into_iter().filter(|(_, (_, before))| *before < PRESENCE_BELIEVED);
        self.recent = recent.map(|(node, (decider, _))| (node, decider)).collect();
        self.is_outdated = is_back;
    }

    /// Whether a peer grants tokens without the store.
    ///
    /// If the store `has_just_returned`, a peer may not have reconnected yet. Such a peer is assumed to grant by
    /// itself, and not to have crashed.
    pub fn has_one_without_store(&mut self, peers: &[PeerView], has_just_returned: bool) -> bool {
        if !has_just_returned {
            self.running.clear();
        }
        self.running.extend(self.recent.keys().cloned());
        peers.iter().any(|peer| {
            let node = &*peer.replica.node;
            let said = self.recent.get(node).copied().or_else(|| self.running.contains(node).then_some(Decider::Nodes));
            goes_on_without_store(peer.state, said)
        })
    }

    /// Whether a peer uses the store although this node does not hear it. That peer may not hear this node either. It
    /// still counts after the members have forgotten it.
    pub fn has_one_cut_off(&mut self, peers: &[PeerView]) -> bool {
        if !self.is_outdated {
            for peer in peers {
                let node = &*peer.replica.node;
                if peer.state == PeerState::Alive {
                    self.cut_off.remove(node);
                } else if peer.state == PeerState::Silent && self.recent.contains_key(node) {
                    self.cut_off.insert(node.to_owned());
                }
            }
        }
        self.cut_off.retain(|node| self.recent.contains_key(node));
        !self.cut_off.is_empty()
    }

    /// Whether some of the `peers` are alive, and no node but these uses the store.
    pub fn are_all_heard(&self, peers: &[PeerView]) -> bool {
        let alive = || peers.iter().filter(|peer| peer.state == PeerState::Alive);
        let heard_users = alive().filter(|peer| self.recent.contains_key(&*peer.replica.node)).count();
        alive().next().is_some() && heard_users == self.recent.len()
    }

    /// Whether the store decides for all `peers`, and no other node uses it.
    pub fn are_peers_that_ask_store(&self, peers: &[PeerView]) -> bool {
        let asks_store = |peer: &PeerView| self.recent.get(&*peer.replica.node) == Some(&Decider::Store);
        self.recent.len() == peers.len() && peers.iter().all(asks_store)
    }
}
