//! The keys of a shard whose counts are to be reported.

use crate::key::KeyId;
use crate::limit::Rule;

/// How soon a key's counts are reported. A report of one urgency also includes the more urgent keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Reported with the next tick: refunds, resets, the first grant of an expiring counter, and grants of more than a
    /// twentieth of the capacity.
    Urgent,
    /// Grants under metered limits, and under slow limits, which take a minute or more to refill. If a crash lost these
    /// counts, they would be missing for a long time.
    Soon,
    /// All other counts.
    Regular,
}

/// The keys to report, by urgency. A key may be listed although it has been reported since.
#[derive(Debug, Default)]
pub(super) struct DirtyKeys([Vec<KeyId>; 3]);

impl DirtyKeys {
    pub fn add(&mut self, key: KeyId, urgency: Urgency) {
        self.0[urgency as usize].push(key);
    }

    /// Notes a grant of `cost` tokens under a key. `before` is the number of tokens that were already unreported.
    #[inline(always)]
    pub fn note_grant(&mut self, key: KeyId, rule: &Rule, before: u64, cost: u64) {
        let little = if rule.is_sliced() { (rule.capacity() / 20).min(u64::from(u32::MAX / 2)) } else { 0 };
        if before <= little && before + cost > little {
            self.add(key, Urgency::Urgent);
        } else if before == 0 {
            self.add(key, if rule.is_slow() || rule.is_metered() { Urgency::Soon } else { Urgency::Regular });
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(Vec::is_empty)
    }

    /// Removes and returns the keys with the given urgency and the more urgent keys.
    pub fn take(&mut self, urgency: Urgency) -> impl Iterator<Item = KeyId> + use<> {
        let mut kinds = 0..=urgency as usize;
        let taken = self.0.each_mut().map(|keys| kinds.next().map(|_| std::mem::take(keys)));
        taken.into_iter().flatten().flatten()
    }
}
