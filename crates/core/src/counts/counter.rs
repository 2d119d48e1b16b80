//! The PN-counter of one key.
//!
//! Slots hold cumulative counts, so it is harmless to apply one twice, late or out of order. Only the increase of a
//! slot changes the key's level.

use std::convert::Infallible;
use std::sync::LazyLock;

use bincode::{Decode, Encode};
use crdts::{CmRDT, CvRDT};

use super::slots::Slots;
use crate::amount::Amount;
use crate::time::{Instant, Nanos};

/// The unit of [`Slot::changed`].
const TENTH: Nanos = Nanos::from_millis(100);

/// A short id for a run, valid only inside one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct RunIndex(pub u32);

/// Whole tokens, granted and refunded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Counted {
    /// Tokens granted.
    pub granted: u64,
    /// Tokens refunded.
    pub refunded: u64,
}

impl Counted {
    /// A count of `granted` tokens, without refunds.
    #[must_use]
    pub const fn grant(granted: u64) -> Self {
        Self { granted, refunded: 0 }
    }

    /// The sum of two counts.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            granted: self.granted.saturating_add(other.granted),
            refunded: self.refunded.saturating_add(other.refunded),
        }
    }

    /// The increase since `before`.
    #[must_use]
    pub const fn since(self, before: Self) -> Self {
        Self {
            granted: self.granted.saturating_sub(before.granted),
            refunded: self.refunded.saturating_sub(before.refunded),
        }
    }

    /// Grants minus refunds.
    #[must_use]
    pub fn net(self) -> Amount {
        Amount::tokens(self.granted.saturating_sub(self.refunded))
            - Amount::tokens(self.refunded.saturating_sub(self.granted))
    }
}

/// What one run has counted under a key, in one part of a window or since a bucket was last idle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Slot {
    /// The run.
    pub run: RunIndex,
    /// Tells the slots of a run apart. Each new slot has a new serial number, and its counts begin at zero.
    pub serial: u32,
    /// The number of the window's part. 0 for a bucket.
    pub part: u64,
    /// The cumulative counts.
    pub counted: Counted,
    /// The number of the run's report that last changed the slot.
    pub report: u64,
    /// Whether the run has read this count from a snapshot. Several snapshots contain the same grants, so only the
    /// highest of the restored slots counts.
    pub is_restored: bool,
    /// When this node last changed the slot, in tenths of a second since the node's start. The value means nothing to
    /// other nodes.
    pub changed: u32,
}

/// A slot as a node reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Count {
    /// The slot.
    pub slot: Slot,
    /// The slot's increase in this report, for a receiver that has dropped the key. `None` if the receiver may have
    /// missed earlier reports.
    pub increase: Option<Counted>,
    /// What is missing of the whole limit, as far as the sender knows. Under a slow limit, refunded tokens still count
    /// as missing, because the receiver may not have the refund yet.
    pub missing: Amount,
    /// The mark of the key's last reset. 0 if there has been no reset recently.
    pub reset: u64,
}

/// The slots of a key.
///
/// `crdts::PNCounter` keeps its counts in two trees, which take several hundred bytes for each key. This counter merges
/// in the same way, and takes no more memory than its slots.
#[derive(Clone, Debug, Default)]
pub struct Counter(Slots);

impl Counter {
    /// The slots, the oldest first.
    #[inline]
    pub fn slots(&self) -> impl DoubleEndedIterator<Item = Slot> + Clone {
        self.0.iter()
    }

    /// Whether there is no slot.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    /// The time since a slot last changed. Zero if there are none.
    pub fn changed_ago(&self, now: Instant) -> Nanos {
        now.since(self.slots().map(|slot| slot.changed_at()).max().unwrap_or(now))
    }

    /// Whether any run has refunded tokens.
    pub fn has_refunds(&self) -> bool {
        self.slots().any(|slot| slot.counted.refunded > 0)
    }

    /// Finds the slot with the same run and serial number as `slot`.
    pub fn find(&self, slot: &Slot) -> Option<Slot> {
        self.slots().find(|known| known.is_same(slot))
    }

    /// The grants minus the refunds that both counters have, without restored slots.
    pub fn net_in_common(&self, other: &Self) -> Amount {
        let in_both = |slot: Slot| Some(slot.counted.since(slot.counted.since(self.find(&slot)?.counted)).net());
        other.slots().filter(|slot| !slot.is_restored).filter_map(in_both).sum()
    }

    /// Removes the slots for which `keep` returns false.
    pub fn retain(&mut self, keep: impl Fn(&Slot) -> bool) {
        if !self.slots().all(|slot| keep(&slot)) {
            self.0 = Slots::new(self.slots().filter(keep).collect());
        }
    }

