//! Chooses the entry that a full shard drops.
//!
//! A key with all its tokens is evicted first, because a key without an entry is treated as having them all. Otherwise
//! the limit with the most keys loses one of the keys with the most tokens left. So a flood of keys under one limit
//! costs the other limits nothing. Candidates are found by random sampling.
//!
//! Metered keys are only evicted when the other keys are down to a tenth of the shard. Then the key with the least
//! usage goes.
//!
//! A *customer* is a metered key that has settings, a plan or a top-up, or that had one in a row that is still kept. It is
//! only chosen if the shard has no other key.

use std::collections::BTreeMap;

use super::EntryIndex;
use super::entry::Entry;
use super::queued::QueuedTokens;
use crate::metering::Ended;
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::{LimitId, Rule};
use crate::model::time::Now;

/// Sampling stops once it has compared this many keys of a limit that has more than half of the keys.
const CANDIDATES: usize = 8;
/// How many keys are sampled if no limit has more than half of the keys.
const SAMPLES_MAX: usize = 64;
/// The most random draws that are made to find one metered key, or one that is not metered. At least a tenth of the
/// keys are of the wanted kind, so this is almost always enough.
const DRAWS_MAX: usize = 512;
/// The least size of [`Eviction::moved`]. A small shard evicts many times its size between two recounts. A false positive
/// denies a new key its share until the next recount. After 8,000 evictions, that happens to one key in 200,000.
const MOVED_BYTES_MIN: usize = 32 * 1024;
const MOVED_BYTES_PER_KEY: usize = 4;
/// The number of bits that a key sets in [`Eviction::moved`].
const MOVED_HASHES: usize = 8;

/// What the rules of a metered key say about it. The lowest is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    /// Anybody may have made the key up.
    Unknown,
    /// Its requests name a plan.
    Plan,
    /// An administrator has given it settings or a top-up.
    Settings,
}

impl Standing {
    pub fn under(rule: &Rule) -> Self {
        if rule.source().settings.is_some() || rule.extra() > 0 {
            Self::Settings
        } else if rule.asked_plan().or(rule.plan()).is_some() {
            Self::Plan
        } else {
            Self::Unknown
        }
    }

    /// The highest standing in the entry's running stay and its ended ones.
    pub fn of(entry: &Entry) -> Self {
        let ended = entry.periods().ended().iter().map(|ended| Self::under(ended.rule()));
        ended.fold(Self::under(entry.rule()), Self::max)
    }
}

/// What a shard needs to evict entries.
#[derive(Debug, Default)]
pub(super) struct Eviction {
    /// The number of keys of each limit.
    keys: BTreeMap<LimitId, usize>,
    /// The number of metered keys.
    metered: usize,
    /// So many entries at the start of the shard are known to be customers, so that a search for another key skips them.
    customers: usize,
    /// The state of the random number generator.
    dice: u64,
    /// A Bloom filter of the evicted keys that had lent or borrowed a share. Empty if there are no such keys.
    moved: Vec<u8>,
}

impl Eviction {
    /// Whether the shard has a key of that limit.
    pub fn has_keys_of(&self, limit: LimitId) -> bool {
        self.keys.contains_key(&limit)
    }

    pub fn note_added(&mut self, rule: &Rule) {
        *self.keys.entry(rule.limit_id()).or_default() += 1;
        self.metered += usize::from(rule.is_metered());
    }

    /// Notes that a key gets another rule of its limit.
    pub fn note_changed(&mut self, before: &Rule, rule: &Rule) {
        self.metered = (self.metered + usize::from(rule.is_metered())).saturating_sub(before.is_metered().into());
        if Standing::under(rule) < Standing::under(before) {
            self.forget_customers();
        }
    }

    /// Makes the next search look at all entries again, because some may have ceased to be customers.
    pub const fn forget_customers(&mut self) {
        self.customers = 0;
    }

    /// Notes that the entry at `index` is about to be removed. The last entry then takes its place.
    pub fn note_removed(&mut self, entries: &[Entry], EntryIndex(index): EntryIndex) {
        let are_all_customers = self.customers == entries.len();
        self.customers = if are_all_customers { self.customers - 1 } else { self.customers.min(index) };

        let rule = entries[index].rule();
        let limit = rule.limit_id();
        self.metered = self.metered.saturating_sub(rule.is_metered().into());
        match self.keys.get_mut(&limit) {
            Some(keys) if *keys > 1 => *keys -= 1,
            _ => _ = self.keys.remove(&limit),
        }
    }

    /// Returns the index of the entry to drop, and whether it is a customer's. `entries` must not be empty.
    ///
    /// `is_usual` says whether an entry still has the share that the last recount gave it, that is, has neither lent
    /// nor borrowed. For `is_awaited`, see [`awaits_peers`].
    pub fn choose(
        &mut self,
        entries: &[Entry],
        is_usual: impl Fn(&Entry) -> bool,
        is_awaited: impl Fn(&Entry) -> bool,
        is_customer: impl Fn(&Entry) -> bool,
        now: Now,
    ) -> (usize, bool) {
        debug_assert!(!entries.is_empty(), "an empty shard has nothing to evict");
        let others = entries.len().saturating_sub(self.metered);
        let sampled = if others * 10 <= entries.len() {
            self.choose_metered(entries)
        } else {
            self.choose_unmetered(entries, &is_usual, &is_awaited, now)
        };
        if !is_customer(&entries[sampled]) {
            return (sampled, false);
        }

        // a sample can miss the few keys that are no customers
        self.customers += entries[self.customers..].iter().take_while(|entry| is_customer(entry)).count();
        if self.customers == entries.len() {
            return (sampled, true);
        }
        let unmetered = (others > 0).then(|| self.choose_unmetered(entries, is_usual, is_awaited, now));
        (unmetered.filter(|at| !is_customer(&entries[*at])).unwrap_or(self.customers), false)
    }

