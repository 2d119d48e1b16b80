//! `not-for-good`: after a quiet time, no node denies a request while tokens are left.

use std::collections::BTreeMap;

use spillgate_core::internals::escrow::share::Share;
use spillgate_core::time::Nanos;

use super::cluster_state::{ByKey, ClusterState, named};
use super::tally::{Tally, Unit};
use super::{Checker, Finding};
use crate::measure::Excess;
use crate::observe::{Decided, Observation, Reason, Request};
use crate::scenario::{Endpoint, Scenario};
use crate::stage::Stage;

/// Where the shares of one key are.
#[derive(Clone, Debug, Default)]
struct Shares {
    /// Each node's share, and when it last grew.
    by_node: BTreeMap<Endpoint, (Share, Nanos)>,
    sum: u64,
    /// The sum before the first probe. What was missing then is not in transit.
    at_rest: u64,
}

impl Shares {
    fn set(&mut self, at: Nanos, node: Endpoint, share: Share, is_at_rest: bool) {
        let (before, grown) = self.by_node.entry(node).or_default();
        self.sum = self.sum + u64::from(share) - u64::from(*before);
        if std::mem::replace(before, share) < share {
            *grown = at;
        }
        if is_at_rest {
            self.at_rest = self.sum;
        }
    }

    /// Whether a piece is in transit, or one has reached another node than that of the request since it arrived.
    fn have_moved_past(&self, request: &Request) -> bool {
        let has_reached_another =
            self.by_node.iter().any(|(node, (_, grown))| *node != request.node && *grown >= request.at);
        has_reached_another || self.sum < self.at_rest
    }
}

/// After the workload and `settle`, every node gets a probe: a request for one token of each watched key. If `settle`
/// was long enough to refill the whole bucket from its deepest debt, and for all nodes to settle
/// ([`ClusterState::settling`]), the slices hold as many tokens as one central bucket would. A node that lacks tokens
/// gets them from a peer. So a denial while a token is left means that tokens were lost, or that no node gives them
/// away. A denial as `unconfirmed` counts only if all peers can be asked within `confirm_wait`.
///
/// These denials are excused:
/// - Links or nodes are still broken.
/// - A node has crashed, and the others have neither forgotten it nor taken over its share yet.
/// - An earlier probe has set a piece in motion, which was in no slice while the node asked its peers. Only under a
///   slow limit does a node ask again.
/// - Under `gossip`, a link or node has ever been in trouble. Nodes assume nothing about silent peers. When they hear a
///   peer again, they charge all its grants at once, to a bucket that was full and gained no refill in the meantime.
pub(super) struct Liveness<'s> {
    state: ClusterState<'s>,
    settling: Option<Nanos>,
    gossip: bool,
    /// Whether any link or node has ever been in trouble.
    troubled: bool,
    /// When the last charge of the workload or the last fault happened.
    quiet_since: Nanos,
    probing: bool,
    excess: ByKey<Excess>,
    /// Tokens granted to probes. Refill in the meantime does not count, because a full slice gains none.
    granted: ByKey<u64>,
    shares: ByKey<Shares>,
    tally: Tally,
    found: Option<Finding>,
}

impl<'s> Liveness<'s> {
    pub fn new(scenario: &'s Scenario, strategy: &str) -> Self {
        let state = ClusterState::under(scenario, strategy);
        let settling = state.settling();
        let excess = ByKey::new(scenario);
        let granted = ByKey::new(scenario);
        let gossip = strategy == "gossip";
        Self {
            state,
            settling,
            gossip,
            troubled: false,
            quiet_since: Nanos::ZERO,
            probing: false,
            excess,
            granted,
            shares: ByKey::new(scenario),
            tally: Tally::new(scenario, "tokens left are granted", Unit::Seconds),
            found: None,
        }
    }

    fn probed(&mut self, decided: &Decided) {
        let Decided { at, request, verdict } = decided;
        let scenario = self.state.scenario;
        let rule = scenario.rule(request.limit, request.key);
        let excess = self.excess.at(request.limit, request.key, &Excess::EMPTY);
        let worst = excess.worst();
        let granted = *self.granted.at(request.limit, request.key, &0);
        let level = rule.capacity().saturating_sub(granted);

        let quiet = request.at.since(self.quiet_since);
        let refilled = if rule.algorithm().windowed() {
            quiet >= rule.rate().period().times(2)
        } else {
            quiet.as_secs_f64() * rule.rate().per_second() >= rule.capacity() as f64 + worst
        };

        let within = self.settling.unwrap_or(Nanos::MAX).max(self.state.restored_within());
        let has_all_shares = self.state.nobody_missing(*at) || self.state.has_taken_over(rule, request.at);
        let excused = !self.state.whole() || !has_all_shares || self.gossip && self.troubled;
        let shares = self.shares.at(request.limit, request.key, &Shares::default());
        let may_have_missed = !verdict.allowed
            && request.at > first_probe(scenario)
            && !rule.is_slow()
            && shares.have_moved_past(request);
        let answered = match verdict.reason {
            Reason::Granted | Reason::OverLimit => true,
            Reason::Unconfirmed => self.state.asked_within().is_some_and(|time| time <= rule.spec().base_wait()),
            _ => false,
        };

        let is_due = level > 0 && refilled && quiet >= within && !excused && answered && !may_have_missed;
        if self.tally.should_check(*at, is_due, within.as_secs_f64()) && !verdict.allowed {
            let name = scenario.nodes.name(request.node);
            let reason = verdict.reason.as_str();
            let what = format!(
                "{name} denies a request ({reason}) after {quiet} without activity, although {level} tokens are left"
            );
            let key = Some(named(scenario, request.limit, request.key));
            self.found.get_or_insert(Finding { at: *at, key, what });
        }
    }
}

/// When the first node is probed.
fn first_probe(scenario: &Scenario) -> Nanos {
    scenario.probe_at(0).since(scenario.start())
}

impl Checker for Liveness<'_> {
    fn name(&self) -> &'static str {
        "not-for-good"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        self.state.note(seen);
        self.troubled |= !self.state.whole();
        self.probing |= matches!(seen, Observation::Probed(_));
        if !self.probing {
            self.quiet_since = self.state.quiet_since();
        }
        if let Observation::Slice { at, node, limit, key, slice } = *seen {
            let is_at_rest = at < first_probe(self.state.scenario);
            self.shares.at(limit, key, &Shares::default()).set(at, node, slice.share, is_at_rest);
        }
        let (Observation::Decided(decided) | Observation::Probed(decided)) = seen else { return };
        if matches!(seen, Observation::Probed(_)) {
            self.probed(decided);
        }
        if decided.verdict.allowed {
            let Decided { at, request, .. } = decided;
            let rule = self.state.scenario.rule(request.limit, request.key);
            self.excess.at(request.limit, request.key, &Excess::EMPTY).admit(rule, *at, request.cost);
            if matches!(seen, Observation::Probed(_)) {
                *self.granted.at(request.limit, request.key, &0) += request.cost;
            }
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        vec![&self.tally]
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        self.found.take()
    }
}
