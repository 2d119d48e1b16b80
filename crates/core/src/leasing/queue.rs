//! The requests that wait for one key of a concurrency limit, here and at peers.
//!
//! Each node tells its peers of its oldest request. Free tokens go to the oldest request that a node knows. All nodes
//! order requests in the same way, so tokens never go in circles, and no node starves.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::counts::RunId;
use crate::decision::Decision;
use crate::lease::{Terms, Want};
use crate::limit::Rule;
use crate::time::{Instant, Nanos, Now};
use crate::waiting::Owned;

/// A request that waits at this node.
#[derive(Debug)]
pub struct Waiter {
    pub ticket: u64,
    pub check: Owned,
    pub terms: Terms,
    pub start: Now,
    pub wait: Nanos,
    /// The request's first refusal. It becomes the final decision if the limit is removed.
    pub refused: Decision,
}

/// What a peer waits for.
#[derive(Debug)]
pub struct Wanted {
    pub run: RunId,
    /// The peer's oldest request. This node subtracts the tokens that it gives from the request's `need`.
    pub want: Want,
    /// The rule of the peer's request.
    pub rule: Arc<Rule>,
    /// When this node forgets the peer's request, unless the peer repeats it.
    pub until: Instant,
}

/// The requests for one key.
#[derive(Debug, Default)]
pub struct Queue {
    /// The requests that wait at this node, in order of arrival.
    pub waiters: VecDeque<Waiter>,
    /// The oldest request of each peer that has one, the oldest first.
    pub wanted: Vec<Wanted>,
    /// The request that the peers were last told of, its rule, and when to tell them again.
    pub told: Option<(Want, Arc<Rule>, Instant)>,
}

impl Wanted {
    /// Whether the peer's request precedes a request that arrived at `node` at the wall-clock time `since`.
    pub fn precedes(&self, since: u64, node: &str) -> bool {
        (self.want.since, &*self.run.node) < (since, node)
    }
}

impl Queue {
    /// Whether no request waits here or at a peer. The result is only valid once the peers have been told of this
    /// node's requests.
    pub const fn is_idle(&self) -> bool {
        self.wanted.is_empty() && self.told.is_none()
    }

    /// Replaces what a peer waits for.
    pub fn hear(&mut self, wanted: Wanted) {
        self.wanted.retain(|known| known.run.node != wanted.run.node);
        if wanted.want.cost > 0 {
            let index = self.wanted.partition_point(|known| known.precedes(wanted.want.since, &wanted.run.node));
            self.wanted.insert(index, wanted);
        }
    }

    /// Makes the node tell its peers of its oldest request again. Pieces that they have sent may have been dropped or
    /// passed on.
    pub const fn repeat(&mut self) {
        if let Some((.., again)) = &mut self.told {
            *again = Instant::START;
        }
    }
}
