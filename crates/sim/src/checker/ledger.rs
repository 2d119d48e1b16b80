//! `ledger`: the nodes' shares of a key never add up to more than the whole, and no slice holds more than its share of
//! tokens.

use std::collections::{BTreeMap, BTreeSet};

use spillgate_core::internals::escrow::share::{Share, WHOLE};
use spillgate_core::node::SliceView;
use spillgate_core::time::Nanos;

use super::cluster_state::{ClusterState, named};
use super::tally::{Tally, Unit};
use super::{Checker, Finding};
use crate::observe::{Fault, Observation};
use crate::scenario::{Endpoint, KeyIndex, LimitIndex, Scenario};
use crate::stage::Stage;

/// The shares of all nodes in one key, and their sum.
#[derive(Clone, Debug, Default)]
struct Shares {
    sum: u64,
    by_node: Vec<Share>,
}

impl Shares {
    fn set(&mut self, node: Endpoint, share: Share) {
        if self.by_node.len() <= node {
            self.by_node.resize(node + 1, 0);
        }
        let before = std::mem::replace(&mut self.by_node[node], share);
        self.sum = self.sum + u64::from(share) - u64::from(before);
    }
}

/// Both rules together prove that limits hold (see `docs/internals/accuracy.md`). Tokens come only from refill, refill
/// follows the shares, and each grant takes its cost out of the tokens. So as long as both rules hold, the nodes never
/// grant more in any time span than one central bucket would.
///
/// A request only takes tokens, so it can't break a rule. The checker looks at a node's slices after every message,
/// tick and fault. It looks only at the watched keys, because a node has the same share of every key without an entry.
///
/// Nodes that are apart have shares of different whole limits (see [`ClusterState`]), so their shares are not added up.
/// Once they have met again, the sum must be right at once. They may be apart only for a reason: a silence of
/// `forget_after`, a shorter one while the members change, or a start when not all nodes could be reached. A node must
/// not take its first share before all nodes that it counts as members have heard of it.
///
/// Under a limit that continues, each group of running nodes that can't reach the others may have one whole.
pub(super) struct Ledger<'s> {
    state: ClusterState<'s>,
    shares: BTreeMap<(LimitIndex, KeyIndex), Shares>,
    /// Nodes that have crashed or were told to leave. They grant nothing, so their shares don't count.
    stopped: BTreeSet<Endpoint>,
    tally: Tally,
    found: Option<Finding>,
}

impl<'s> Ledger<'s> {
    pub fn new(scenario: &'s Scenario, strategy: &str) -> Self {
        let tally = Tally::new(scenario, "shares fit into the whole", Unit::Percent);
        Self {
            state: ClusterState::under(scenario, strategy),
            shares: BTreeMap::new(),
            stopped: BTreeSet::new(),
            tally,
            found: None,
        }
    }

    fn find(&mut self, at: Nanos, key: Option<(LimitIndex, KeyIndex)>, what: impl FnOnce(&Scenario) -> String) {
        if self.found.is_none() {
            let scenario = self.state.scenario;
            let key = key.map(|(limit, key)| named(scenario, limit, key));
            self.found = Some(Finding { at, key, what: what(scenario) });
        }
    }

    fn slice(&mut self, at: Nanos, node: Endpoint, of: (LimitIndex, KeyIndex), slice: SliceView) {
        let shares = self.shares.entry(of).or_default();
        shares.set(node, slice.share);
        let sum = shares.sum;
        if slice.level > slice.capacity {
            let level = slice.level.millionths();
            let capacity = slice.capacity.millionths();
            self.find(at, Some(of), |s| {
                format!("{} holds {level} millionths of a token, but has room for {capacity}", s.nodes.name(node))
            });
        }

        let excuses = self.state.excuses();
        let wholes = if excuses.continues(self.state.scenario.rule(of.0, of.1)) { excuses.continuing_sides } else { 1 };
        if self.tally.should_check(at, self.state.apart() == 0, 0.0) && sum > wholes as u64 * u64::from(WHOLE) {
            let parts = self.shares[&of].by_node.clone();
            self.find(at, Some(of), |_| {
                let part = |share: u64| share as f64 / f64::from(WHOLE);
                let parts: Vec<String> = parts.iter().map(|share| format!("{:.4}", part(u64::from(*share)))).collect();
                format!("the nodes' shares add up to {:.6}: {}", part(sum), parts.join(" + "))
            });
        }
    }
}

impl Checker for Ledger<'_> {
    fn name(&self) -> &'static str {
        "ledger"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        self.state.note(seen);
        match *seen {
            Observation::Slice { at, node, limit, key, slice } if !self.stopped.contains(&node) => {
                self.slice(at, node, (limit, key), slice)
            }
            Observation::Fault { fault: Fault::Up(node), .. } => _ = self.stopped.remove(&node),
            Observation::Fault { fault: Fault::Crashed(node) | Fault::Leaving(node), .. } => {
                self.stopped.insert(node);
                self.shares.values_mut().for_each(|shares| shares.set(node, 0));
            }
            Observation::Sides { at, too_early, .. } if too_early > 0 => {
                self.find(at, None, |_| "a node took its first share before all members had heard of it".to_owned());
            }
            Observation::Sides { at, apart, .. } if apart > 0 && !self.state.may_part(at) => {
                self.find(at, None, |_| {
                    format!("{apart} pairs of nodes do not count each other as members, without a reason")
                });
            }
            Observation::Sides { at, sides, .. } if sides > 1 && !self.state.may_part(at) => {
                self.find(at, None, |_| "a running node is forgotten without a reason".to_owned());
            }
            _ => {}
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        vec![&self.tally]
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        self.found.take()
    }
}
