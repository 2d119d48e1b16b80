//! Sends requests to the nodes of a [`Cluster`], and reads what they know of a key.

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::node::Attempt;
use spillgate_core::time::Nanos;
use spillgate_core::view::Explanation;

use crate::network::Cluster;

impl Cluster {
    pub fn check(&mut self, i: usize, key: &str, cost: u64) -> Decision {
        self.ask(i, &Check { limit: LimitRef::Named("api"), key, cost, priority: "normal" })
    }

    pub fn ask(&mut self, i: usize, check: &Check<'_>) -> Decision {
        self.call(i, |node, now, _| node.check(check, now, Attempt::First)).expect("a decision")
    }

    /// Sends a request. If peers may have the missing tokens, the request waits for them, as in the daemon. Returns the
    /// final decision.
    pub fn request(&mut self, i: usize, key: &str, cost: u64, wait: u64) -> Decision {
        let check = Check { limit: LimitRef::Named("api"), key, cost, priority: "normal" };
        let first = self.ask(i, &check);
        let Some(ticket) = self.wait(i, &[check], &[first], wait) else { return first };
        self.answer(ticket)[0]
    }

    /// Lets a denied request wait at the node. Returns its ticket, or `None` if waiting is useless.
    pub fn wait(&mut self, i: usize, checks: &[Check<'_>], denied: &[Decision], wait: u64) -> Option<u64> {
        denied.iter().find(|decision| decision.reason.is_some())?;
        let ticket = self.ticket();
        self.call(i, |node, now, _| node.wait(ticket, checks, denied, Nanos(wait), now)).then_some(ticket)
    }

    pub fn explain(&self, i: usize, key: &str) -> Option<Explanation> {
        self.node(i).explain(LimitRef::Named("api"), key, self.present(i)).expect("a limit")
    }

    /// The remaining tokens that the node reports.
    pub fn remaining(&mut self, i: usize, key: &str) -> u64 {
        self.check(i, key, 0).remaining
    }

    /// The sum of all nodes' shares. 1 is the whole limit.
    pub fn shares(&self, key: &str) -> f64 {
        self.up().into_iter().filter_map(|i| self.explain(i, key)).map(|explained| explained.weight).sum()
    }
}
