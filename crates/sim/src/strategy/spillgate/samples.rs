//! Reports to the observers what the nodes know and hold.

use std::sync::Arc;

use spillgate_core::decision::LimitRef;
use spillgate_core::node::Knowledge;

use super::{PeerMessage, Process, Spillgate, reach, time};
use crate::observe::Observation;
use crate::scenario::Endpoint;
use crate::strategy::sides::Side;
use crate::world::World;

impl Spillgate {
    /// Reports all that belongs to a sample.
    pub(super) fn tell_all(&mut self, world: &mut World<'_, PeerMessage>) {
        self.tell_sides(world);
        self.tell_reach(world);
        self.tell_records(world);
        self.tell_rows(world);
        (0..self.processes.len()).for_each(|node| self.tell_slices(world, node));

        let at = world.stage().scenario_time();
        let scenario = world.scenario();
        for (node, process) in self.processes.iter().enumerate() {
            let Some(Process { node: core, .. }) = process else { continue };
            for (limit, spec) in scenario.limits.iter().enumerate() {
                // under gossip there is no bound
                let bound = self.limits.find(spec.name()).map(|own| core.limiter().bound(own.rule()));
                if let Some(tokens) = bound.filter(|tokens| tokens.is_finite()) {
                    world.observe(&Observation::Bound { at, node, limit, tokens });
                }
            }

            for took in core.take_converged() {
                world.observe(&Observation::Converged { at, node, took });
            }
            let keys = core.table().len();
            let evictions = core.table().evictions();
            world.observe(&Observation::Table { at, node, keys, evictions });

            // as in the daemon, a starting node tells nothing of a key
            if core.summary().knowledge < Knowledge::Counts {
                continue;
            }
            for (limit, key) in self.watched.iter().copied() {
                let name = LimitRef::Named(scenario.limits[limit].name());
                let explained = core.explain(name, scenario.keys.text(key), time(world, node, core));
                let explanation = explained.ok().flatten();
                world.observe(&Observation::Known { at, node, limit, key, explanation: explanation.as_ref() });
            }
        }
    }

    /// Reports the members that the node counts, if they have changed.
    pub(super) fn tell_side(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint) {
        let Some(process) = &self.processes[node] else { return };
        let audit = process.node.audit();
        let name = Arc::clone(&self.names[node]);
        let (list, run) = audit.members();
        let has_share = process.node.summary().has_share;
        let has_slices = audit.paying_division().is_some();
        let division = audit.division();
        let side = Side { name, list, run, cluster: None, has_share, has_slices, division };
        if !self.sides.is(node, &side) {
            let cluster = process.node.origin().map(|origin| origin.lineage.cluster);
            self.sides.set(node, Some(Side { cluster, ..side }));
            self.tell_sides(world);
        }
    }

    pub(super) fn tell_sides(&self, world: &mut World<'_, PeerMessage>) {
        let at = world.stage().scenario_time();
        let all = &self.sides;
        let with_share = all.with_share();
        let apart = all.apart();
        let sides = all.count();
        let too_early = all.too_early();
        let has_share = |node: Endpoint| self.processes[node].as_ref().is_some_and(|up| up.node.summary().has_share);
        let islands = reach::islands(world.stage(), has_share);
        world.observe(&Observation::Sides { at, with_share, apart, sides, islands, too_early });
    }

    /// Reports what the node holds of the watched keys.
    pub(super) fn tell_slices(&self, world: &mut World<'_, PeerMessage>, node: Endpoint) {
        if !self.sliced {
            return;
        }
        let Some(process) = &self.processes[node] else { return };
        let at = world.stage().scenario_time();
        let now = time(world, node, &process.node);
        let scenario = world.scenario();
        for (limit, key) in self.watched.iter().copied() {
            let name = LimitRef::Named(scenario.limits[limit].name());
            if let Ok(slice) = process.node.audit().slice(name, scenario.keys.text(key), now) {
                world.observe(&Observation::Slice { at, node, limit, key, slice });
            }
        }
    }
}