    /// Assigns all slots to the given part of a window.
    pub fn move_to(&mut self, part: u64) {
        self.0 = Slots::new(self.slots().map(|slot| Slot { part, ..slot }).collect());
    }

    /// The grants minus the refunds in the given part of a window, without restored slots.
    pub fn net_in(&self, part: u64) -> Amount {
        self.slots().filter(|slot| slot.part == part && !slot.is_restored).map(|slot| slot.counted.net()).sum()
    }

    /// A counter without slots.
    pub fn empty() -> &'static Self {
        static EMPTY: LazyLock<Counter> = LazyLock::new(Counter::default);
        &EMPTY
    }
}

impl Slot {
    /// Returns the slot with `at` as the time of its last change.
    pub(crate) const fn changed(self, at: Instant) -> Self {
        Self { changed: (at.since_start().0 / TENTH.0) as u32, ..self }
    }

    /// When this node last changed the slot.
    pub(crate) const fn changed_at(&self) -> Instant {
        Instant::after_start(TENTH.times(self.changed as u64))
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (self.run, self.serial) == (other.run, other.serial)
    }
}

impl CmRDT for Counter {
    type Op = Slot;
    type Validation = Infallible;

    fn validate_op(&self, _: &Slot) -> Result<(), Infallible> {
        Ok(())
    }

    /// Keeps the larger of the known and the given counts.
    fn apply(&mut self, slot: Slot) {
        let Some(index) = self.slots().position(|known| known.is_same(&slot)) else { return self.0.push(slot) };
        let known = self.0.get(index);
        let counted = known.counted.plus(slot.counted.since(known.counted));
        self.0.set(index, Slot { counted, ..if slot.report >= known.report { slot } else { known } });
    }
}

impl CvRDT for Counter {
    type Validation = Infallible;

    fn validate_merge(&self, _: &Self) -> Result<(), Infallible> {
        Ok(())
    }

    fn merge(&mut self, other: Self) {
        if self.is_empty() {
            *self = other;
        } else {
            other.slots().for_each(|slot| self.apply(slot));
        }
    }
}

impl FromIterator<Slot> for Counter {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut counter = Self::default();
        slots.into_iter().for_each(|slot| counter.apply(slot));
        counter
    }
}

#[cfg(test)]
mod tests {
    use crdts::Dot;
    use crdts::pncounter::{Dir, Op, PNCounter};
    use proptest::prelude::*;

    use super::*;

    fn slots() -> impl Strategy<Value = Vec<Slot>> {
        let slot = (0..3u32, 0..2u32, 0..1000u64, 0..1000u64).prop_map(|(run, serial, granted, refunded)| Slot {
            run: RunIndex(run),
            serial,
            counted: Counted { granted, refunded },
            ..Slot::default()
        });
        proptest::collection::vec(slot, 1..20)
    }

    /// The slots of the merged counters, in a fixed order.
    fn merged(all: &[&[Slot]]) -> Vec<Slot> {
        let mut counter = Counter::default();
        all.iter().for_each(|slots| counter.merge(slots.iter().copied().collect()));
        let mut slots: Vec<Slot> = counter.slots().collect();
        slots.sort_by_key(|slot| (slot.run, slot.serial));
        slots
    }

    proptest! {
        #[test]
        fn merge_is_commutative_associative_and_idempotent(a in slots(), b in slots(), c in slots()) {
            prop_assert_eq!(merged(&[&a, &b]), merged(&[&b, &a]));
            prop_assert_eq!(merged(&[&merged(&[&a, &b]), &c]), merged(&[&a, &merged(&[&b, &c])]));
            prop_assert_eq!(merged(&[&a, &a]), merged(&[&a]));
        }

        /// The model is the PN-counter of the crate `crdts`.
        #[test]
        fn reordered_and_repeated_slots_end_with_the_value_of_a_pn_counter(
            slots in slots(), order in proptest::collection::vec(0..1000usize, 1..60),
        ) {
            let mut model = PNCounter::new();
            for Slot { run, serial, counted, .. } in &slots {
                model.apply(Op { dot: Dot::new((*run, *serial), counted.granted), dir: Dir::Pos });
                model.apply(Op { dot: Dot::new((*run, *serial), counted.refunded), dir: Dir::Neg });
            }
            let (mut counter, mut increases) = (Counter::default(), Amount::ZERO);
            for slot in order.iter().map(|i| i % slots.len()).chain(0..slots.len()).map(|i| slots[i]) {
                let known = counter.find(&slot).map(|known| known.counted).unwrap_or_default();
                increases += slot.counted.since(known).net();
                counter.apply(slot);
            }
            prop_assert_eq!(counter.net_in(0).floor().to_string(), model.read().to_string());
            prop_assert_eq!(increases, counter.net_in(0));
        }
    }
}
