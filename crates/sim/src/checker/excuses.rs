//! By how much a limit may be exceeded during a fault.

use spillgate_core::limit::{OnPartition, Rule};

/// The reasons for which a limit may be exceeded until the cluster has recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Excuses {
    /// So many groups of nodes have ended each other's runs.
    pub sides: usize,
    /// So many groups of running nodes have been unable to reach each other. Each has the whole of a limit that continues.
    pub continuing_sides: usize,
    /// Whether the strategy makes all limits strict.
    pub is_strict: bool,
    pub redis_doubles_capacity: bool,
    pub redis_doubles_rate: bool,
}

impl Excuses {
    /// How many times the capacity may be granted.
    pub fn buckets(self, rule: &Rule) -> usize {
        self.sides_of(rule) + usize::from(self.redis_doubles_capacity)
    }

    /// How many times the refill may be granted.
    pub fn refills(self, rule: &Rule) -> usize {
        self.sides_of(rule) + usize::from(self.redis_doubles_rate)
    }

    /// Whether the living nodes take over a dead member's share under this rule of the scenario.
    pub fn continues(self, rule: &Rule) -> bool {
        continues(rule, self.is_strict)
    }

    /// How many groups of nodes may each have the whole limit.
    pub fn sides_of(self, rule: &Rule) -> usize {
        if self.continues(rule) { self.continuing_sides.max(self.sides) } else { self.sides }
    }
}

/// Like [`Excuses::continues`], under a strategy that makes all limits strict or under another.
pub(super) fn continues(rule: &Rule, is_strict: bool) -> bool {
    let on_partition = if is_strict { rule.spec().on_partition } else { rule.on_partition(None) };
    on_partition == OnPartition::Continue
}
