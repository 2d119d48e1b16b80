//! Gives a node's decisions to its clients, and reports what nodes without a share deny.

use spillgate_core::decision::{self, Decision};
use spillgate_core::internals::store::StoreResult;
use spillgate_core::node::ClusterSummary;
use spillgate_core::time::Nanos;

use super::{PeerMessage, Spillgate};
use crate::observe::{Decided, Observation, Reason, Request, Verdict};
use crate::world::World;

/// When a process last had a share, and when it was last ready.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Standing {
    had_share: Option<Nanos>,
    had_taken_over: Option<Nanos>,
    was_ready: Option<Nanos>,
}

impl Standing {
    pub fn note(&mut self, summary: ClusterSummary, at: Nanos) {
        self.had_share = summary.has_share.then_some(at).or(self.had_share);
        self.had_taken_over = summary.has_takeover.then_some(at).or(self.had_taken_over);
        self.was_ready = summary.is_ready().then_some(at).or(self.was_ready);
    }
}

/// What Redis has made of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ruling {
    Decided(Decision),
    Changed(StoreResult),
}

impl Spillgate {
    /// Answers a request with the decision of its node.
    pub(super) fn answer(&mut self, world: &mut World<'_, PeerMessage>, request: &Request, decision: &Decision) {
        let mut verdict = verdict(decision);
        let at = world.stage().scenario_time();
        if self.denies_when_unavailable && verdict.reason == Reason::Unavailable {
            verdict.reason = Reason::Unconfirmed;
        }
        self.report_evictions(world, request.node);
        world.decide(request, verdict);
        if verdict.allowed {
            return;
        }
        if decision.is_unavailable() {
            self.decide_provisionally(world, request);
        }

        let Some(process) = &mut self.processes[request.node] else { return };
        process.standing.note(process.node.summary(), at);
        let is_since_arrival = |time: Option<Nanos>| time.is_some_and(|time| time >= request.at);
        if !is_since_arrival(process.standing.had_share) {
            let decided = &Decided { at, request: *request, verdict };
            let was_ready = is_since_arrival(process.standing.was_ready);
            let had_taken_over = is_since_arrival(process.standing.had_taken_over);
            let waiting = self.processes.iter().flatten().flat_map(|process| process.waiting.values());
            let of_key = waiting.filter(|other| (other.limit, other.key) == (request.limit, request.key));
            let awaited = of_key.map(|other| other.cost).sum();
            world.observe(&Observation::DeniedWithoutShare { decided, was_ready, had_taken_over, awaited });
        }
    }
}

/// Converts a decision of the core.
fn verdict(decision: &Decision) -> Verdict {
    use decision::Reason as Core;
    let reason = match decision.reason {
        None => Reason::Granted,
        Some(Core::OverLimit | Core::Banned | Core::QueueFull) => Reason::OverLimit,
        Some(Core::Unconfirmed) => Reason::Unconfirmed,
        Some(Core::Partition) => Reason::Partition,
        Some(Core::TooLarge) => Reason::TooLarge,
        Some(Core::Unavailable) => Reason::Unavailable,
    };
    let Decision { allowed, delay, retry_after, .. } = *decision;
    Verdict { allowed, reason, delay, retry_after }
}

impl Ruling {
    /// The result of a request other than a check.
    pub const fn result(self) -> Option<StoreResult> {
        if let Self::Changed(result) = self { Some(result) } else { None }
    }
}
