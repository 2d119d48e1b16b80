//! Moves a key's counts from one table to another. The counts come from the copy that a joining node receives, from the
//! table that the joining node had before, or from a snapshot.

use std::sync::Arc;

use crdts::CvRDT as _;

use super::lapse::in_same_time;
use super::level::Use;
use super::{Entry, Flag, Timing};
use crate::cluster::wire::Copied;
use crate::crdt::reset::Reset;
use crate::crdt::{Cell, Counted, Pending};
use crate::metering::Numbered;
use crate::model::algorithm::Gauge;
use crate::model::algorithm::usage::Reading;
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now};

impl Entry {
    /// Copies the key's level, cells and last reset for a joining node. This node must have reported all its own grants
    /// and refunds.
    pub fn copy(&self, now: Now) -> Copied {
        // an announcement may be pending, but it has no tokens, and the copy has the key's name and moves too
        debug_assert!(self.pending().all(|pending| pending.counted == Counted::default()));
        let mut level = Reading::of(&self.level, &self.rule, now);
        if let Some(used) = level.uses.first_mut() {
            // The level includes tokens of ended stays. Those stays are copied separately, so leave their tokens out
            // here.
            *used -= self.periods().carried();
        }
        if let Some(lapse) = self.lapse() {
            level.part = lapse.at.since(now.at).as_millis_ceil();
            level.uses = vec![Amount::ZERO, lapse.tokens];
        }

        Copied {
            level,
            reset: self.reset().copy(&self.rule, now),
            cells: self.counter().cells().map(|cell| Cell { changed: 0, ..cell }).collect(),
        }
    }

    /// Installs the state that a member has copied for this joining node. The entry must have the member's rule.
    ///
    /// This node's own unreported grants and refunds are applied again on top of the copy.
    pub fn install(&mut self, copied: &Copied, stage: Nanos, now: Now) {
        let own: Vec<_> = self.pending().collect();
        self.unreported = 0;
        if let Some(cold) = self.cold_if_any() {
            cold.pending.clear();
        }
        self.level = copied.level.gauge(&self.rule, now);
        let lapsing = copied.level.uses.get(1).copied().unwrap_or_default();
        self.restore_lapse(lapsing, Nanos::from_millis(1).times(copied.level.part), now);
        self.metered().edit_periods_only(|periods, _| periods.set_carried(Amount::ZERO));
        self.share_window();
        let cells = copied.cells.iter().map(|cell| cell.changed(now.at)).collect();
        self.shared.get_or_insert_default().counter.merge(cells);
        if let Some(reset) = copied.reset {
            self.cold_mut().reset = Reset::copied(reset, stage, now.at);
        }
        self.roll(now);
        self.metered().update_carried(Timing::Open, now);
        let rule = Arc::clone(&self.rule);
        for pending in own {
            self.count_again(pending, &rule, now);
        }
    }

    /// Sets the level to the level from a snapshot. The slice gets its share of the restored level.
    pub fn restore(&mut self, level: Gauge, now: Now) {
        self.slice.divide(&self.rule, now, self.slice.share(), level.clone());
        self.level = level;
        self.set_lapse(None);
    }

    /// The base usage, which comes from snapshots, imports and dropped cells. Returns the number of each part of the
    /// window that has some, with its tokens.
    pub fn bases(&mut self, now: Now) -> Vec<(u64, u64)> {
        let present = self.part();
        let parts = self.level.uses().1.len().max(1) as u64;
        let parts = (0..parts).filter_map(|ago| present.checked_sub(ago));
        parts
            .map(|part| (part, (self.base(part, now) - self.lapsing()).ceil()))
            .filter(|(_, tokens)| *tokens > 0)
            .collect()
    }

    /// The base usage in the row of `stay`.
    pub fn base_of_row(&mut self, stay: Numbered<'_>, now: Now) -> Amount {
        let row = self.periods().row_of(stay).period();
        if self.runs_in(row) { self.base(self.part(), now) } else { self.periods().base(row) }
    }

    /// Raises the base usage (from snapshots, imports and dropped cells) to `tokens`, and queues an update so that all
    /// members do the same. `part` is a part of the window under the rule `of`.
    pub(super) fn raise_base(&mut self, of: &Rule, part: u64, tokens: u64, now: Now) {
        let Some(part) = self.part_for(part, of, Counted::grant(tokens), now) else { return };
        let part = part.min(self.part());
        let cell = Cell { part, counted: Counted::grant(tokens), ..Cell::default() };
        let amount = self.beyond_base(&cell, now);
        if amount > Amount::ZERO {
            self.apply_earlier(part, amount, of, now);
            self.metered().pay_for_base(amount, now);
            if self.flags.has(Flag::Clustered) {
                self.add_pending(part, cell.counted, true);
            }
        }
    }

    /// Applies unreported tokens that this node had counted under the rule `of` in an earlier table, and queues them
    /// for its next report.
    ///
    /// Restored usage is not added. It only raises the base usage, because the table may have the same tokens already.
    pub fn count_again(&mut self, own: Pending, of: &Arc<Rule>, now: Now) {
        let stay = Numbered { rule: of, part: own.part };
        let has_peers = self.flags.has(Flag::Clustered);
        let is_in_running_row = self.runs_in(self.periods().row_of(stay).period());
        let raises_running_base = own.is_restored && is_in_running_row;
        if self.running().excludes(stay, now) && !raises_running_base {
            self.metered().edit_periods(now, |periods, running| periods.count_own(running, of, own, has_peers));
        } else if own.is_restored {
            self.raise_base(of, own.part, own.counted.granted, now);
        } else if let Some(part) = self.part_for(own.part, of, own.counted, now) {
            self.apply_earlier(part, own.counted.net(), of, now);
            self.add_pending(part, own.counted, false);
        }
    }

    /// Applies an `amount` that was counted under the rule `of`.
    fn apply_earlier(&mut self, part: u64, amount: Amount, of: &Rule, now: Now) {
        let lasting = self.missing(now) - self.lapsing();
        self.apply(Use { part, amount, floor: None }, Timing::Open, now);

        let are_buckets = !of.algorithm().windowed() && !self.rule.algorithm().windowed();
        if are_buckets && of.rate() != self.rule.rate() {
            self.let_rest_lapse(lasting + in_same_time(amount, of, &self.rule), now);
        }
    }
}
