//! A key's PN-counter: reports this node's grants and refunds, and takes in those of other runs.
//!
//! A *cell* holds the totals of one run, and an *update* (`CellUpdate`) carries a cell to a peer. *Base usage* is
//! the usage that comes from snapshots, imports and dropped cells. [`crate::crdt`] defines these terms.

use std::sync::Arc;

use crdts::CmRDT as _;

use super::level::{Use, error_max};
use super::{Entry, Flag, Timing};
use crate::crdt::{Cell, CellUpdate, Counted, Counter, Pending, Reporter, Runs};
use crate::metering::Numbered;
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now};

/// An update is ignored if its part of the window is more than this many parts in the future, because the sender's
/// clock must be wrong.
const PARTS_AHEAD_MAX: u64 = 32;

impl Entry {
    /// The key's PN-counter for the running window or bucket. The cells of ended periods are in [`Self::periods`].
    pub fn counter(&self) -> &Counter {
        self.shared.as_ref().map_or_else(|| Counter::empty(), |shared| &shared.counter)
    }

    /// Whether this node has to remember its new grants and refunds, because it has peers or a central store to report
    /// them to.
    pub(super) fn keeps_pending(&self) -> bool {
        self.flags.has(Flag::Clustered) || self.cold().is_some_and(|cold| cold.account.is_some())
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

    /// Whether a bucket has so few unreported grants that its slice refills them within `time`, and lacks no other
    /// tokens. Their report can then wait, because [`Self::drop_refilled`] is likely to make it unnecessary.
    pub fn is_barely_used(&self, time: Nanos, now: Now) -> bool {
        let unreported = Amount::tokens(self.unreported.into());
        self.has_only_grants()
            && unreported.covers(self.missing(now))
            && self.rule.fill().refilled(self.capacity(), time).covers(unreported)
    }

    /// Whether the entry is a bucket with unreported grants that may be dropped once they are refilled, and has nothing
    /// else to report.
    ///
    /// That excludes the accuracy `gossip`, where each node refills at the whole rate, so that a full bucket here says
    /// nothing about the whole limit. It also excludes a bucket with refunds, because the peers would apply a refund
    /// without the grants that it cancels.
    fn has_only_grants(&self) -> bool {
        let has_more = self.has_history() || self.cold().is_some_and(|cold| !cold.pending.is_empty());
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
            let begins_cell = is_restored || self.flags.set(Flag::BeginsCell, false) || reporter.has_left;
            let shared = self.shared.get_or_insert_default();
            let is_own = |cell: &Cell| cell.run == reporter.run && cell.part == part && !cell.is_restored;
            let known = if begins_cell { None } else { shared.counter.cells().rfind(is_own) };
            let cell = known.unwrap_or_else(|| reporter.new_cell(part, is_restored));
            let cell = Cell { counted: cell.counted.plus(counted), report: reporter.report, ..cell }.changed(now.at);
            shared.counter.apply(cell);
            let unheard = if shared.reported >= reporter.heard { shared.unheard } else { 0 };
            let granted = if is_restored { 0 } else { u32::try_from(counted.granted).unwrap_or(u32::MAX) };
            shared.unheard = unheard.saturating_add(granted);
            shared.reported = now.at;
            let count = CellUpdate { increase: Some(counted), ..self.count_of(&cell, now) };
            if let Some(cold) = self.cold_if_any() {
                cold.reset.note_carrier(&count);
            }
            send(self, count);
        }
    }

