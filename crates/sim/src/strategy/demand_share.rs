//! `demand-share`: every node has a bucket with a part of the rate, which depends on the demand that the nodes tell
//! each other.

mod share;

use std::collections::BTreeMap;
use std::sync::Arc;

use spillgate_core::time::Nanos;

use super::Strategy;
use super::fluid::{Fluid, rate, too_large};
use super::gauges::{Key, key_of};
use super::peers::Peers;
use crate::observe::{Fault, Request};
use crate::scenario::{Endpoint, Scenario};
use crate::world::{Message, World};
use share::{BETA, KeyState, PERIOD, View};

/// About how many bytes a key takes in a message, besides the header.
const ENTRY_BYTES: usize = 16;
const HEADER_BYTES: usize = 64;
/// How long a dead peer still counts.
const HOLD_DOWN: Nanos = Nanos::from_secs(10);
/// The part of an even share that a cold key gets.
const ALPHA: f64 = 0.5;

/// What a node says in a probe or in the response to one: its demand for the keys that are hot at this node.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    run: u64,
    is_response: bool,
    demands: Arc<[(Key, f64)]>,
}

/// What a node knows about a peer.
#[derive(Debug, Default)]
struct Peer {
    /// When its last report arrived.
    heard: Option<Nanos>,
    demands: BTreeMap<Key, f64>,
    /// Until when it counts although it is dead.
    held_until: Option<Nanos>,
}

#[derive(Debug)]
struct Process {
    started: Nanos,
    keys: BTreeMap<Key, KeyState>,
    others: Vec<Peer>,
    /// The peers that remain to be probed in this round. The next one is at the end.
    round: Vec<Endpoint>,
}

/// The keys and peers of all nodes.
///
/// Source: the README of rateguard 0.7 and the module documentation of rateguard-core 0.7.2 (allocation, demand,
/// hot_set, peer_demand, node):
/// - The share is `R beta/N + R (1 - beta) own / (own + others)`, where beta is 0.05.
/// - Demand counts attempts, smoothed over 1 s.
/// - Every 200 ms a node probes one peer from a shuffled list, and both tell each other their demand.
/// - A key is *hot* while its demand is above `R/N alpha`, where alpha is 0.5, and for 5 s after that. It is also hot
///   while a peer says so. A cold key gets `R/N alpha`.
/// - A node uses its own demand as of the time when it heard from the peer that has been silent longest. It takes a
///   higher share only two rounds later.
/// - A node that has not heard from all peers yet gets no more than the evenly divided part.
/// - A dead peer counts for 10 s more, the default hold-down. A peer that has left does not count.
///
/// The burst of a node is the limit's burst divided by the number of initial nodes, and at least 1. rateguard gives
/// every instance a burst of its own, a twentieth of the rate by default. So a burst of 50 on each of five instances,
/// as in its README, is 250 here.
///
/// Simplified: there is no SWIM, because the simulation has its own membership. The number of hot keys is not limited.
/// Limits of every algorithm count as buckets with their rate. Of a peer's reports about a key, the last one that
/// arrives counts, and not the largest of the late ones.
#[derive(Debug)]
pub(crate) struct DemandShare {
    peers: Peers,
    nodes: Vec<Process>,
    /// The number of nodes by which the burst of a limit is divided.
    bursts: f64,
}

impl Process {
    fn new(nodes: usize, now: Nanos) -> Self {
        let others = (0..nodes).map(|_| Peer::default()).collect();
        Self { started: now, keys: BTreeMap::new(), others, round: Vec::new() }
    }
}

impl Strategy for DemandShare {
    type Message = Report;

    fn new(_name: &'static str, scenario: &Scenario) -> Self {
        let n = scenario.nodes.all.len();
        let bursts = scenario.nodes.initial().max(1) as f64;
        Self { peers: Peers::new(n), nodes: (0..n).map(|_| Process::new(n, Nanos::ZERO)).collect(), bursts }
    }

    fn arrival(&mut self, world: &mut World<'_, Report>, request: &Request) {
        let rule = world.rule(request);
        let now = world.clock(request.node).at.since_start();
        if let Some(verdict) = too_large(rule, request.cost) {
            return world.decide(request, verdict);
        }
        let burst = (rule.capacity() as f64 / self.bursts).max(1.0);
        let members = self.counted(request.node, now) as f64;
        let process = &mut self.nodes[request.node];
        let key = process
            .keys
            .entry(key_of(request))
            .or_insert_with(|| KeyState::new(Fluid::full(burst, now), rate(rule) * ALPHA / members, now));
        key.attempted += request.cost;
        key.bucket.settle(now, key.share, burst);
        let verdict = key.bucket.take(request.cost, key.share);
        world.decide(request, verdict);
    }

