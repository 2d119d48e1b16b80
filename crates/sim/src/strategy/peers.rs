//! Which peers each node believes to be up, according to membership.

use crate::observe::Fault;
use crate::scenario::Endpoint;

/// By node and peer, the number of the peer's process that the node believes to be up.
#[derive(Debug)]
pub(super) struct Peers(Vec<Vec<Option<u64>>>);

impl Peers {
    /// No node knows any peer yet.
    pub fn new(nodes: usize) -> Self {
        Self(vec![vec![None; nodes]; nodes])
    }

    /// Updates what the nodes believe.
    pub fn note(&mut self, fault: Fault) {
        match fault {
            Fault::Up(node) | Fault::Crashed(node) | Fault::Gone(node) => self.0[node].fill(None),
            Fault::PeerUp { node, peer, incarnation } => self.0[node][peer] = Some(incarnation),
            Fault::PeerDead { node, peer, incarnation } | Fault::PeerLeft { node, peer, incarnation } => {
                if self.0[node][peer] == Some(incarnation) {
                    self.0[node][peer] = None;
                }
            }
            Fault::Leaving(_) | Fault::Paused(_) | Fault::Resumed(_) => {}
        }
    }

    /// The peers of a node in order, without the node itself.
    pub fn of(&self, node: Endpoint) -> impl Iterator<Item = Endpoint> + '_ {
        self.0[node].iter().enumerate().filter(|(_, run)| run.is_some()).map(|(peer, _)| peer)
    }

    /// The number of the peer's process that the node believes to be up.
    pub fn run(&self, node: Endpoint, peer: Endpoint) -> Option<u64> {
        self.0[node][peer]
    }

    /// How many members the node knows, including itself.
    pub fn members(&self, node: Endpoint) -> usize {
        1 + self.of(node).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_about_an_earlier_process_removes_no_peer() {
        let mut peers = Peers::new(3);
        peers.note(Fault::PeerUp { node: 0, peer: 2, incarnation: 1 });
        peers.note(Fault::PeerUp { node: 0, peer: 2, incarnation: 2 });
        peers.note(Fault::PeerDead { node: 0, peer: 2, incarnation: 1 });
        assert_eq!((peers.members(0), peers.run(0, 2), peers.members(1)), (2, Some(2), 1));
        peers.note(Fault::PeerLeft { node: 0, peer: 2, incarnation: 2 });
        assert_eq!(peers.of(0).count(), 0);
    }
}
