//! `owner`: one node decides all requests for a key, and the others forward to it. The hash of the key selects the
//! node.

use super::Strategy;
use super::calls::{CALL_TIMEOUT, Call, Calls, LEAVE};
use super::gauges::{Gauges, Key, key_of};
use super::peers::Peers;
use crate::observe::{Fault, Request};
use crate::scenario::{Endpoint, Scenario};
use crate::world::World;

/// The buckets of all nodes, and the forwarded requests.
///
/// Source: gubernator's architecture page (docs/architecture.md, "Gubernator Architecture" and "Operation"). A
/// consistent hash of the key selects the peer that owns it. Only the owner counts, and its counts are lost with its
/// process. A node that believes the owner to be dead selects a new owner among the other members, which begins with a
/// full bucket. Until membership notices a death, requests to the dead owner end as `unreachable` after 500 ms, the
/// default timeout of gubernator's batches.
///
/// Simplified, always in its favour: rendezvous hashing takes the place of a ring with virtual nodes. The ownership is
/// the same, but fewer keys move. Forwarded requests are not batched, which would add up to 500 us. The arithmetic is
/// the core's.
#[derive(Debug)]
pub(crate) struct Owner {
    peers: Peers,
    nodes: Vec<Gauges>,
    calls: Calls,
}

impl Strategy for Owner {
    type Message = Call;

    fn new(_name: &'static str, scenario: &Scenario) -> Self {
        let n = scenario.nodes.all.len();
        Self { peers: Peers::new(n), nodes: (0..n).map(|_| Gauges::default()).collect(), calls: Calls::default() }
    }

    fn arrival(&mut self, world: &mut World<'_, Call>, request: &Request) {
        let owner = owner_of(&self.peers, request.node, key_of(request));
        if owner == request.node {
            let verdict = self.nodes[owner].decide(world.rule(request), world.clock(owner), request);
            world.decide(request, verdict);
        } else {
            self.calls.ask(world, owner, request);
        }
    }

    fn deliver(&mut self, world: &mut World<'_, Call>, _from: Endpoint, to: Endpoint, call: &Call) {
        match call {
            // the node that is asked decides, even if it believes that another node is the owner
            Call::Ask(request) => {
                let verdict = self.nodes[to].decide(world.rule(request), world.clock(to), request);
                Calls::reply(world, to, request, verdict);
            }
            Call::Response(request, verdict) => self.calls.answered(world, request, *verdict),
        }
    }

    fn timer(&mut self, world: &mut World<'_, Call>, node: Endpoint, token: u64) {
        self.calls.timer(world, node, token);
    }

    fn fault(&mut self, world: &mut World<'_, Call>, fault: Fault) {
        self.peers.note(fault);
        match fault {
            Fault::Up(node) => self.nodes[node] = Gauges::default(),
            // it continues to decide until its peers have heard that it leaves
            Fault::Leaving(node) => world.timer(node, CALL_TIMEOUT, LEAVE),
            Fault::Crashed(node) | Fault::Gone(node) => self.calls.drop_of(node),
            _ => {}
        }
    }
}

/// The owner of a key, as `node` sees it: the member with the highest hash.
pub(super) fn owner_of(peers: &Peers, node: Endpoint, key: Key) -> Endpoint {
    peers.of(node).chain([node]).max_by_key(|member| (score(key, *member), *member)).unwrap_or(node)
}

/// A hash of key and member. Each of its bits depends on all bits of both, because the finalizer of splitmix64 is used
/// twice.
fn score(key: Key, member: Endpoint) -> u64 {
    let mix = |mut x: u64| {
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    };
    let key = mix((key.0 as u64) << 32 | u64::from(key.1));
    mix(key ^ mix(member as u64 + 1).rotate_left(32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_spread_evenly_and_stay_when_another_goes() {
        let mut peers = Peers::new(4);
        for peer in 1..4 {
            peers.note(Fault::PeerUp { node: 0, peer, incarnation: 1 });
        }
        let owners: Vec<_> = (0..4000).map(|key| owner_of(&peers, 0, (0, key))).collect();
        for node in 0..4 {
            let owned = owners.iter().filter(|o| **o == node).count();
            assert!((850..1150).contains(&owned), "{node} owns {owned} of 4000");
        }
        peers.note(Fault::PeerDead { node: 0, peer: 3, incarnation: 1 });
        for (key, owner) in owners.iter().enumerate().filter(|(_, owner)| **owner != 3) {
            assert_eq!(owner_of(&peers, 0, (0, key as u32)), *owner);
        }
    }
}
