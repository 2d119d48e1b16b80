//! The tokens that requests wait for. A check finds them in its shard, so that it needs no other lock.

use std::collections::BTreeMap;

use super::{Entry, EntryIndex, Shard};
use crate::amount::Amount;
use crate::key::KeyId;
use crate::limit::Algorithm;
use crate::time::Now;

/// The tokens that the requests for one key wait for.
#[derive(Debug, Default)]
pub struct Waited {
    /// Pairs of the tokens that a priority must leave and the tokens that its requests wait for.
    pub by_priority: Vec<(u64, u64)>,
    /// The cost of the first request or turn.
    pub first: u64,
}

/// What is waited for under each key with a queue.
#[derive(Debug, Default)]
pub struct QueuedTokens(BTreeMap<KeyId, Waited>);

impl QueuedTokens {
    /// The tokens that requests wait for, here and at peers, before a new request that must leave `reserved` tokens.
    /// Requests that must leave more have a lower priority, and don't count.
    #[inline(always)]
    pub fn before(&self, key: KeyId, reserved: u64) -> u64 {
        if self.0.is_empty() {
            return 0;
        }
        let priorities = self.0.get(&key).into_iter().flat_map(|waited| &waited.by_priority);
        priorities.filter(|(of, _)| *of <= reserved).fold(0, |sum, (_, tokens)| sum.saturating_add(*tokens))
    }

    /// Whether the first request has to wait for the next window. The `left` tokens of this window are of no use to it.
    pub fn waits_for_next_window(&self, entry: &Entry, left: Amount) -> bool {
        matches!(
            entry.rule.algorithm(),
            Algorithm::FixedWindow | Algorithm::CalendarWindow | Algorithm::ExpiringCounter
        ) && self.0.get(&entry.key).is_some_and(|waited| !left.covers(Amount::tokens(waited.first)))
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
    pub fn set_queued(&mut self, key: KeyId, waited: Waited) -> bool {
        if waited.by_priority.is_empty() {
            return self.queued.0.remove(&key).is_some();
        }
        self.queued.0.insert(key, waited);
        false
    }
}
