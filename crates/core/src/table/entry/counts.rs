//! A key's PN-counter: its base usage, this node's refunds, and when its cells can be dropped.
//!
//! A *cell* holds the totals of one run, and an *update* (`CellUpdate`) carries a cell to a peer. *Base usage* is
//! the usage that comes from snapshots, imports and dropped cells. [`crate::crdt`] defines these terms.

use super::level::Use;
use super::{Entry, Flag, Timing};
use crate::crdt::{Cell, Counted, Counter, Runs};
use crate::metering::Numbered;
use crate::model::amount::Amount;
use crate::model::time::Now;

impl Entry {
    /// The key's PN-counter for the running window or bucket. The cells of ended periods are in [`Self::periods`].
    pub fn counter(&self) -> &Counter {
        self.shared.as_ref().map_or_else(|| Counter::empty(), |shared| &shared.counter)
    }

    /// See [`Counter::mark_saved`].
    pub fn mark_cells_saved(&mut self, are_saved: bool) {
        if let Some(shared) = &mut self.shared {
            shared.counter.mark_saved(are_saved);
        }
    }

    /// Whether this node has counted tokens in any period that are in no cell yet.
    pub fn has_unreported(&self) -> bool {
        self.unreported() != Counted::default()
            || self.periods().ended().iter().any(|ended| !ended.pending().is_empty())
    }

    /// The tokens that are missing from the whole limit, according to the counts.
    pub fn missing(&self, now: Now) -> Amount {
        self.rule.whole() - self.level.level(&self.rule, self.rule.whole(), now)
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
            carried = self.metered().edit_periods_only(|periods, _| periods.refund(&own, of, tokens, has_peers, now));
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
                // A peer's full bucket would discard a refund that is reported before its grants.
                let granted = if self.rule.algorithm().windowed() { 0 } else { std::mem::take(&mut self.unreported) };
                self.add_pending(part, Counted { granted: granted.into(), refunded: own }, false);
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

    /// Adds to [`Self::granted`], and takes no tokens.
    pub const fn note_granted(&mut self, tokens: u64) {
        self.granted = self.granted.saturating_add(tokens);
    }

    /// Notes that a node without peers has banned the key.
    pub(crate) fn note_ban(&mut self) {
        self.cold_mut().granted_at_ban = self.granted;
        self.cold_mut().has_grant_at_store = false;
    }

    /// Whether a node without peers has seen a grant since [`Self::note_ban`], or else since the entry was made.
    pub(crate) fn has_granted_since_ban(&self) -> bool {
        let has_own_grant = self.granted > self.cold().map_or(0, |cold| cold.granted_at_ban);
        has_own_grant || self.cold().is_some_and(|cold| cold.has_grant_at_store)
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
            self.metered().edit_periods_only(|periods, _| periods.retain_cells(|_, cell| keep(cell)));
        }
    }

    /// Whether the entry may be dropped once the key is full, as far as replication is concerned. Nothing is left to
    /// report, and no node will need its cells or its last reset.
    pub fn is_counted(&self, runs: &Runs, now: Now) -> bool {
        // Under a slow limit, a cell with refunds is kept for one window. Without the cell, an update that repeats the
        // refunded grant would look like a new grant.
        let is_recent = |cell: &Cell| self.rule.is_slow() && now.at.since(cell.changed_at()) < self.rule.window();
        let is_done = |cell: Cell| {
            let may_go = !self.rule.algorithm().windowed() || self.level.span().is_some() || self.has_parked();
            let has_recent_refunds = cell.counted.refunded > 0 && is_recent(&cell);
            runs.is_stable(&cell) && may_go && !has_recent_refunds
        };
        self.pending().next().is_none()
            && !self.reset().is_needed(&self.rule, now)
            && self.level.span().is_none_or(|span| span.is_past(&self.rule, now))
            && self.cold().is_none_or(|cold| cold.credit.tokens(now.at) == Amount::ZERO)
            && self.counter().cells().all(is_done)
    }
}
