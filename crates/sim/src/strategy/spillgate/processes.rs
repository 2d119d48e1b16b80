//! Starts and ends the processes of the nodes.

use std::collections::BTreeMap;

use spillgate_core::node::{Node, NodeConfig};
use spillgate_core::time::Nanos;

use super::responses::Standing;
use super::{LOOK, PeerMessage, Process, SAVE, Spillgate, TICK, disk, records, time};
use crate::observe::Observation;
use crate::scenario::Endpoint;
use crate::strategy::forgotten::forgotten;
use crate::world::World;

/// How often a joining or leaving node checks whether it still has to wait.
const LOOK_EVERY: Nanos = Nanos::from_millis(5);
/// A node without seeds waits at most this long for others to find it.
const ALONE_MAX: Nanos = Nanos::SECOND;

impl Spillgate {
    /// Starts a process. It knows only what its disk has.
    pub(super) fn start(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint) {
        let clustered = world.nodes() > 1;
        let config = NodeConfig {
            replica: self.id(node, world.incarnation(node)),
            hash_key: [7; 16],
            max_keys: self.max_keys,
            shards_max: self.shards,
            clustered,
            pace: self.pace,
        };

        // every node has all others as seeds, except a node that begins a cluster alone
        let nodes = &world.scenario().nodes;
        let alone = nodes.initial() <= 1 && nodes.all[node].initial;
        let timeout = if alone { self.join_timeout.min(ALONE_MAX) } else { self.join_timeout };

        let core = Node::new(config, self.limits.clone());
        // far less than the daemon's day, so that runs get to drop cells
        core.metering().keep_cells_for(Nanos::from_secs(10));
        core.set_clock(world.clock(node));
        if !std::mem::replace(&mut self.has_imported, true) {
            records::import_overrides(world.scenario(), &core, time(world, node, &core));
        }

        let redis = world.scenario().redis.map(|redis| self.attach_redis(world, node, &core, redis));
        if let Some(billing) = &world.scenario().billing {
            self.disks[node].restore(&core, billing, time(world, node, &core));
            world.timer(node, disk::SAVE_EVERY, SAVE);
            self.callers.begin(world);
        }

        self.processes[node] = Some(Process {
            node: core,
            waiting: BTreeMap::new(),
            due: None,
            ready: !clustered,
            deadline: world.clock(node).at.plus(timeout),
            leaving: false,
            standing: Standing::default(),
            redis,
        });

        self.report_evictions(world, node);
        if clustered {
            self.route_traffic(world, node);
            world.timer(node, LOOK_EVERY, LOOK);
        }

        let phase = Nanos(world.random().below(self.pace.interval.0));
        world.timer(node, phase, TICK);
        records::plan_change(world, node);
    }

    /// Ends a process, and reports what dies with it.
    pub(super) fn end(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint) {
        let Some(Process { node: dying, .. }) = self.processes[node].take() else { return };
        self.callers.give_up_on(node);
        if let Some(disk) = self.disks.get_mut(node) {
            disk.save_records(&dying);
        }
        self.sides.set(node, None);
        self.tell_sides(world);
        let at = world.stage().scenario_time();
        // what the survivors have evicted since the last sample also seems to die
        let running =
            self.processes.iter().enumerate().filter_map(|(node, process)| Some((node, &process.as_ref()?.node)));
        for (node, table) in running.chain([(node, &dying)]).map(|(node, process)| (node, process.table())) {
            world.observe(&Observation::Table { at, node, keys: table.len(), evictions: table.evictions() });
        }
        if world.scenario().has_leases() {
            return self.tell_lost_leases(world, node);
        }
        let survivors: Vec<&Node> = self.processes.iter().flatten().map(|process| &process.node).collect();
        for (limit, key, tokens) in forgotten(world.scenario(), &dying, &survivors, time(world, node, &dying)) {
            world.observe(&Observation::Forgotten { at, node, limit, key, tokens });
        }
    }

    /// Lets a joining node accept requests once it is ready, and ends a leaving node's process once its peers have
    /// its counts. Both stop waiting when `deadline` is over.
    pub(super) fn look(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint) {
        let Some(process) = &self.processes[node] else { return };
        let is_over = world.clock(node).at >= process.deadline;
        if process.leaving {
            if is_over || process.node.has_left(world.clock(node).at) {
                self.save(world, node, true);
                return world.end_leaving(node);
            }
            return world.timer(node, LOOK_EVERY, LOOK);
        }
        if process.ready {
            return;
        }
        let misses_seeds = world.is_discovering(node);
        let meeting = !is_over && (misses_seeds || process.node.summary().members < 2);
        self.call(world, node, |node, now, out| {
            if is_over && (misses_seeds || node.summary().members < 2) {
                node.metering().await_members();
            }
            node.set_discovering(meeting, now, out);
        });
        let Some(process) = &mut self.processes[node] else { return };
        process.ready = is_over || process.node.summary().is_ready();
        if process.ready { self.route_traffic(world, node) } else { world.timer(node, LOOK_EVERY, LOOK) }
    }

    /// Sends requests to a node only while it says that it is ready, unless the scenario has them sent all the time.
    pub(super) fn route_traffic(&self, world: &mut World<'_, PeerMessage>, node: Endpoint) {
        let Some(process) = &self.processes[node] else { return };
        let is_asked = world.scenario().nodes.asks_unready || process.ready && process.node.summary().is_ready();
        if is_asked { world.admit_traffic(node) } else { world.hold_traffic(node) }
    }
}
