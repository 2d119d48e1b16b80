//! Callers who import the settings of keys, or who change limits, settings and bans at random. The random changes are
//! of none of the scenario's limits, so they change no decision.

use std::sync::Arc;

use spillgate_core::internals::records::{Kind, LimitChange, Source, Subject, encode};
use spillgate_core::limit::KeySettings;
use spillgate_core::node::Node;
use spillgate_core::time::{Nanos, Now};

use super::{CHANGE, PeerMessage, Spillgate};
use crate::hash::WordHash;
use crate::observe::Observation;
use crate::scenario::{Endpoint, KeyIndex, Scenario};
use crate::world::World;

/// The changes of each kind concern so few names that different nodes often change the same one.
const NAMES: u64 = 8;
/// A ban lasts for this many milliseconds, which is longer than any run.
const BAN_MILLIS: u64 = 30 * 86_400_000;

/// Whether the nodes of a scenario have records to exchange.
pub(super) fn has_any(scenario: &Scenario) -> bool {
    scenario.change_every.is_some()
        || scenario.billing.is_some()
        || scenario.limits.iter().any(|limit| limit.is_imported)
}

/// Gives `node` the settings of the keys whose overrides are imported. All other processes must get them from their
/// peers.
pub(super) fn import_overrides(scenario: &Scenario, node: &Node, now: Now) {
    for limit in scenario.limits.iter().filter(|limit| limit.is_imported) {
        for key in (0..scenario.keys.len()).map(|key| scenario.keys.text(key as KeyIndex)) {
            let rule = limit.rule(key);
            if Arc::ptr_eq(rule, limit.own_rule()) {
                continue;
            }
            let settings =
                KeySettings { rate: Some(rule.rate().to_string()), burst: rule.spec().burst, ..KeySettings::default() };
            let subject = Subject { kind: Kind::Settings, limit: limit.name(), key };
            node.merge(vec![node.records().make(subject, settings.encode(), None, now)], Source::Copy, now);
        }
    }
}

/// Sets the timer for the next change at a node. All nodes together make about one each `change_every`.
pub(super) fn plan_change(world: &mut World<'_, PeerMessage>, node: Endpoint) {
    if let Some(every) = world.scenario().change_every {
        let most = every.times(2 * world.nodes() as u64);
        let after = Nanos(1000 + world.random().below(most.0));
        world.timer(node, after, CHANGE);
    }
}

impl Spillgate {
    /// Sets or removes a limit, the settings of a key or a ban, if the workload has not ended.
    pub(super) fn change_records(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint) {
        if world.stage().scenario_time() >= world.scenario().duration {
            return;
        }

        let [kind, name, tokens, removal] = [3, NAMES, 1000, 3].map(|choices| world.random().below(choices));
        let name = format!("changed-{name}");
        let rate = (removal > 0).then(|| format!("{tokens}/s"));

        self.call(world, at, |node, now, out| {
            let all = node.records();
            let subject = |kind| Subject { kind, limit: "(changed)", key: &name };
            let removed = rate.is_none().then_some(0);
            let record = match kind {
                0 => all.make(
                    subject(Kind::Settings),
                    KeySettings { rate, ..KeySettings::default() }.encode(),
                    removed,
                    now,
                ),
                1 => all.make(subject(Kind::Ban), Vec::new(), removed.or(Some(now.wall_millis() + BAN_MILLIS)), now),
                _ => {
                    let change = LimitChange {
                        name: name.clone(),
                        node: node.replica().node.to_string(),
                        limit: rate,
                        ..LimitChange::default()
                    };
                    all.prepare_limit(change, now).expect("there is room for so few limits").record()
                }
            };

            node.merge(vec![record], Source::Own, now);
            node.flush(now, out);
        });
        plan_change(world, at);
    }

    /// Reports the records of each node. The hash does not rely on the core's digest.
    pub(super) fn tell_records(&self, world: &mut World<'_, PeerMessage>) {
        let at = world.stage().scenario_time();
        let scenario = world.scenario();
        if scenario.change_every.is_none() || at < scenario.duration {
            return;
        }
        for (node, process) in self.processes.iter().enumerate() {
            let Some(process) = process else { continue };
            let mut all = process.node.records().chunks().flatten().collect::<Vec<_>>();
            // rows go on expiring after the last change, so a node may just have noted that
            all.retain(|record| record.subject().is_none_or(|subject| subject.kind != Kind::ExpiredRows));

            let mut hash = WordHash::default();
            encode(&all).into_iter().for_each(|byte| hash.word(byte.into()));
            world.observe(&Observation::Records { at, node, count: all.len(), hash: hash.value() });
        }
    }
}
