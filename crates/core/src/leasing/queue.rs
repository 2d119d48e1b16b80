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
    /// Its first refusal, which stands if its limit is removed.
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
    /// When it counts as ended, unless the peer repeats it.
    pub until: Instant,
}

/// The requests for one key.
#[derive(Debug, Default)]
pub struct Queue {
    /// In order of arrival.
    pub waiters: VecDeque<Waiter>,
    /// The oldest first.
    pub wanted: Vec<Wanted>,
    /// What the peers were last told, under which rule, and when to repeat it.
    pub told: Option<(Want, Arc<Rule>, Instant)>,
}

impl Wanted {
    /// Whether it precedes a request that arrived at `node` when the wall clock showed `since`.
    pub fn precedes(&self, since: u64, node: &str) -> bool {
        (self.want.since, &*self.run.node) < (since, node)
    }
}

impl Queue {
    /// Whether no request waits anywhere, once the peers have been told.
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

    /// Lets the node tell its peers again. Their pieces may have been dropped or passed on.
    pub const fn repeat(&mut self) {
        if let Some((.., again)) = &mut self.told {
            *again = Instant::START;
        }
    }
}
