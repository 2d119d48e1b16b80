//! The tokens that queued requests wait for.
//!
//! A new check must not overtake the queue of its key. The queues are behind the cluster's lock, so each shard has a
//! copy of their sums, which a check reads without another lock.

use std::collections::BTreeMap;

use super::{Entry, EntryIndex, Shard};
use crate::model::key::KeyId;
use crate::model::time::Now;

/// The tokens that waiting requests want of each key.
#[derive(Debug, Default)]
pub struct QueuedTokens {
    /// For each key with a queue, one pair for each priority. A pair has the tokens that this priority must leave in
    /// reserve, and the tokens that its requests wait for.
    queues: BTreeMap<KeyId, Vec<(u64, u64)>>,
    claims: BTreeMap<KeyId, u64>,
}

impl QueuedTokens {
    /// The part of the key's level that requests outside the queue are fetching from peers. A new request can't count on
    /// these tokens.
    pub fn claimed(&self, key: KeyId) -> u64 {
        self.claims.get(&key).copied().unwrap_or(0)
    }

    /// Whether a request waits for tokens of the key.
    pub fn is_awaited(&self, key: KeyId) -> bool {
        self.claims.contains_key(&key) || self.queues.contains_key(&key)
    }

    /// The tokens that queued requests wait for, here and at peers, ahead of a new request that must leave `reserved`
    /// tokens.
    ///
    /// Requests that must leave a larger reserve have a lower priority, and are left out.
    #[inline(always)]
    pub fn before(&self, key: KeyId, reserved: u64) -> u64 {
        if self.queues.is_empty() {
            return 0;
        }
        let priorities = self.queues.get(&key).into_iter().flatten();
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

    /// Adds to [`QueuedTokens::claimed`].
    pub fn claim(&mut self, key: KeyId, tokens: u64) {
        *self.queued.claims.entry(key).or_default() += tokens;
    }

    /// Undoes [`Self::claim`].
    pub fn release_claim(&mut self, key: KeyId, tokens: u64) {
        match self.queued.claimed(key).saturating_sub(tokens) {
            0 => self.queued.claims.remove(&key),
            left => self.queued.claims.insert(key, left),
        };
    }

    /// Replaces the sums for the key's queue, which [`QueuedTokens::before`] adds up. Returns whether the last request
    /// has left the queue.
    pub fn set_queued(&mut self, key: KeyId, priorities: Vec<(u64, u64)>) -> bool {
        if priorities.is_empty() {
            return self.queued.queues.remove(&key).is_some();
        }
        self.queued.queues.insert(key, priorities);
        false
    }
}
