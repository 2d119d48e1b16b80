//! Chooses the entry that a full shard drops.
//!
//! A key with all its tokens is evicted first, because a key without an entry counts as full. Otherwise the limit with
//! the most keys loses one of its fullest keys. So a flood of keys under one limit costs the other limits nothing.

use std::collections::BTreeMap;

use super::entry::Entry;
use crate::key::KeyId;
use crate::limit::{LimitId, Rule};
use crate::time::Now;

/// How many keys of a limit are compared.
const CANDIDATES: usize = 8;
/// How many keys are sampled if no limit has more than half of the keys.
const SAMPLES_MAX: usize = 64;

/// What a shard needs to evict entries.
#[derive(Debug, Default)]
pub(super) struct Eviction {
    /// The number of keys of each limit.
    keys: BTreeMap<LimitId, usize>,
    /// The state of the random number generator.
    dice: u64,
    /// A bit set, indexed by hash, of the evicted keys that had lent or borrowed a share. Empty if there are no such
    /// keys.
    moved: Vec<u8>,
}

impl Eviction {
    pub fn note_added(&mut self, rule: &Rule) {
        *self.keys.entry(rule.limit_id()).or_default() += 1;
    }

    pub fn note_removed(&mut self, rule: &Rule) {
        let limit = rule.limit_id();
        match self.keys.get_mut(&limit) {
            Some(keys) if *keys > 1 => *keys -= 1,
            _ => _ = self.keys.remove(&limit),
        }
    }

    /// Returns the index of the entry to drop. `entries` must not be empty. `is_usual` says whether an entry still has
    /// the share that the last division gave it.
    pub fn choose(&mut self, entries: &[Entry], is_usual: impl Fn(&Entry) -> bool, now: Now) -> usize {
        // an entry's rank is the number of keys of its limit, whether it has the usual share, and how full it is
        let (mut best, mut index, mut compared) = ((0, false, f64::MIN), 0, 0);
        for _ in 0..SAMPLES_MAX {
            // Knuth's linear congruential generator, of which only the high bits are used
            self.dice = self.dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let at = (self.dice >> 33) as usize % entries.len();
            let entry = &entries[at];
            if is_usual(entry) && entry.is_full(now) && entry.is_answered() && !entry.was_reset(now) {
                return at;
            }
            let keys = self.keys.get(&entry.rule.limit_id()).copied().unwrap_or(0);
            let rank = (keys, is_usual(entry), entry.levels(now).total.as_f64() / entry.rule.whole().as_f64());
            if rank > best {
                (best, index) = (rank, at);
            }
            compared += usize::from(2 * keys > entries.len());
            if compared == CANDIDATES {
                break;
            }
        }
        index
    }

    /// Records that an evicted key had lent or borrowed a share. The shard holds at most `keys_max` keys.
    pub fn note_moved(&mut self, key: KeyId, keys_max: usize) {
        self.moved.resize(keys_max, 0);
        let (byte, bit) = self.bit(key);
        self.moved[byte] |= bit;
    }

    /// Whether the key may have been evicted after it had lent or borrowed a share. This node then has no share of the
    /// key until the next division, because a lent share would otherwise exist twice.
    pub fn has_moved(&self, key: KeyId) -> bool {
        !self.moved.is_empty() && {
            let (byte, bit) = self.bit(key);
            self.moved[byte] & bit != 0
        }
    }

    /// Forgets the evicted keys, because a division has replaced all shares.
    pub fn forget_moved(&mut self) {
        self.moved = Vec::new();
    }

    fn bit(&self, key: KeyId) -> (usize, u8) {
        ((key.0 >> 3) as usize % self.moved.len(), 1 << (key.0 % 8))
    }
}
