//! Tracks which running nodes have a reason to take each other for dead. It relies on nothing that the core says.

use std::collections::BTreeSet;

use crate::observe::Fault;
use crate::scenario::Endpoint;

/// What the failure detectors have told the running nodes.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// Each node, with each peer that it was last told to be up.
    up: BTreeSet<(Endpoint, Endpoint)>,
    paused: BTreeSet<Endpoint>,
}

impl Contacts {
    pub fn note(&mut self, fault: Fault) {
        match fault {
            Fault::PeerUp { node, peer, .. } => _ = self.up.insert((node, peer)),
            Fault::PeerDead { node, peer, .. } => _ = self.up.remove(&(node, peer)),
            Fault::Paused(node) => _ = self.paused.insert(node),
            Fault::Resumed(node) => _ = self.paused.remove(&node),
            Fault::Up(node) | Fault::Crashed(node) | Fault::Gone(node) => {
                self.up.retain(|(one, other)| *one != node && *other != node);
                self.paused.remove(&node);
            }
            Fault::PeerLeft { .. } | Fault::Leaving(_) => {}
        }
    }

    /// The number of groups among the `running` nodes. This counts nodes of which no two are in contact.
    ///
    /// With `pauses_count`, a paused node is in contact with nobody.
    pub fn sides(&self, running: &BTreeSet<Endpoint>, pauses_count: bool) -> usize {
        let hears = |node, peer| self.up.contains(&(node, peer)) && !(pauses_count && self.paused.contains(&peer));

        let mut firsts: Vec<Endpoint> = Vec::new();
        for node in running.iter().copied() {
            if !firsts.iter().any(|first| hears(node, *first) && hears(*first, node)) {
                firsts.push(node);
            }
        }

        // one failure detector may be late, and its node then follows the others
        let are_all_in_contact =
            running.iter().all(|node| running.iter().all(|peer| node == peer || hears(*node, *peer)));
        firsts.len().max(if are_all_in_contact { 1 } else { 2 })
    }
}
