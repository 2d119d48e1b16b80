//! Tracks by how much the fallback to Redis may exceed a limit. `docs/operating/redis-fallback.md` states the bound.

use std::collections::BTreeSet;

use crate::scenario::Endpoint;

/// What has happened to Redis and its users since the cluster last recovered.
#[derive(Debug, Default)]
pub(super) struct Fallback {
    /// The nodes for which Redis alone decides now.
    users: BTreeSet<Endpoint>,
    /// Whether Redis has decided for a node while a peer was running. That peer's slice still has its tokens.
    has_overlapped: bool,
    /// Whether a running node has failed to reach Redis meanwhile.
    has_failed: bool,
}

impl Fallback {
    /// Takes a node's report. `running` is the number of running nodes.
    pub fn note(&mut self, node: Endpoint, is_up: bool, decides_alone: bool, running: usize) {
        if decides_alone {
            self.users.insert(node);
        } else {
            self.users.remove(&node);
        }

        self.has_overlapped |= self.is_active() && running > 1;
        self.has_failed |= self.has_overlapped && !is_up;
    }

    pub fn note_ended(&mut self, node: Endpoint) {
        self.users.remove(&node);
    }

    pub fn is_active(&self) -> bool {
        !self.users.is_empty()
    }

    /// Whether the tokens that were left may be granted twice: by Redis, and from the slices.
    pub const fn doubles_capacity(&self) -> bool {
        self.has_overlapped
    }

    /// Whether the refill may be granted twice too.
    pub const fn doubles_rate(&self) -> bool {
        self.has_failed
    }
}
