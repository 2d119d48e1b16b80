//! The keys of a shard whose counts are to be reported.

use crate::key::KeyId;
use crate::limit::Rule;

/// How soon counts are reported. Each kind of report includes the kinds before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// With the next tick: refunds, resets, the first grant of an expiring counter, and grants of more than a twentieth of the capacity.
    Urgent,
    /// Grants under slow limits, where a crash would let them be granted again for a long time.
    Soon,
    /// All others.
    Regular,
}

/// The keys to report, by urgency. A key may be listed although it has been reported since.
#[derive(Debug, Default)]
pub(super) struct DirtyKeys([Vec<KeyId>; 3]);

impl DirtyKeys {
    pub fn add(&mut self, key: KeyId, urgency: Urgency) {
        self.0[urgency as usize].push(key);
    }

    /// Notes a grant of `cost` tokens under a key of which `before` were unreported.
    #[inline(always)]
    pub fn note_grant(&mut self, key: KeyId, rule: &Rule, before: u64, cost: u64) {
        let little = if rule.is_sliced() { (rule.capacity() / 20).min(u64::from(u32::MAX / 2)) } else { 0 };
        if before <= little && before + cost > little {
            self.add(key, Urgency::Urgent);
        } else if before == 0 {
            self.add(key, if rule.is_slow() { Urgency::Soon } else { Urgency::Regular });
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(Vec::is_empty)
    }

    /// Takes the keys of that urgency and the more urgent ones.
    pub fn take(&mut self, urgency: Urgency) -> impl Iterator<Item = KeyId> + use<> {
        let mut kinds = 0..=urgency as usize;
        let taken = self.0.each_mut().map(|keys| kinds.next().map(|_| std::mem::take(keys)));
        taken.into_iter().flatten().flatten()
    }
}
