//! What the nodes tell each other through the store, in their heartbeats.

use std::collections::{BTreeMap, BTreeSet};

use super::switch::{Decider, PRESENCE_BELIEVED, goes_on_without_store};
use crate::time::{Instant, Nanos};
use crate::view::{PeerState, PeerView};

/// A node that joins or leaves uses the store for less than this time without being a live peer.
const STRANGER_AFTER: Nanos = Nanos::from_secs(2);

/// What a node tells the store in a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// Who decides for this node.
    pub decider: Decider,
    /// The [`Presences::at`] of the last response.
    pub last: Nanos,
}

/// The store's response to a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Presences {
    /// When the register of nodes was made. It changes when the store loses its data.
    pub made: String,
    /// The time of this node's last heartbeat that the store remembers, or zero. It is by the store's clock, like `at`.
    pub previous: Nanos,
    /// The time of this heartbeat, or `previous` if the store has lost later heartbeats.
    pub at: Nanos,
    /// For each other node, who decides for it, and how much older that message is than this node's previous one.
    pub others: BTreeMap<String, (Decider, Nanos)>,
}

/// The other nodes that use the store.
#[derive(Debug, Default)]
pub(super) struct Others {
    /// Who decides for each node that has sent a heartbeat recently.
    recent: BTreeMap<String, Decider>,
    /// The nodes whose heartbeats were recent before the store last went away.
    running: BTreeSet<String>,
    /// Since when each heartbeat has shown a node that is no live peer, and when the last one did.
    strangers: Option<(Instant, Instant)>,
}

impl Others {
    /// Takes the response to a heartbeat. `is_back` says whether the store was away before.
    pub fn note_heartbeat(&mut self, reply: Presences, peers: &[PeerView], is_back: bool, now: Instant) {
        let recent = reply.others.into_iter().filter(|(_, (_, before))| *before < PRESENCE_BELIEVED);
        self.recent = recent.map(|(node, (decider, _))| (node, decider)).collect();
        let alive: BTreeSet<&str> =
            peers.iter().filter(|peer| peer.state == PeerState::Alive).map(|peer| &*peer.replica.node).collect();
        let since = self.strangers.filter(|_| !is_back).map_or(now, |(since, _)| since);
        self.strangers = self.recent.keys().any(|node| !alive.contains(&**node)).then_some((since, now));
    }

    /// Whether a peer grants tokens without the store. After the store `has_just_returned`, a peer that has yet to reconnect
    /// is not taken for crashed.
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

    /// Whether a node has used the store for some time whose counts this node does not get.
    pub fn has_stranger(&self) -> bool {
        self.strangers.is_some_and(|(since, last)| last.since(since) >= STRANGER_AFTER)
    }

    /// Whether the store decides for all `peers`, and no other node uses it.
    pub fn are_only(&self, peers: &[PeerView]) -> bool {
        self.strangers.is_none()
            && peers.iter().all(|peer| self.recent.get(&*peer.replica.node) == Some(&Decider::Store))
    }
}
