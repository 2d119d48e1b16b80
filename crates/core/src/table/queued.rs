//! The tokens that requests wait for. A check finds them in its shard, so that it needs no other lock.

use std::collections::BTreeMap;

use super::{Entry, EntryIndex, Shard};
use crate::key::KeyId;
use crate::time::Now;

/// For each key with a queue, pairs of the tokens that a priority must leave and the tokens that its requests wait for.
#[derive(Debug, Default)]
pub struct QueuedTokens(BTreeMap<KeyId, Vec<(u64, u64)>>);

impl QueuedTokens {
    /// The tokens that requests wait for, here and at peers, before a new request that must leave `reserved` tokens.
    /// Requests that must leave more have a lower priority, and don't count.
    #[inline(always)]
    pub fn before(&self, key: KeyId, reserved: u64) -> u64 {
        if self.0.is_empty() {
            return 0;
        }
        let priorities = self.0.get(&key).into_iter().flatten();
        priorities.filter(|(of, _)| *of <= reserved).fold(0, |sum, (_, tokens)| sum.saturating_add(*tokens))
    }
}

impl Shard {
    pub const fn queued(&self) -> &QueuedTokens {
        &self.queued
    }

    /// Like [`Self::at`], together with the tokens that requests wait for.
    #[inline(always)]
    pub fn at_with_queued(&mut self, index: EntryIndex, now: Now) -> (&Entry, &QueuedTokens) {
        self.at(index, now);
        (&self.entries[index], &self.queued)
    }

    /// Replaces what [`QueuedTokens::before`] adds up. Returns whether the last request has left the key's queue.
    pub fn set_queued(&mut self, key: KeyId, priorities: Vec<(u64, u64)>) -> bool {
        if priorities.is_empty() {
            return self.queued.0.remove(&key).is_some();
        }
        self.queued.0.insert(key, priorities);
        false
    }
}
