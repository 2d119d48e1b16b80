//! Finds the shares that each node can reach over the links that work.

use spillgate_core::decision::LimitRef;
use spillgate_core::internals::escrow::share::WHOLE;

use super::{PeerMessage, Process, Spillgate, time};
use crate::cluster::ProcessStatus;
use crate::observe::{Observation, Reach};
use crate::scenario::Endpoint;
use crate::stage::Stage;
use crate::world::World;

/// No workload has this key, so every node has the share of it that the last division has given it.
const UNUSED_KEY: &str = "\0unused";

impl Spillgate {
    /// Reports what each node can reach, if some limit is divided equally among all nodes.
    pub(super) fn tell_reach(&self, world: &mut World<'_, PeerMessage>) {
        if !self.sliced {
            return;
        }
        let scenario = world.scenario();
        let stage = world.stage();
        let nodes = self.processes.len();
        let equal = scenario.limits.iter().find(|limit| limit.own_rule().capacity() >= nodes as u64);
        let Some(limit) = equal else { return };

        let serving = |node: Endpoint| {
            let is_awake = !stage.cluster.nodes[node].paused;
            self.processes[node].as_ref().filter(|process| is_awake && !process.leaving)
        };
        let share = |node: Endpoint| {
            let Process { node: core, .. } = serving(node).filter(|process| process.node.summary().may_grant())?;
            let slice = core.audit().slice(LimitRef::Named(limit.name()), UNUSED_KEY, time(world, node, core)).ok()?;
            Some(f64::from(slice.share) / f64::from(WHOLE))
        };

        let is_member = |node: Endpoint| {
            serving(node)
                .map(|process| process.node.audit().members())
                .is_some_and(|(list, run)| list.has(&self.names[node], run))
        };
        let members: Vec<Endpoint> = (0..nodes).filter(|node| is_member(*node)).collect();
        let near = |node: Endpoint| members.iter().copied().filter(move |peer| stage.links.talk(node, *peer));

        let shares: Vec<f64> = (0..nodes).map(|node| share(node).unwrap_or(0.0)).collect();
        let sums: Vec<f64> = (0..nodes).map(|node| near(node).map(|peer| shares[peer]).sum()).collect();
        let running: Vec<Endpoint> = (0..nodes).filter(|node| serving(*node).is_some()).collect();
        let is_bridged = |a, b| running.iter().any(|via| stage.links.talk(a, *via) && stage.links.talk(*via, b));

        let reach = |node: Endpoint| {
            let Process { node: core, .. } = serving(node)?;
            Some(Reach {
                is_ready: core.summary().is_ready(),
                has_majority: !stage.links.are_degraded()
                    && is_member(node)
                    && 2 * near(node).count() > core.audit().members().0.members().count(),
                has_broken_link: running.iter().any(|peer| !stage.links.talk(node, *peer) && is_bridged(node, *peer)),
                shares: sums[node],
                shares_nearby: near(node).map(|peer| sums[peer]).fold(0.0, f64::max),
                division: core.audit().division(),
            })
        };

        let at = stage.scenario_time();
        let all: Vec<_> = (0..nodes).map(reach).collect();
        for (node, reach) in all.into_iter().enumerate() {
            world.observe(&Observation::Reach { at, node, reach });
        }
    }
}

/// The number of groups of running nodes that can't reach each other. A paused node is a group of its own.
///
/// A node that is leaving, or has no share yet, may be no member. It then does not join the two ends of a broken link.
pub(super) fn islands(stage: &Stage<'_>, has_share: impl Fn(Endpoint) -> bool) -> usize {
    let nodes = &stage.cluster.nodes;
    let running = (0..nodes.len()).filter(|node| nodes[*node].runs());
    let (paused, awake): (Vec<_>, Vec<_>) = running.partition(|node| nodes[*node].paused);

    let staying: Vec<_> = awake.iter().copied().filter(|node| nodes[*node].status == ProcessStatus::Up).collect();
    let without = |joining: &Endpoint| staying.iter().copied().filter(|node| node != joining).collect();
    let without_one = staying.iter().filter(|node| !has_share(**node)).map(without);

    let views = [awake, staying.clone()].into_iter().chain(without_one);
    paused.len() + views.map(|view| stage.links.islands(view)).max().unwrap_or_default()
}
