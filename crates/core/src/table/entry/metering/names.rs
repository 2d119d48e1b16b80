//! What only the entry of a metered key does: it tells peers its text and plan, and takes top-ups and imported usage.
//!
//! Messages identify a key by its hash, but every node must be able to list a metered key. So peers also get its *name*
//! (`Name`), which has the key's text and the time at which its plan was chosen. [`crate::metering`] defines the other
//! terms.

use super::MeteredKey;
use crate::cluster::wire::Name;
use crate::crdt::Counted;
use crate::metering::Row;
use crate::model::amount::Amount;
use crate::model::limit::Period;
use crate::model::time::{Now, WallNanos};
use crate::table::entry::{Entry, Flag};

impl Entry {
    /// Whether the entry's usage is kept for billing: its rule is metered, or it still has ended stays. True for a
    /// metered key that has used nothing.
    pub fn is_billed(&self) -> bool {
        self.rule.is_metered() || !self.periods().ended().is_empty()
    }

    /// The usage of a metered key in each period that is listed, the newest first. None of the rows is marked as final.
    pub fn rows(&self, now: Now) -> Vec<Row> {
        self.periods().rows(&self.running_stay(), now, |_, _| {})
    }

    /// The message that tells peers a metered key's text, and when its plan was chosen. `None` for any other key, or if
    /// the text is unknown.
    pub fn name(&self) -> Option<Name> {
        if !self.is_billed() {
            return None;
        }
        let text = self.text.as_ref()?.to_string();
        Some(Name { text, named_at: self.named_at(), moves: Vec::new() })
    }

    /// The wall-clock time at which a request last switched the key to another plan, or 0. See [`Name::named_at`].
    pub fn named_at(&self) -> u64 {
        self.cold().map_or(0, |cold| cold.named_at)
    }
}

impl MeteredKey<'_> {
    /// Makes the next report tell the peers the key's text, plan and moves. The caller must list the key for a report.
    pub fn announce_name(&mut self) {
        if self.entry.flags.has(Flag::Clustered) {
            self.entry.flags.set(Flag::NameDue, true);
            // Also queue an update of zero tokens. A peer that misses this report catches up only on the keys whose
            // cells have changed.
            self.entry.add_pending(self.entry.part(), Counted::default(), false);
        }
    }

    pub fn set_named_at(&mut self, wall: WallNanos) {
        if wall != self.entry.named_at() {
            self.entry.cold_mut().named_at = wall;
        }
    }

    /// Gives the row of `period` a top-up of `tokens`. Returns whether that changes anything.
    pub fn top_up(&mut self, tokens: u64, period: Period, now: Now) -> bool {
        let has_changed_row = self.edit_periods_only(|periods, _| periods.top_up(period, tokens));
        let rule = self.entry.rule.with_extra(tokens);
        if rule.extra() == self.entry.rule.extra()
            || self.entry.periods().row_of(self.entry.running()).period() != period
        {
            return has_changed_row;
        }
        self.entry.convert(rule, now);
        // peers that had nothing to give have more tokens now
        self.entry.forget_search_results();
        true
    }

    /// Raises the running period's usage to `used`, for an import. Returns false if it is that high already.
    ///
    /// The difference is added to the base usage, like usage from a snapshot. Base usage is merged by taking the
    /// maximum. So if two nodes import at the same time, the higher result wins, and the two are not added up.
    pub fn raise(&mut self, used: u64, now: Now) -> bool {
        let lacking = Amount::tokens(used) - self.entry.missing(now);
        let part = self.entry.part();
        if lacking <= Amount::ZERO {
            return false;
        }
        let base = self.entry.base(part, now) + lacking;
        let rule = std::sync::Arc::clone(&self.entry.rule);
        self.entry.raise_base(&rule, part, base.ceil(), now);
        self.entry.edit_account(|account, granted| account.note_raised(used, lacking, granted));
        true
    }
}