    /// Returns the index of the entry to drop among those that are not metered, or 0 if the sample has none.
    fn choose_unmetered(
        &mut self,
        entries: &[Entry],
        is_usual: impl Fn(&Entry) -> bool,
        is_awaited: impl Fn(&Entry) -> bool,
        now: Now,
    ) -> usize {
        let others = entries.len().saturating_sub(self.metered);

        // The entry with the highest rank is evicted. Ranks compare the number of keys of the entry's limit first, then
        // whether no request waits for it, whether it has its usual share, and then how full it is.
        let mut best = (0, false, false, f64::MIN);
        let mut index = 0;
        let mut compared = 0;
        for _ in 0..SAMPLES_MAX {
            let Some(at) = self.draw(entries, false) else { break };
            let entry = &entries[at];
            let holds_nothing = is_usual(entry)
                && entry.is_full(now)
                && entry.is_answered()
                && !entry.reset().is_needed(entry.rule(), now)
                && !entry.is_billed();
            if holds_nothing {
                return at;
            }

            let keys = self.keys.get(&entry.rule().limit_id()).copied().unwrap_or(0);
            let keys = if entry.is_billed() { 0 } else { keys };
            let fullness = entry.levels(now).total.as_f64() / entry.rule().whole().as_f64();
            let rank = (keys, !is_awaited(entry), is_usual(entry), fullness);
            if rank > best {
                best = rank;
                index = at;
            }

            compared += usize::from(2 * keys > others);
            if compared == CANDIDATES {
                break;
            }
        }
        index
    }

    /// Returns the index of the metered entry to drop.
    ///
    /// The newest entry is always a candidate, so that a flood of new keys evicts other new keys, and not those of
    /// established customers.
    fn choose_metered(&mut self, entries: &[Entry]) -> usize {
        let last = entries.len() - 1;
        let newest = entries[last].rule().is_metered().then_some(last);
        let drawn = (0..SAMPLES_MAX).filter_map(|_| self.draw(entries, true)).chain(newest);
        let rank = |entry: &Entry| (Standing::of(entry), billed_tokens(entry));
        drawn.min_by_key(|at| rank(&entries[*at])).unwrap_or(0)
    }

    /// The index of a random entry that is metered, or that is not.
    fn draw(&mut self, entries: &[Entry], is_metered: bool) -> Option<usize> {
        let mut any = || {
            self.dice = next_random(self.dice);
            (self.dice >> 33) as usize % entries.len()
        };
        (0..DRAWS_MAX).map(|_| any()).find(|at| entries[*at].rule().is_metered() == is_metered)
    }

    /// Notes that an evicted key had lent or borrowed a share. The shard holds at most `keys_max` keys.
    pub fn note_moved(&mut self, key: KeyId, division: usize, keys_max: usize) {
        self.moved.resize((MOVED_BYTES_PER_KEY * keys_max).max(MOVED_BYTES_MIN), 0);
        for (byte, bit) in bits_of(key, division, self.moved.len()) {
            self.moved[byte] |= bit;
        }
    }

    /// Whether the key may have been evicted after it had lent or borrowed a share. There can be false positives.
    ///
    /// A new entry for such a key gets no share until the next recount. With the usual share, the part that was lent
    /// would exist twice: here and at the peer.
    pub fn has_moved(&self, key: KeyId, division: usize) -> bool {
        !self.moved.is_empty()
            && bits_of(key, division, self.moved.len()).all(|(byte, bit)| self.moved[byte] & bit != 0)
    }

    /// Forgets the evicted keys, because a recount has replaced all shares.
    pub fn forget_moved(&mut self) {
        self.moved = Vec::new();
    }
}

/// Whether a request may be waiting for peers. An eviction would lose its search, and the pieces that it has got.
pub(super) fn awaits_peers(entry: &Entry, queued: &QueuedTokens, now: Now) -> bool {
    // a piece can arrive before the request's thread has begun to wait
    let has_open_first_request = entry.granted() == 0 && entry.slice().demand.recent(now.at) > 0.0;
    has_open_first_request || !entry.search().is_idle() || queued.is_awaited(entry.key())
}

/// Knuth's linear congruential generator. Only its high bits are of use.
const fn next_random(last: u64) -> u64 {
    last.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407)
}

/// The bits of a key in a Bloom filter of that many `bytes`, each as the index of a byte and a mask.
///
/// A key has other bits in each `division` since the last recount, because a takeover brings its shares back.
fn bits_of(key: KeyId, division: usize, bytes: usize) -> impl Iterator<Item = (usize, u8)> {
    let mut random = key.0 as u64 ^ division as u64;
    (0..MOVED_HASHES).map(move |_| {
        random = next_random(random);
        ((random >> 32) as usize % bytes, 1 << (random >> 61))
    })
}

/// The tokens of the running period and of all ended ones, if the entry [is billed](Entry::is_billed).
pub(super) fn billed_tokens(entry: &Entry) -> Amount {
    let running = entry.rule().is_metered().then(|| entry.running_stay().used());
    running.into_iter().chain(entry.periods().ended().iter().map(Ended::used)).sum()
}
