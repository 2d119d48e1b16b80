//! A merge, for one key: applies the grants and refunds in a peer's cell to the PN-counter and to the level.

use std::sync::Arc;

use crdts::CmRDT as _;

use super::level::{Use, error_max};
use super::{Entry, Timing};
use crate::crdt::{Cell, CellUpdate, Counted};
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::Now;

/// An update is ignored if its part of the window is more than this many parts in the future, because the sender's
/// clock must be wrong.
const PARTS_AHEAD_MAX: u64 = 32;

/// A peer's update, with what this node knows of its sender.
#[derive(Clone, Copy, Debug)]
pub struct Received {
    pub update: CellUpdate,
    /// The tokens that the update leaves out of [`CellUpdate::missing`], if the sender has said so.
    pub lapsing: Amount,
    /// This node has all reports of the cell's run up to this number.
    pub complete: u64,
    pub timing: Timing,
    /// How many nodes may have granted beyond their slices.
    pub debtors: u16,
    /// Whether the sender is on another side of a takeover. Its grants may then have piled up during a partition. Most were
    /// refilled long ago, so its own level says more.
    pub is_from_other_side: bool,
}

impl Entry {
    /// Applies an update from another run to the PN-counter and to the level.
    ///
    /// An update for a part of the window that has expired counts only in the parked windows.
    /// One for a future part changes the level only when that part begins.
    pub fn merge(&mut self, received: &Received, peers_rule: &Arc<Rule>, now: Now) {
        let Received { ref update, lapsing, complete, timing, .. } = *received;
        if let Some(cold) = self.cold_if_any() {
            cold.reset.note_carrier(update);
        }

        let is_next_report = update.cell.report == complete.wrapping_add(1);
        let increase = if is_next_report { update.increase } else { None };
        // only a metered key keeps ended periods
        if self.metered().merge_if_ended(&update.cell, increase, peers_rule, timing, now) {
            return;
        }

        let Some(part) = self.live_part_for(&update.cell, peers_rule, now) else {
            return self.merge_late(received, increase, peers_rule, now);
        };
        // the counts are now newer than any level from a central store
        self.forget_stored();

        let cell = Cell { part, ..update.cell }.changed(now.at);
        let known = self.counter().find(&cell).map(|known| known.counted);
        let amount = self.added_by(&cell, known, increase, update.missing + lapsing, now);
        debug_assert!(
            amount == Amount::ZERO || known.is_none_or(|known| !known.includes(cell.counted)),
            "counts that are known already take no tokens"
        );

        self.put_cell(cell, known.is_none(), complete);
        self.note_count_in_search(amount, now.at);

        if part > self.part() {
            return;
        }
        if self.rule.algorithm().windowed() {
            self.apply(Use { part, amount, floor: None }, timing, now);
        } else {
            self.merge_into_bucket(amount, received, peers_rule, now);
        }
        if cell.is_restored {
            self.metered().pay_for_base(amount, now);
        }
    }

    /// Applies an update whose part is not live here to the parked windows, if the key has any.
    #[inline(never)]
    fn merge_late(&mut self, received: &Received, increase: Option<Counted>, peers_rule: &Rule, now: Now) {
        let cell = received.update.cell.changed(now.at);
        let Some(end) = self.end_of_late_part(cell.part, peers_rule, now).filter(|_| !cell.is_restored) else { return };

        let known = self.counter().find(&cell).map(|known| known.counted);
        let amount = self.added_by(&cell, known, increase, received.update.missing, now);
        self.put_cell(cell, known.is_none(), received.complete);
        self.count_in_parked_levels(amount, end, now);
    }

    /// The part of this entry's window to which a peer's `cell` belongs. `None` if that part has expired, or lies too far
    /// ahead.
    #[inline]
    fn live_part_for(&mut self, cell: &Cell, peers_rule: &Rule, now: Now) -> Option<u64> {
        let part = self.part_for(cell.part, peers_rule, cell.counted, now)?;
        let present = self.part();
        let has_expired = part <= present && self.rule.algorithm().windowed() && self.level.used_in(part).is_none();
        (!has_expired && part <= present.saturating_add(PARTS_AHEAD_MAX)).then_some(part)
    }

    /// The tokens that a `cell` adds to the usage. `known` is this node's version of the cell, `increase` is what the cell has
    /// gained in its last report, and `missing` is what the sender's bucket lacks.
    #[inline]
    fn added_by(
        &mut self,
        cell: &Cell,
        known: Option<Counted>,
        increase: Option<Counted>,
        missing: Amount,
        now: Now,
    ) -> Amount {
        match (known, increase) {
            (Some(_), _) if cell.is_restored => Amount::ZERO,
            (None, _) if cell.is_restored => self.beyond_base(cell, now),
            (Some(known), _) => cell.counted.since(known).net(),
            (None, Some(increase)) => increase.net(),
            (None, None) if self.rule.algorithm().windowed() => cell.counted.net(),
            // This node may have applied the cell's earlier grants, and dropped the key once they were refilled. So as
            // not to apply them twice, take no more than the sender says is missing, plus a tolerance.
            (None, None) => cell.counted.net().min(missing + error_max(&self.rule)),
        }
    }

    /// Puts a `cell` into the PN-counter. This node has all reports of its run up to the number `complete`.
    #[inline]
    fn put_cell(&mut self, cell: Cell, is_new: bool, complete: u64) {
        let counter = &mut self.shared.get_or_insert_default().counter;
        if is_new && !self.rule.algorithm().windowed() {
            // A new cell shows that its run has dropped the key in between. The run's earlier cells won't change again,
            // so those whose reports are complete here can go.
            counter.retain(|old| old.run != cell.run || old.report > complete);
        }
        counter.apply(cell);
        debug_assert!(
            counter.find(&cell).is_some_and(|merged| merged.counted.includes(cell.counted)),
            "a merge keeps all counts of the update"
        );
    }

    /// Subtracts the `amount` that an update adds from a bucket's level.
    #[inline]
    fn merge_into_bucket(&mut self, amount: Amount, received: &Received, peers_rule: &Rule, now: Now) {
        let Received { ref update, timing, debtors, is_from_other_side, .. } = *received;
        let used = Use::of_bucket(self.after_credit(amount, now), update, &self.rule, peers_rule, debtors);

        let floor =
            used.floor.map(|usual| if is_from_other_side { peers_rule.whole() - update.missing } else { usual });
        // the floor follows from the peer's level, which comes without the tokens that will lapse
        let floor = floor.map(|floor| floor - self.lapsing());
        let floor = if self.was_parked(now) { None } else { floor };
        self.apply(Use { floor, ..used }, timing, now);
        self.follow_lapse_of_peer(update, peers_rule, used.amount, now);
    }
}
