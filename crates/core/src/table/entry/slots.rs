//! The level of a concurrency limit, which follows from its leases.

use super::Entry;
use crate::model::amount::Amount;
use crate::model::time::Now;

impl Entry {
    /// Counts the grant of a lease for `cost` slots.
    pub fn grant_slots(&mut self, cost: u64, now: Now) {
        self.note_granted(cost);
        // a closed slice is not recomputed from the leases, so the cost is taken from the slice here
        let own = self.levels(now).own;
        self.slice.spend(&self.rule, now, own, Amount::tokens(cost));
    }

    /// Sets the level of a concurrency limit to the whole limit minus the `held` tokens of all leases.
    ///
    /// If `paid` is given, also sets the slice to its capacity minus `paid`, which is this node's part of the held
    /// tokens.
    pub fn set_held(&mut self, held: Amount, paid: Option<Amount>, now: Now) {
        let whole = self.rule.whole();
        self.level.set(&self.rule, whole, now, whole - held);
        if let Some(paid) = paid {
            self.slice.set_level(&self.rule, now, self.capacity() - paid);
        }
    }
}
