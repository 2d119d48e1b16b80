//! Reports which keys the nodes evict.

use std::collections::BTreeMap;

use spillgate_core::decision::LimitRef;
use spillgate_core::internals::key::KeyId;
use spillgate_core::node::Node;

use super::{PeerMessage, Spillgate};
use crate::observe::Observation;
use crate::scenario::{Endpoint, KeyIndex, LimitIndex, Scenario};
use crate::world::World;

/// The limit and the key of each id. All nodes have the same ids.
pub(super) type KeysById = BTreeMap<KeyId, (LimitIndex, KeyIndex)>;

impl Spillgate {
    /// Reports the keys that a node has evicted since the last call, and returns those observations.
    pub(super) fn report_evictions(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        node: Endpoint,
    ) -> Vec<Observation<'static>> {
        let scenario = world.scenario();
        // a shard can be full before the table is
        let may_evict = 2 * scenario.keys.len() * scenario.limits.len() > self.max_keys;
        if !may_evict {
            return Vec::new();
        }
        let Some(process) = &self.processes[node] else { return Vec::new() };

        let mut observations = Vec::new();
        for id in process.node.audit().take_evicted() {
            let keys = self.keys_by_id.get_or_insert_with(|| keys_by_id(scenario, &process.node));
            let Some(&(limit, key)) = keys.get(&id) else { continue };
            let evicted = Observation::Evicted { at: world.stage().scenario_time(), limit, key };
            world.observe(&evicted);
            observations.push(evicted);
        }
        observations
    }
}

fn keys_by_id(scenario: &Scenario, node: &Node) -> KeysById {
    let mut all = KeysById::new();
    for (limit, spec) in scenario.limits.iter().enumerate() {
        for key in 0..scenario.keys.len() as KeyIndex {
            all.insert(node.key_id(LimitRef::Named(spec.name()), scenario.keys.text(key)), (limit, key));
        }
    }
    all
}