    fn deliver(&mut self, world: &mut World<'_, Report>, from: Endpoint, to: Endpoint, report: &Report) {
        if self.peers.run(to, from) != Some(report.run) {
            return;
        }
        let peer = &mut self.nodes[to].others[from];
        peer.heard = Some(world.clock(to).at.since_start());
        peer.demands = report.demands.iter().copied().collect();
        if !report.is_response {
            self.tell(world, to, from, true);
        }
    }

    fn timer(&mut self, world: &mut World<'_, Report>, node: Endpoint, _token: u64) {
        self.share_out(world, node);
        if self.nodes[node].round.is_empty() {
            let mut round: Vec<Endpoint> = self.peers.of(node).collect();
            for last in (1..round.len()).rev() {
                round.swap(last, world.random().below(last as u64 + 1) as usize);
            }
            self.nodes[node].round = round;
        }
        if let Some(peer) = self.nodes[node].round.pop() {
            self.tell(world, node, peer, false);
        }
        world.timer(node, PERIOD, 0);
    }

    fn fault(&mut self, world: &mut World<'_, Report>, fault: Fault) {
        self.peers.note(fault);
        match fault {
            Fault::Up(node) => {
                self.nodes[node] = Process::new(self.nodes.len(), world.clock(node).at.since_start());
                let phase = Nanos(world.random().below(PERIOD.0));
                world.timer(node, phase, 0);
            }
            Fault::PeerUp { node, peer, .. } => self.nodes[node].others[peer] = Peer::default(),
            Fault::PeerDead { node, peer, .. } => {
                let until = world.clock(node).at.since_start().plus(HOLD_DOWN);
                self.nodes[node].others[peer].held_until = Some(until);
            }
            Fault::PeerLeft { node, peer, .. } if self.peers.run(node, peer).is_none() => {
                self.nodes[node].others[peer] = Peer::default();
            }
            Fault::Leaving(node) => world.end_leaving(node),
            _ => {}
        }
    }
}

impl DemandShare {
    /// The number of members among which a limit is divided, including this node and dead peers that still count.
    fn counted(&self, node: Endpoint, now: Nanos) -> usize {
        let held = self.nodes[node].others.iter().filter(|p| p.held_until.is_some_and(|until| now < until));
        self.peers.members(node) + held.count()
    }

    fn tell(&self, world: &mut World<'_, Report>, node: Endpoint, peer: Endpoint, is_response: bool) {
        let most = world.scenario().network.datagram_bytes.saturating_sub(HEADER_BYTES) / ENTRY_BYTES;
        let hot = self.nodes[node].keys.iter().filter(|(_, key)| key.primary);
        let mut demands: Vec<(Key, f64)> = hot.map(|(key, hot)| (*key, hot.demand)).collect();
        // if not all keys fit, those with the least demand are left out
        demands.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
        demands.truncate(most);
        let bytes = HEADER_BYTES + ENTRY_BYTES * demands.len();
        let report = Report { run: world.incarnation(node), is_response, demands: demands.into() };
        world.send(node, peer, Message::datagram(bytes, report));
    }

    /// Computes the demand, the hot keys and the node's shares, once in each round.
    fn share_out(&mut self, world: &World<'_, Report>, node: Endpoint) {
        let now = world.clock(node).at.since_start();
        let members = self.counted(node, now);
        let stale = PERIOD.times((3 * members as u64).max(10));
        let live: Vec<Endpoint> = self.peers.of(node).collect();

        let process = &mut self.nodes[node];
        for peer in &mut process.others {
            // the last demand of a dead peer counts as long as the peer does
            let held = peer.held_until.is_some_and(|until| now < until);
            if !held && peer.heard.is_some_and(|heard| now.since(heard) >= stale) {
                peer.demands.clear();
            }
        }

        let heard = live.iter().map(|peer| process.others[*peer].heard).collect::<Option<Vec<_>>>();
        let learning = heard.is_none() && now.since(process.started) < stale;
        let as_of = heard.and_then(|all| all.into_iter().min());

        let Process { keys, others, .. } = process;
        keys.retain(|key, state| {
            let of_others: Vec<f64> = others.iter().filter_map(|p| p.demands.get(key).copied()).collect();
            let limit = rate(world.scenario().rule(key.0, key.1));
            let elsewhere = !of_others.is_empty();
            let even = limit / members as f64;
            let hot = state.round(now, even * ALPHA, elsewhere);
            let view = View { limit, members, own: state.demand_at(as_of), others: of_others.iter().sum() };
            let wanted = if hot { state.rising_late(view.share()) } else { even * ALPHA };
            let share = if learning { wanted.min(even * BETA) } else { wanted };
            state.set_share(now, share);
            hot || state.demand > 1e-3
        });
    }
}