    /// Builds the update that carries the cell `cell` to a peer that may have missed earlier reports.
    pub fn count_of(&self, cell: &Cell, now: Now) -> CellUpdate {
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

    /// The tokens that are missing from the whole limit, according to the counts.
    pub fn missing(&self, now: Now) -> Amount {
        self.rule.whole() - self.level.level(&self.rule, self.rule.whole(), now)
    }

    /// Applies an update from another run to the PN-counter and to the level.
    ///
    /// `of` is the rule that the sender has for the key. This node has all reports of the other run up to the number
    /// `complete`.
    ///
    /// An update for a part of the window that has expired is ignored, unless it is kept for billing. One for a future
    /// part changes the level only when that part begins. An update for the running stay that is not ignored also drops
    /// a central store's level.
    pub fn count(&mut self, count: &CellUpdate, of: &Arc<Rule>, complete: u64, timing: Timing, members: u16, now: Now) {
        if let Some(cold) = self.cold_if_any() {
            cold.reset.note_carrier(count);
        }

        let is_next_report = count.cell.report == complete.wrapping_add(1);
        let increase = if is_next_report { count.increase } else { None };
        if let Some((rule, part)) = self.stay_for_cell(of, &count.cell, now) {
            return self.count_in_stay(Numbered { rule: &rule, part }, count.cell, increase, timing, now);
        }

        let Some(part) = self.part_for(count.cell.part, of, count.cell.counted, now) else { return };
        let present = self.part();
        let is_bucket = !self.rule.algorithm().windowed();
        let has_expired = part <= present && !is_bucket && self.level.used_in(part).is_none();
        if has_expired || part > present.saturating_add(PARTS_AHEAD_MAX) {
            return;
        }

        self.forget_stored();
        let cell = Cell { part, ..count.cell }.changed(now.at);
        let known = self.counter().find(&cell).map(|known| known.counted);
        let amount = match (known, increase) {
            (Some(_), _) if cell.is_restored => Amount::ZERO,
            (None, _) if cell.is_restored => self.beyond_base(&cell, now),
            (Some(known), _) => cell.counted.since(known).net(),
            (None, Some(increase)) => increase.net(),
            // This node may have applied the cell's earlier grants, and dropped the key once they were refilled. So as
            // not to apply them twice, take no more than the sender says is missing, plus a tolerance.
            (None, None) if is_bucket => cell.counted.net().min(count.missing + error_max(&self.rule)),
            (None, None) => cell.counted.net(),
        };

        let counter = &mut self.shared.get_or_insert_default().counter;
        if is_bucket && known.is_none() {
            // A new cell shows that its run has dropped the key in between. The run's earlier cells won't change again,
            // so those whose reports are complete here can go.
            counter.retain(|old| old.run != cell.run || old.report > complete);
        }
        counter.apply(cell);
        self.note_count_in_search(amount, now.at);

        if part <= present {
            if is_bucket {
                let used = Use::of_bucket(self.after_credit(amount, now), count, &self.rule, of, members);
                // the floor follows from the peer's level, which comes without the tokens that will lapse
                let floor = used.floor.map(|floor| floor - self.lapsing());
                self.apply(Use { floor, ..used }, timing, now);
                self.follow_lapse_of_peer(count, of, used.amount, now);
            } else {
                self.apply(Use { part, amount, floor: None }, timing, now);
            }
            if cell.is_restored {
                self.pay_for_base(amount, now);
            }
        }
    }

    /// Applies a cell that belongs to another period or stay than the running one. It is kept for billing even if the
    /// sender's clock was wrong, unless its period lies beyond the range of the clock.
    fn count_in_stay(&mut self, of: Numbered<'_>, cell: Cell, increase: Option<Counted>, timing: Timing, now: Now) {
        let used = self.missing(now);
        if of.period().ends < u64::MAX {
            self.edit_periods_only(|periods, running| {
                periods.count(running, of, cell, increase);
                periods.note_foreign(running, of, now);
            });
        }
        self.update_carried(timing, now);
        let added = self.missing(now) - used;
        if cell.is_restored && added > Amount::ZERO {
            self.pay_for_base(added, now);
        }
    }

    /// Makes this node's slice pay its share of `amount`, which an import or a snapshot has added to a metered key's
    /// usage. No node has granted those tokens, so no slice has paid for them yet.
    pub(super) fn pay_for_base(&mut self, amount: Amount, now: Now) {
        if self.rule.is_metered() {
            self.slice.pay(&self.rule, now, self.slice.part_of(amount));
        }
    }

    /// How many tokens a cell that was restored from a snapshot adds. It may state usage that this node has already, so
    /// it adds only what exceeds the base usage of its part of the window.
    pub(super) fn beyond_base(&mut self, cell: &Cell, now: Now) -> Amount {
        let base = self.base(cell.part, now);
        if cell.counted.granted > base.ceil() { cell.counted.net() - base } else { Amount::ZERO }
    }

    /// The base usage of a part of the window: the tokens that come from snapshots, imports and dropped cells. It is
    /// what remains of the usage without the grants in the PN-counter and the unreported ones.
    pub(super) fn base(&mut self, part: u64, now: Now) -> Amount {
        let used = self.level.used_in(part).copied().unwrap_or_else(|| self.missing(now));
        let own = self.pending().filter(|pending| pending.part == part && !pending.is_restored);
        let counted = self.counter().net_in(part);
        let base = used - self.periods().carried() - counted - own.map(|pending| pending.counted.net()).sum();
        let has_rows = self.has_history() && self.rule.is_metered();
        let ended_base = if has_rows { self.periods().base(self.running().period()) } else { Amount::ZERO };
        (base + ended_base).max(Amount::ZERO)
    }

    /// Applies a refund of up to `most` tokens to the level and to the counts, but not to the slice. Returns the number
    /// of tokens refunded, which is no more than the key has used.
    ///
    /// `of` is the part of the window in which the tokens were granted, if that is known. A sliding window then refunds
    /// no tokens that were used later.
    pub fn count_refund(&mut self, of: Option<Numbered<'_>>, most: u64, timing: Timing, now: Now) -> u64 {
        let newest = of.filter(|of| self.rule.has_same_parts(of.rule)).map_or(u64::MAX, |of| of.part);
        let missing = self.missing(now).max(self.rule.whole() - self.levels(now).total);
        let tokens = most.min(missing.ceil());
        let present = self.part();
        if self.stored().is_some() && !self.rule.algorithm().windowed() {
            // The central store's level includes grants of silent peers, which this node's own level lacks. What does
            // not fit into that level is kept as credit, and cancels those grants when they are reported.
            self.after_credit(-Amount::tokens(tokens), now);
        }

        let mut carried = 0;
        if self.periods().carried() > Amount::ZERO {
            let own = self.running_stay();
            let has_peers = self.flags.has(Flag::Clustered);
            carried = self.edit_periods_only(|periods, _| periods.refund(&own, of, tokens, has_peers, now));
        }

        // a window refunds the most recently used tokens first
        let uses = self.level.uses().1.iter().zip(0..).map(|(used, ago)| (present.wrapping_sub(ago), used.ceil()));
        let newest = if self.level.uses().1.len() > 1 { newest.min(present) } else { present };
        let later = usize::try_from(present - newest).unwrap_or(usize::MAX);
        let uses: Vec<(u64, u64)> = uses.skip(later).chain([(newest, tokens)]).collect();

        let mut left = tokens;
        for (part, used) in uses {
            let refunded = used.min(left);
            if refunded == 0 {
                continue;
            }
            left -= refunded;
            self.apply_own(Use { part, amount: -Amount::tokens(refunded), floor: None }, timing, now);
            let own = refunded.saturating_sub(carried);
            carried -= refunded - own;
            if self.keeps_pending() && own > 0 {
                self.add_pending(part, Counted { granted: 0, refunded: own }, false);
            }
        }

        self.add_refunded_alone(tokens);
        self.note_count_in_search(-Amount::tokens(tokens), now.at);
        tokens
    }

    /// What a node without peers has granted and refunded since the entry was made.
    pub fn counted_alone(&self) -> Counted {
        Counted { granted: self.granted, refunded: self.cold().map_or(0, |cold| cold.refunded) }
    }

    pub(super) fn add_refunded_alone(&mut self, tokens: u64) {
        if tokens > 0 && !self.flags.has(Flag::Clustered) {
            self.cold_mut().refunded = self.counted_alone().refunded.saturating_add(tokens);
        }
    }

    /// Assigns all cells and all unreported tokens to that part of the window.
    pub(super) fn convert_parts(&mut self, part: u64) {
        if let Some(shared) = &mut self.shared {
            shared.counter.move_to(part);
            if let Some(cold) = &mut shared.cold {
                for pending in &mut cold.pending {
                    pending.part = part;
                }
            }
        }
    }

    /// Drops the cells for which `keep` returns false, in the running period and in the ended ones. Their tokens stay
    /// in the usage.
    pub fn retain_cells(&mut self, keep: impl Fn(&Cell) -> bool) {
        if let Some(shared) = &mut self.shared {
            shared.counter.retain(&keep);
            self.edit_periods_only(|periods, _| periods.retain_cells(|_, cell| keep(cell)));
        }
    }

    /// Whether the entry may be dropped once the key is full, as far as replication is concerned. Nothing is left to
    /// report, and no node will need its cells or its last reset.
    pub fn is_counted(&self, runs: &Runs, now: Now) -> bool {
        // Under a slow limit, a cell with refunds is kept for one window. Without the cell, an update that repeats the
        // refunded grant would look like a new grant.
        let is_recent = |cell: &Cell| self.rule.is_slow() && now.at.since(cell.changed_at()) < self.rule.window();
        let is_done = |cell: Cell| {
            let may_go = !self.rule.algorithm().windowed() || self.level.span().is_some();
            let has_recent_refunds = cell.counted.refunded > 0 && is_recent(&cell);
            runs.is_stable(&cell) && may_go && !has_recent_refunds
        };
        self.pending().next().is_none()
            && !self.reset().is_needed(&self.rule, now)
            && self.level.span().is_none_or(|span| span.is_past(&self.rule, now))
            && self.credit(now) == Amount::ZERO
            && self.counter().cells().all(is_done)
    }
}
