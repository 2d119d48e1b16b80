//! Compares the counts in Redis with those of the cluster, once everything is quiet.
//!
//! Under a limit that takes a minute or more to refill, Redis takes the count of a cluster with two or more members. It
//! never has less afterwards. It may keep more only if a node was cut off from its peers, or if the cluster has begun
//! anew.

use spillgate_core::time::Nanos;

use super::knowledge::Knowledge;
use crate::checker::tally::{Tally, Unit};
use crate::scenario::{EventKind, Scenario};

/// The shortest period of a limit whose counts Redis takes from the cluster.
const SLOW: u64 = Nanos::from_secs(60).0;

pub(super) struct Stored {
    /// Whether a fault may have parted a node from its peers.
    may_keep_more: bool,
    /// Whether the way to Redis loses messages, so that the nodes may take it for down again and again.
    may_flap: bool,
    pub at_least: Tally,
    pub at_most: Tally,
}

impl Stored {
    pub fn new(scenario: &Scenario) -> Self {
        let store = scenario.nodes.store();
        let parts_nodes = |event: &EventKind| match event {
            EventKind::Links(change, _) => change.links.iter().any(|(from, to)| *from != store && *to != store),
            EventKind::Crash(..) | EventKind::Pause(..) | EventKind::Suspect { .. } => true,
            _ => false,
        };
        let to_store = scenario.network.links.iter().rfind(|link| link.to.contains(&store));
        Self {
            may_flap: to_store.map_or(scenario.network.default, |link| link.profile).loss > 0.0,
            may_keep_more: scenario.events.iter().any(|event| parts_nodes(&event.what)),
            at_least: Tally::new(scenario, "Redis lacks no token", Unit::Seconds),
            at_most: Tally::new(scenario, "Redis has no other token", Unit::Seconds),
        }
    }

    /// Checks a count that is `stored` in Redis, and `used` at a node in a `period` of that length.
    pub fn check(
        &mut self,
        knowledge: &Knowledge<'_>,
        at: Nanos,
        (stored, used): (u64, u64),
        period: u64,
    ) -> Result<(), String> {
        let is_reliable = !knowledge.has_evicted && !knowledge.has_clock_jumps && knowledge.is_calm(at);
        let has_cluster = knowledge.state.with_share() > 1;
        let is_always = knowledge.state.scenario.redis.is_some_and(|redis| !redis.is_fallback);
        let is_promised = is_reliable && has_cluster && is_always && !self.may_flap && period >= SLOW;
        let lacks = self.at_least.should_check(at, is_promised, 0.0) && stored < used;
        let exceeds = self.at_most.should_check(at, is_promised && !self.may_keep_more, 0.0) && stored > used;
        if lacks || exceeds { Err(format!("Redis has {stored} tokens, and the cluster {used}")) } else { Ok(()) }
    }
}
