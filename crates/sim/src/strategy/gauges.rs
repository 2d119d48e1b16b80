//! The buckets of one node, for the keys that were requested there.

use std::collections::BTreeMap;

use spillgate_core::limit::Rule;
use spillgate_core::time::Now;

use crate::bucket::Bucket;
use crate::observe::{Request, Verdict};
use crate::scenario::{KeyIndex, LimitIndex};

/// A limit and a key of it.
pub(super) type Key = (LimitIndex, KeyIndex);

pub(super) const fn key_of(request: &Request) -> Key {
    (request.limit, request.key)
}

/// A bucket for each key, in the form that the limit's algorithm counts by.
#[derive(Debug, Default)]
pub(super) struct Gauges(BTreeMap<Key, Bucket>);

impl Gauges {
    /// Decides a request, and takes its tokens if it is allowed.
    pub fn decide(&mut self, rule: &Rule, now: Now, request: &Request) -> Verdict {
        self.of(key_of(request), rule, now).decide(rule, now, request.cost)
    }

    /// The bucket of a key. A new one is full.
    pub fn of(&mut self, key: Key, rule: &Rule, now: Now) -> &mut Bucket {
        self.0.entry(key).or_insert_with(|| Bucket::full(rule, now))
    }
}
