//! Recorded requests in bounded memory: those of all keys, or else all requests of a sample of the keys.
//!
//! A key's handle decides whether it is in the sample. So all nodes and the command choose the same keys.

use std::sync::Arc;

use indexmap::IndexMap;
use spillgate_core::time::Nanos;

use super::action::{Action, Outcome};
use super::earlier::Uses;

/// A smaller sample says little, so the recording ends instead.
const KEYS_MIN: usize = 10;
/// A key counts once more for each time that it has this many bytes.
const KEY_BYTES_USUAL: usize = 64;
pub(super) const HALVINGS_MAX: u32 = 40;

/// The most that a sample holds.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub keys: usize,
    pub requests: usize,
}

/// Tells the keys of a sample apart. A key is listed once for each rule and priority that its requests have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeyName {
    pub handle: u64,
    pub variant: u64,
}

/// A key with its `rule`.
#[derive(Clone, Debug)]
pub struct SampledKey<R> {
    pub text: Box<str>,
    pub rule: R,
    /// `None` for the normal priority.
    pub priority: Option<Arc<str>>,
    /// The time of its first request, and what it had used until then. `None` while it has only had refunds or resets.
    pub start: Option<(Nanos, Uses)>,
}

/// A request, or another change of a key's tokens.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// By the wall clock of its node.
    pub time: Nanos,
    pub cost: u64,
    /// An index into [`Sample::keys`].
    pub key: u32,
    /// The tokens that its key had left, if the nodes have denied it all the same. Its node could not get them in time.
    pub stranded: u32,
    /// The index of its node, once the parts of all nodes are joined.
    pub node: u16,
    pub action: Action,
    pub outcome: Outcome,
}

/// Requests, and their keys.
#[derive(Debug)]
pub struct Sample<R> {
    pub keys: IndexMap<KeyName, SampledKey<R>, foldhash::fast::RandomState>,
    pub requests: Vec<Request>,
    /// How often half of the keys were left out.
    halvings: u32,
    /// The number of keys, in which long ones count several times.
    key_weight: usize,
    bounds: Bounds,
}

/// Whether a sample has the key with this handle, after so many `halvings`.
#[inline]
pub(super) const fn is_sampled(handle: u64, halvings: u32) -> bool {
    handle.trailing_zeros() >= halvings
}

impl<R> SampledKey<R> {
    fn weight(&self) -> usize {
        1 + self.text.len() / KEY_BYTES_USUAL
    }
}

impl<R> Sample<R> {
    pub fn new(bounds: Bounds, halvings: u32) -> Self {
        Self { keys: IndexMap::default(), requests: Vec::new(), halvings, key_weight: 0, bounds }
    }

    /// The sample has one of two to the power of this many keys.
    pub const fn halvings(&self) -> u32 {
        self.halvings
    }

    /// The index of the key with that `name`, which `make` describes if it is new. `None` if the key is not in the
    /// sample, or can't be described.
    pub fn key(&mut self, name: KeyName, make: impl FnOnce() -> Option<SampledKey<R>>) -> Option<usize> {
        if !is_sampled(name.handle, self.halvings) {
            return None;
        }
        self.keys.get_index_of(&name).or_else(|| {
            let key = make()?;
            self.key_weight += key.weight();
            Some(self.keys.insert_full(name, key).0)
        })
    }

    /// Halves the sample until it is within its bounds. Returns false if that would leave too few keys.
    pub fn make_room(&mut self) -> bool {
        while self.key_weight >= self.bounds.keys || self.requests.len() >= self.bounds.requests {
            let halvings = self.halvings + 1;
            let kept = self.keys.keys().filter(|name| is_sampled(name.handle, halvings)).count();
            if kept < KEYS_MIN || halvings > HALVINGS_MAX {
                return false;
            }
            self.shrink_to(halvings);
        }
        true
    }

    /// Drops the keys, with their requests, that a sample lacks after so many `halvings`.
    pub fn shrink_to(&mut self, halvings: u32) {
        if halvings <= self.halvings {
            return;
        }
        let halvings = halvings.min(HALVINGS_MAX);
        self.halvings = halvings;

        let mut kept = 0..;
        let new_index = |name: &KeyName| if is_sampled(name.handle, halvings) { kept.next() } else { None };
        let new_indices: Vec<Option<u32>> = self.keys.keys().map(new_index).collect();
        self.requests.retain_mut(|request| new_indices[request.key as usize].map(|key| request.key = key).is_some());

        self.keys.retain(|name, _| is_sampled(name.handle, halvings));
        self.key_weight = self.keys.values().map(SampledKey::weight).sum();
    }
}
