//! Tracks what a starting node has learned of its cluster's state.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::cluster::summary::Knowledge;
use crate::gossip::peers::Peers;
use crate::model::records::PulledFrom;
use crate::model::time::Instant;

/// The progress of a process since its start. It never goes back: a node that rejoins still has what it knew.
#[derive(Debug)]
pub(super) struct Startup {
    knowledge: Knowledge,
    /// The starting peers whose records this node has.
    pulled: BTreeSet<Arc<str>>,
}

impl Startup {
    pub const fn new(clustered: bool) -> Self {
        Self { knowledge: Knowledge::at_start(clustered), pulled: BTreeSet::new() }
    }

    pub const fn knowledge(&self) -> Knowledge {
        self.knowledge
    }

    /// Notes that this node has all records of the peer `node`.
    pub fn note_pulled(&mut self, node: &Arc<str>, from: PulledFrom) {
        if self.knowledge > Knowledge::Nothing {
            return;
        }
        match from {
            PulledFrom::Running => self.knowledge = Knowledge::Records,
            PulledFrom::Starting => _ = self.pulled.insert(Arc::clone(node)),
        }
    }

    /// Moves on to the stage that the node has reached.
    pub fn advance(&mut self, peers: &Peers, now: Instant) {
        // until then, the node does not know who the members are
        if peers.membership().table().is_none() {
            return;
        }
        if self.knowledge == Knowledge::Nothing && self.has_pulled_from_all(peers) {
            self.knowledge = Knowledge::Records;
        }
        if self.knowledge == Knowledge::Records {
            self.knowledge = Knowledge::Counts;
        }
        if self.knowledge == Knowledge::Counts && has_all_leases(peers, now) {
            self.knowledge = Knowledge::Leases;
        }
    }

    /// Whether no member can have further records. A silent one can, until it is forgotten.
    fn has_pulled_from_all(&self, peers: &Peers) -> bool {
        peers.membership().list().members().all(|(node, _)| **node == *peers.me() || self.pulled.contains(node))
    }
}

/// Whether the responding members have sent their leases. They pass on those of silent members.
fn has_all_leases(peers: &Peers, now: Instant) -> bool {
    let membership = peers.membership();
    let has_met_all = membership.has_share() || membership.division().is_some();
    let owes_leases = |peer| peers.shares_counts(peer) && !peers[peer].has_sent_leases();
    has_met_all && !peers.live_members(now).any(|(peer, _)| owes_leases(peer))
}
