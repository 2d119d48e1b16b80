//! `owner-async`: every node decides by its own copy of a key, and reports what it granted to the key's owner. The
//! owner broadcasts the sum, which replaces the copies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use spillgate_core::time::Nanos;

use super::Strategy;
use super::gauges::{Gauges, Key, key_of};
use super::owner::owner_of;
use super::peers::Peers;
use crate::bucket::Bucket;
use crate::observe::{Fault, Request};
use crate::scenario::{Endpoint, Scenario};
use crate::world::{Message, World};

/// The time from the first hit to its report, and from the first change to its broadcast.
const SYNC_WAIT: Nanos = Nanos::from_millis(100);
const REPORT: u64 = 0;
const BROADCAST: u64 = 1;
/// About how many bytes a key takes in a message, without its text.
const ENTRY_BYTES: usize = 24;

/// A message between nodes.
#[derive(Clone, Debug)]
pub(crate) enum PeerMessage {
    /// How many tokens of each key the sender has granted.
    Hits(Arc<[(Key, u64)]>),
    /// How many tokens of each key are used in all.
    Used(Arc<[(Key, u64)]>),
}

#[derive(Debug, Default)]
struct Process {
    gauges: Gauges,
    /// Tokens that were granted but not reported yet.
    hits: BTreeMap<Key, u64>,
    /// Keys of this owner that have changed since the last broadcast.
    changed: BTreeSet<Key>,
}

/// The counts of all nodes.
///
/// Source: gubernator's `GLOBAL` behaviour (docs/architecture.md, "Global Behavior", and global.go). A node collects
/// hits, and sends them to the owner `GlobalSyncWait` (100 ms) after the first. The owner adds them up. Again 100 ms
/// after the first change, it sends the state of the key to all peers, which replace their own. A node without a copy
/// decides as if it owned the key.
///
/// Simplified:
/// - Only granted hits are reported. This is in its favour.
/// - Excess stays in the owner's count as debt, while gubernator's remaining count ends at zero. This is in its favour,
///   too.
/// - A report is lost with its connection, as in gubernator.
/// - The size of batches is not limited.
#[derive(Debug)]
pub(crate) struct OwnerAsync {
    peers: Peers,
    nodes: Vec<Process>,
}

impl Strategy for OwnerAsync {
    type Message = PeerMessage;

    fn new(_name: &'static str, scenario: &Scenario) -> Self {
        let n = scenario.nodes.all.len();
        Self { peers: Peers::new(n), nodes: (0..n).map(|_| Process::default()).collect() }
    }

    fn arrival(&mut self, world: &mut World<'_, PeerMessage>, request: &Request) {
        let node = request.node;
        let key = key_of(request);
        let process = &mut self.nodes[node];
        let verdict = process.gauges.decide(world.rule(request), world.clock(node), request);
        world.decide(request, verdict);
        if !verdict.allowed {
            return;
        }
        if owner_of(&self.peers, node, key) == node {
            process.change(world, node, key);
        } else {
            if process.hits.is_empty() {
                world.timer(node, SYNC_WAIT, REPORT);
            }
            *process.hits.entry(key).or_default() += request.cost;
        }
    }

    fn deliver(&mut self, world: &mut World<'_, PeerMessage>, _from: Endpoint, to: Endpoint, word: &PeerMessage) {
        let scenario = world.scenario();
        let now = world.clock(to);
        let process = &mut self.nodes[to];
        match word {
            PeerMessage::Hits(hits) => {
                for (key, tokens) in hits.iter() {
                    let rule = scenario.rule(key.0, key.1);
                    process.gauges.of(*key, rule, now).charge(rule, now, *tokens);
                    process.change(world, to, *key);
                }
            }
            PeerMessage::Used(used) => {
                for (key, tokens) in used.iter() {
                    let rule = scenario.rule(key.0, key.1);
                    let mut gauge = Bucket::full(rule, now);
                    gauge.charge(rule, now, *tokens);
                    *process.gauges.of(*key, rule, now) = gauge;
                }
            }
        }
    }

    fn timer(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint, token: u64) {
        if token == REPORT { self.report(world, node) } else { self.broadcast(world, node) }
    }

    fn fault(&mut self, world: &mut World<'_, PeerMessage>, fault: Fault) {
        self.peers.note(fault);
        match fault {
            Fault::Up(node) => self.nodes[node] = Process::default(),
            Fault::Leaving(node) => {
                self.report(world, node);
                self.broadcast(world, node);
                world.end_leaving(node);
            }
            _ => {}
        }
    }
}

impl Process {
    /// Schedules the broadcast of an owned key that has changed.
    fn change(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint, key: Key) {
        if self.changed.is_empty() {
            world.timer(node, SYNC_WAIT, BROADCAST);
        }
        self.changed.insert(key);
    }
}

impl OwnerAsync {
    fn report(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint) {
        let mut by_owner: BTreeMap<Endpoint, Vec<(Key, u64)>> = BTreeMap::new();
        for (key, tokens) in std::mem::take(&mut self.nodes[node].hits) {
            by_owner.entry(owner_of(&self.peers, node, key)).or_default().push((key, tokens));
        }
        for (owner, hits) in by_owner {
            if owner == node {
                // this node has become the owner only now, and has counted the hits already
                for (key, _) in hits {
                    self.nodes[node].change(world, node, key);
                }
            } else {
                world.send(node, owner, Message::stream(bytes(world, &hits), PeerMessage::Hits(hits.into())));
            }
        }
    }

    fn broadcast(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint) {
        let scenario = world.scenario();
        let now = world.clock(node);
        let process = &mut self.nodes[node];
        let mut used = Vec::new();
        for key in std::mem::take(&mut process.changed) {
            let rule = scenario.rule(key.0, key.1);
            let level = process.gauges.of(key, rule, now).level(rule, now);
            used.push((key, (rule.capacity() as f64 - level).round().max(0.0) as u64));
        }
        if used.is_empty() {
            return;
        }
        let bytes = bytes(world, &used);
        let word = PeerMessage::Used(used.into());
        for peer in self.peers.of(node) {
            world.send(node, peer, Message::stream(bytes, word.clone()));
        }
    }
}

fn bytes(world: &World<'_, PeerMessage>, entries: &[(Key, u64)]) -> usize {
    entries.iter().map(|(key, _)| ENTRY_BYTES + world.scenario().keys.text(key.1).len()).sum()
}
