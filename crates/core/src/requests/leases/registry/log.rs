//! The log of the leases that a node must send to every peer.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::crdt::lease_state::LeaseId;

/// Leases in the order of their changes. These are the leases that this node has changed itself, and the leases that
/// were last changed by a run that has ended or is silent. Each entry has a number, and the first has the number 1.
#[derive(Debug, Default)]
pub struct Log {
    entries: BTreeMap<u64, LeaseId>,
    last: u64,
    /// The entries that are there only because the run that has changed their leases has ended or is silent.
    relayed: Vec<RangeInclusive<u64>>,
}

impl Log {
    /// Moves a lease to the end from the entry `number`, which is 0 if it has none. Returns its new number.
    pub(super) fn push(&mut self, id: LeaseId, number: u64) -> u64 {
        self.remove(number);
        self.last += 1;
        self.entries.insert(self.last, id);
        self.last
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.entries.remove(&number);
    }

    /// Marks all entries after `number` as relayed.
    pub(super) fn note_relayed_after(&mut self, number: u64) {
        self.relayed.push(number + 1..=self.last);
        self.relayed.retain(|range| !range.is_empty() && self.entries.range(range.clone()).next().is_some());
    }

    pub fn is_relayed(&self, number: u64) -> bool {
        self.relayed.iter().any(|range| range.contains(&number))
    }

    /// The leases after the entry `number`, each with its number.
    pub fn after(&self, number: u64) -> impl Iterator<Item = (u64, LeaseId)> {
        self.entries.range(number + 1..).map(|(number, id)| (*number, *id))
    }

    /// The number of the newest entry.
    pub const fn last(&self) -> u64 {
        self.last
    }

    /// Whether there is no entry after `number`.
    pub fn ends_by(&self, number: u64) -> bool {
        number == self.last || self.entries.last_key_value().is_none_or(|(last, _)| *last <= number)
    }
}
