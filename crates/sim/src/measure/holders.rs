//! The holders of concurrency limits: those of a run, and those that one central queue would have admitted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use spillgate_core::time::Nanos;

use crate::observe::Request;
use crate::scenario::{KeyIndex, LimitIndex, Scenario};

/// The tokens that clients hold of each key, by their own knowledge.
#[derive(Debug, Default)]
pub struct Holders(BTreeMap<(LimitIndex, KeyIndex), u64>);

impl Holders {
    /// The tokens that are held of the request's key.
    #[must_use]
    pub fn of(&self, request: &Request) -> u64 {
        self.0.get(&(request.limit, request.key)).copied().unwrap_or(0)
    }

    /// Notes that the client of a request begins its work. Returns the tokens that are held then.
    pub fn begin(&mut self, request: &Request) -> u64 {
        let held = self.0.entry((request.limit, request.key)).or_default();
        *held += request.cost;
        *held
    }

    /// Notes that the client's work has ended.
    pub fn end(&mut self, request: &Request) {
        self.0.entry((request.limit, request.key)).and_modify(|held| *held -= request.cost);
    }
}

/// The requests that a central queue has admitted under one key.
#[derive(Debug, Default)]
struct Admitted {
    /// When each ends, and its tokens.
    ends: BinaryHeap<Reverse<(Nanos, u64)>>,
    held: u64,
    /// When the last one begins.
    last: Nanos,
}

/// One queue for each key, which serves requests in order of arrival and without any delay.
#[derive(Debug, Default)]
pub(super) struct Queues(BTreeMap<(LimitIndex, KeyIndex), Admitted>);

impl Queues {
    /// How long the request waits for its tokens. `None` if they would come too late.
    pub fn admit(&mut self, scenario: &Scenario, request: &Request) -> Option<Nanos> {
        let workload = &scenario.workloads[usize::from(request.workload)];
        let capacity = scenario.rule(request.limit, request.key).capacity();
        let queue = self.0.entry((request.limit, request.key)).or_default();
        let mut begins = queue.last.max(request.at);
        let mut ended = Vec::new();
        let mut held = queue.held;
        while held + request.cost > capacity
            && let Some(Reverse((end, tokens))) = queue.ends.pop()
        {
            begins = begins.max(end);
            held -= tokens;
            ended.push(Reverse((end, tokens)));
        }
        if request.cost > capacity || begins.since(request.at) > workload.wait {
            queue.ends.extend(ended);
            return None;
        }
        queue.ends.push(Reverse((begins.plus(workload.lasts.unwrap_or_default()), request.cost)));
        queue.held = held + request.cost;
        queue.last = begins;
        Some(begins.since(request.at))
    }
}
