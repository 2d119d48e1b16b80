//! The tokens that requests wait for. A check finds them in its shard, so that it needs no other lock.

use std::collections::BTreeMap;

use super::Shard;
use crate::key::KeyId;

/// For each key with a queue, pairs of the tokens that a priority must leave and the tokens that its requests wait for.
#[derive(Debug, Default)]
pub(super) struct QueuedTokens(BTreeMap<KeyId, Vec<(u64, u64)>>);

impl Shard {
    /// The tokens that requests wait for, here and at peers, before a new request that must leave `reserved` tokens.
    /// Requests that must leave more have a lower priority, and don't count.
    #[inline(always)]
    pub fn queued(&self, key: KeyId, reserved: u64) -> u64 {
        if self.queued.0.is_empty() {
            return 0;
        }
        let priorities = self.queued.0.get(&key).into_iter().flatten();
        priorities.filter(|(of, _)| *of <= reserved).fold(0, |sum, (_, tokens)| sum.saturating_add(*tokens))
    }

    /// Replaces what [`Self::queued`] adds up. Returns whether the last request has left the key's queue.
    pub fn set_queued(&mut self, key: KeyId, priorities: Vec<(u64, u64)>) -> bool {
        if priorities.is_empty() {
            return self.queued.0.remove(&key).is_some();
        }
        self.queued.0.insert(key, priorities);
        false
    }
}
