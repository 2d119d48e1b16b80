//! A report, for one key: writes this node's new grants and refunds to its cells of the PN-counter.

use crdts::CmRDT as _;

use super::{Entry, Flag};
use crate::crdt::{Cell, CellUpdate, Counted, Pending, Reporter};
use crate::model::amount::Amount;
use crate::model::pace::{HOLD_BACK_FOR, REPORT_ALL_EVERY};
use crate::model::time::{Instant, Now};

impl Entry {
    /// Whether this node has to remember its new grants and refunds, because it has peers or a central store to report
    /// them to.
    pub(super) fn keeps_pending(&self) -> bool {
        self.flags.has(Flag::Clustered) || self.account().is_some()
    }

    /// This node's grants and refunds that it has not yet added to its cells and reported.
    pub fn pending(&self) -> impl Iterator<Item = Pending> + Clone {
        let counted = Counted::grant(self.unreported.into());
        let last = (self.unreported > 0).then_some(Pending { part: self.part(), counted, is_restored: false });
        self.cold().into_iter().flat_map(|cold| cold.pending.iter().copied()).chain(last)
    }

    /// The sum of this node's unreported grants and refunds, without usage that was restored or imported.
    pub fn unreported(&self) -> Counted {
        self.pending().filter(|pending| !pending.is_restored).fold(Counted::default(), |sum, p| sum.plus(p.counted))
    }

    pub(super) fn add_pending(&mut self, part: u64, counted: Counted, is_restored: bool) {
        let all = &mut self.cold_mut().pending;
        let can_take_them = |pending: &&mut Pending| pending.part == part && !pending.is_restored && !is_restored;
        match all.iter_mut().find(can_take_them) {
            Some(pending) => pending.counted = pending.counted.plus(counted),
            None => all.push(Pending { part, counted, is_restored }),
        }
    }

    /// Drops the unreported grants of a bucket if both the slice and the level are full again. Reporting them would
    /// then change nothing at the peers.
    ///
    /// A full slice alone is not enough. While the level is not full, these grants have used a part of its refill. A
    /// peer's level would refill too fast without them, and a recount would hand out the difference.
    pub fn drop_refilled(&mut self, now: Now) {
        if self.has_only_grants() && self.is_full(now) {
            self.unreported = 0;
        }
    }

    /// Whether a bucket has so few unreported grants that its slice soon refills them, and lacks no other tokens. Their
    /// report can then wait, because [`Self::drop_refilled`] is likely to make it unnecessary.
    pub fn is_barely_used(&self, members: u16, now: Now) -> bool {
        let unreported = Amount::tokens(self.unreported.into());
        if !self.has_only_grants() || !unreported.covers(self.missing(now)) {
            return false;
        }

        let refill_within = |time| self.rule.fill().refilled(self.capacity(), time);
        if self.rule.is_slow() {
            let missing_in_slice = self.capacity() - self.levels(now).own;
            self.may_hold_back(members) && refill_within(HOLD_BACK_FOR).covers(missing_in_slice)
        } else {
            refill_within(REPORT_ALL_EVERY).covers(unreported)
        }
    }

    /// Whether a slow bucket's unreported grants are so few that one of that many `members` may hold them back.
    ///
    /// A key that Redis has counted holds none back, because Redis's count is corrected by the cluster's.
    pub fn may_hold_back(&self, members: u16) -> bool {
        self.rule.may_hold_back(self.unreported.into(), members) && self.has_only_grants() && self.account().is_none()
    }

    /// Whether the entry is a bucket with unreported grants that may be dropped once they are refilled, and has nothing
    /// else to report.
    ///
    /// That excludes the accuracy `gossip`, where each node refills at the whole rate, so that a full bucket here says
    /// nothing about the whole limit. It also excludes a bucket with refunds, because the peers would apply a refund
    /// without the grants that it cancels. And the grants of a key with several windows still count in the others.
    fn has_only_grants(&self) -> bool {
        let has_more =
            self.has_history() || self.has_parked() || self.cold().is_some_and(|cold| !cold.pending.is_empty());
        let has_refunds = || self.counter().has_refunds();
        let is_sliced_bucket = self.rule.is_sliced() && !self.rule.algorithm().windowed();
        self.unreported > 0 && is_sliced_bucket && !has_more && !has_refunds()
    }

    /// Adds this node's unreported grants and refunds to its cells, and passes an update for each changed cell to
    /// `send`.
    pub fn report(&mut self, reporter: &mut Reporter<'_>, now: Now, mut send: impl FnMut(&Self, CellUpdate)) {
        let last = if self.unreported > 0 { self.pending().last() } else { None };
        self.unreported = 0;
        let cold = self.shared.as_mut().and_then(|shared| shared.cold.as_mut());
        let earlier = cold.map(|cold| std::mem::take(&mut cold.pending)).unwrap_or_default();
        for Pending { part, counted, is_restored } in earlier.into_iter().chain(last) {
            let shared = self.shared.get_or_insert_default();
            let begins_cell = is_restored || std::mem::take(&mut shared.begins_cell) || reporter.has_left;
            let is_own = |cell: &Cell| cell.run == reporter.run && cell.part == part && !cell.is_restored;
            let known = if begins_cell { None } else { shared.counter.cells().rfind(is_own) };
            let cell = known.unwrap_or_else(|| reporter.new_cell(part, is_restored));
            let cell = Cell { counted: cell.counted.plus(counted), report: reporter.report, ..cell }.changed(now.at);
            shared.counter.apply(cell);
            let unheard = if shared.reported >= reporter.heard { shared.unheard } else { 0 };
            let granted = if is_restored { 0 } else { u32::try_from(counted.granted).unwrap_or(u32::MAX) };
            shared.unheard = unheard.saturating_add(granted);
            shared.reported = now.at;
            let count = CellUpdate { increase: Some(counted), ..self.update_of(&cell, now) };
            if let Some(cold) = self.cold_if_any() {
                cold.reset.note_carrier(&count);
            }
            send(self, count);
        }
    }

    /// Whether the PN-counter has more cells than the one that this node may have made.
    pub fn has_cells_of_peers(&self) -> bool {
        let has_reported = self.shared.as_ref().is_some_and(|shared| shared.reported != Instant::START);
        self.counter().cells().count() > usize::from(has_reported)
    }

    /// Builds the update that carries the cell `cell` to a peer that may have missed earlier reports.
    pub fn update_of(&self, cell: &Cell, now: Now) -> CellUpdate {
        let cell = Cell { changed: 0, ..*cell };
        CellUpdate {
            cell,
            increase: None,
            missing: (self.missing_before_refunds(now) - self.lapsing()).max(Amount::ZERO),
            reset: self.reset().mark_to_send(now.at),
        }
    }

    /// The tokens that the key lacks of its whole limit. Under a slow limit, refunded tokens are still included. See
    /// [`CellUpdate::missing`].
    pub fn missing_before_refunds(&self, now: Now) -> Amount {
        if !self.rule.is_slow() {
            return self.missing(now);
        }
        let refunds = self.counter().cells().map(|cell| cell.counted.refunded);
        self.missing(now) + refunds.map(Amount::tokens).sum()
    }
}
