//! What only the entry of a metered key does: it tells peers its text and plan, and takes top-ups and imported usage.

use super::{Entry, Flag};
use crate::amount::Amount;
use crate::counts::Counted;
use crate::limit::Period;
use crate::metering::Row;
use crate::time::Now;
use crate::wire::Name;

impl Entry {
    /// Whether the entry has usage that is kept for billing.
    pub fn is_billed(&self) -> bool {
        self.rule.is_metered() || !self.periods().ended().is_empty()
    }

    /// The rows of a metered key, the newest first. None of them is marked as final.
    pub fn rows(&self, now: Now) -> Vec<Row> {
        self.periods().rows(&self.running_stay(), now)
    }

    /// The name of a metered key. `None` for any other key, or if the text is unknown.
    pub fn name(&self) -> Option<Name> {
        let text = self.text.as_ref().filter(|_| self.is_billed())?.to_string();
        Some(Name { text, named_at: self.named_at(), moves: Vec::new() })
    }

    /// Makes the next report tell the peers the key's name and its moves. The caller must list the key for a report.
    pub fn rename(&mut self) {
        if self.flags.has(Flag::Clustered) {
            self.flags.set(Flag::Renamed, true);
            // only a count reaches a peer that has missed the report
            self.add_pending(self.part(), Counted::default(), false);
        }
    }

    /// See [`Name::named_at`].
    pub fn named_at(&self) -> u64 {
        self.cold().map_or(0, |cold| cold.named_at)
    }

    pub fn set_named_at(&mut self, wall: u64) {
        if wall != self.named_at() {
            self.cold_mut().named_at = wall;
        }
    }

    /// Gives the row of `period` a top-up of `tokens`. Returns whether that changes anything.
    pub fn top_up(&mut self, tokens: u64, period: Period, now: Now) -> bool {
        let has_changed_row = self.edit_periods_only(|periods, _| periods.top_up(period, tokens));
        let rule = self.rule.with_extra(tokens);
        if rule.extra() == self.rule.extra() || self.periods().row_of(self.running()).period() != period {
            return has_changed_row;
        }
        self.convert(rule, now);
        // peers that had nothing to give have more tokens now
        self.shared.iter_mut().flat_map(|shared| &mut shared.search).for_each(|search| search.forget_results());
        true
    }

    /// Raises the running period's usage to `used`. Returns false if it is that high already.
    ///
    /// The difference is counted like usage from a snapshot. So if two nodes raise the usage at the same time, only the
    /// higher result counts.
    pub fn raise(&mut self, used: u64, now: Now) -> bool {
        let (lacking, part) = (Amount::tokens(used) - self.missing(now), self.part());
        if lacking <= Amount::ZERO {
            return false;
        }
        let (base, rule) = (self.base(part, now) + lacking, std::sync::Arc::clone(&self.rule));
        self.raise_base(&rule, part, base.ceil(), now);
        self.edit_account(|account, granted| account.note_raised(used, lacking, granted));
        true
    }
}
