//! Saves and restores the provisional grants that have yet to be billed.

use super::Provisional;
use crate::model::decision::{Check, LimitRef};
use crate::model::time::{Now, WallNanos};
use crate::requests::provisional::ProvisionalGrants;

impl Provisional<'_> {
    /// Begins to keep what a disk needs. Billed grants are then kept until [`Self::forget_billed`].
    pub fn track_changes(&self) {
        self.0.provisional.lock().ledger.track_changes();
    }

    /// Takes in grants from the disk, in any order. Must follow the restore of the records and the counts.
    pub fn restore(&self, grants: &ProvisionalGrants, now: Now) {
        let state = &mut *self.0.provisional.lock();
        let limit = LimitRef::Named(&grants.limit).or_plan(grants.plan.as_deref());
        let rule = grants.key.as_ref().and_then(|key| self.metered_rule(limit, key, now));
        let cost = state.ledger.restore(grants.clone(), rule);

        if let Some(key) = &grants.key
            && now.wall < grants.ends
        {
            // the tokens of a limit that is gone are reported as lost when the node has joined
            let _ = self.charge_limiter(state, &Check { limit, key, cost, priority: "normal" }, now);
        }
    }

    /// Notes that the disk has lost an unknown part of the grants between two wall-clock times. The periods of that time
    /// then lack usage under each metered limit.
    pub fn note_damage(&self, from: WallNanos, until: WallNanos) {
        let ledger = &mut self.0.provisional.lock().ledger;
        for (_, limit) in self.0.limits().iter().filter(|(_, limit)| limit.rule().is_metered()) {
            let rule = limit.rule().for_counting();
            let rule = rule.as_ref().unwrap_or(limit.rule());
            ledger.add_loss(rule, 1, from);
            ledger.add_loss(rule, 0, until);
        }
    }

    /// The grants that have changed since the last call.
    #[must_use]
    pub fn take_unsaved(&self) -> Vec<ProvisionalGrants> {
        self.0.provisional.lock().ledger.take_unsaved()
    }

    /// All grants that the disk must have.
    #[must_use]
    pub fn all(&self) -> Vec<ProvisionalGrants> {
        self.0.provisional.lock().ledger.all()
    }

    /// How many of [all grants](Self::all) are billed. Once the usage that the node has now is on the disk, the caller
    /// passes this number to [`Self::forget_billed`].
    #[must_use]
    pub fn billed(&self) -> usize {
        self.0.provisional.lock().ledger.billed()
    }

    /// See [`Self::billed`].
    pub fn forget_billed(&self, billed: usize) {
        self.0.provisional.lock().ledger.forget_billed(billed);
    }
}
