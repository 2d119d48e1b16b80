//! Compares how long requests wait with how long they would wait in one central queue.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use spillgate_core::time::{Instant, Nanos, Now};

use crate::bucket::Bucket;
use crate::cluster::WALL_AT_START;
use crate::observe::{Decided, Request};
use crate::scenario::{KeyIndex, LimitIndex, Scenario};

/// A request may wait this many times as long as in the central queue. [`Queueing::excess_ms`] is the rest.
const FACTOR: u64 = 3;

/// The comparison with one central queue for each key. All is zero if no workload waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Queueing {
    /// The tokens that the central queue grants.
    pub tokens: u64,
    /// The longest wait of a request that the central queue grants, in milliseconds.
    pub longest_ms: f64,
    /// The most by which such a request has waited longer than three times its wait there, in milliseconds.
    pub excess_ms: f64,
}

/// The central queues of rates, and the waits in all central queues.
#[derive(Debug, Default)]
pub(super) struct CentralWaits {
    /// Each key's bucket, and when it grants the last request that has been admitted.
    buckets: BTreeMap<(LimitIndex, KeyIndex), (Bucket, Nanos)>,
    /// The central waits of the requests that have no response yet, by their numbers.
    open: BTreeMap<u64, Nanos>,
    pub results: Queueing,
}

impl CentralWaits {
    /// How long a request under a rate waits in the central queue. `None` if its turn would come too late.
    pub fn admit(&mut self, scenario: &Scenario, request: &Request) -> Option<Nanos> {
        let rule = scenario.rule(request.limit, request.key);
        let wait = scenario.workloads[usize::from(request.workload)].wait;
        let time = |at| Now { at: Instant::after_start(at), wall: WALL_AT_START + at.0 };
        let new = || (Bucket::full(rule, time(request.at)), request.at);
        let (bucket, last) = self.buckets.entry((request.limit, request.key)).or_insert_with(new);
        let mut turn = request.at.max(*last);
        while turn.since(request.at) <= wait {
            let verdict = bucket.decide(rule, time(turn), request.cost);
            if verdict.allowed {
                *last = turn;
                return Some(turn.since(request.at));
            }
            turn = turn.plus(verdict.retry_after.max(Nanos(1)));
        }
        None
    }

    /// Notes that the central queue grants a request after `wait`.
    pub fn offered(&mut self, request: &Request, wait: Nanos) {
        self.open.insert(request.id, wait);
        self.results.tokens += request.cost;
        self.results.longest_ms = self.results.longest_ms.max(wait.as_secs_f64() * 1e3);
    }

    pub fn decided(&mut self, decided: &Decided) {
        if let Some(central) = self.open.remove(&decided.request.id) {
            let excess = decided.waited().since(central.times(FACTOR));
            self.results.excess_ms = self.results.excess_ms.max(excess.as_secs_f64() * 1e3);
        }
    }
}
