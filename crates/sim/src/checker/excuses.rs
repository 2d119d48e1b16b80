//! By how much a limit may be exceeded during a fault.

use spillgate_core::limit::{OnPartition, Rule};

/// The reasons for which a limit may be exceeded until the cluster has recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Excuses {
    pub sides: usize,
    /// Under `on_partition = "continue"`, so many nodes may each grant what they believe the others to hold.
    pub nodes_that_continue: usize,
    pub redis_doubles_capacity: bool,
    pub redis_doubles_rate: bool,
}

impl Excuses {
    /// How many times the capacity may be granted.
    pub fn buckets(self, rule: &Rule) -> usize {
        self.of_nodes(rule) + usize::from(self.redis_doubles_capacity)
    }

    /// How many times the refill may be granted.
    pub fn refills(self, rule: &Rule) -> usize {
        self.of_nodes(rule) + usize::from(self.redis_doubles_rate)
    }

    fn of_nodes(self, rule: &Rule) -> usize {
        if rule.spec().on_partition == OnPartition::Continue {
            self.nodes_that_continue.max(self.sides)
        } else {
            self.sides
        }
    }
}
