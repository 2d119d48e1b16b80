//! Ends the running stay of a metered key when its calendar changes, and merges two counts of a key.
//!
//! A key's *calendar* says when its periods begin and end, and a *stay* is an unbroken time in one period.
//! [`crate::metering`] defines these terms, as well as *row*, *move* and *carry*.

use std::sync::Arc;

use super::MeteredKey;
use crate::metering::Numbered;
use crate::model::amount::Amount;
use crate::model::limit::{Rule, StayNumber};
use crate::model::time::{Now, WallNanos};
use crate::table::entry::{Entry, Flag, Timing};

impl Entry {
    /// Merges `other`, another count of the same key, into this entry. Returns whether a central store has to hear of
    /// the merge.
    ///
    /// This is needed when a change gives both counts the same period, for example when a daily plan of a monthly limit
    /// becomes monthly. `other` must already have a rule with the same periods as this entry. `tag` is the count tag
    /// that it had before.
    pub fn merge_count(&mut self, mut other: Self, tag: u64, now: Now) -> bool {
        let paid = other.slice.capacity(&other.rule) - other.slice.level(&other.rule, now);
        let used = other.missing(now);
        let extra = other.rule.extra().max(self.rule.extra());

        if other.rule.is_metered() {
            other.metered().end_stay();
        } else {
            if used > Amount::ZERO {
                self.begin_window(now);
            }
            // all usage of `other` goes into the current part, even if it was spread over the parts of a sliding window
            other.convert_parts(other.part());
            self.metered().add_running(&other.metered().take_running().with_used(used), now);
        }

        if other.rule.stay() > self.rule.stay() {
            self.metered().begin_stay(other.rule.stay(), now);
        }
        self.metered().edit_periods(now, |periods, running| periods.merge(running, other.periods()));
        self.metered().enter_period(now.wall, now);
        self.slice.pay(&self.rule, now, paid);

        let is_own_later = other.flags.has(Flag::Superseded) && !self.flags.has(Flag::Superseded);
        let latest = if is_own_later { &self.rule } else { &other.rule };
        self.convert(latest.in_place_of(&self.rule).with_extra(extra), now);

        self.flags.set(Flag::NameDue, self.flags.has(Flag::NameDue) || other.flags.has(Flag::NameDue));
        if other.shared.as_ref().is_some_and(|shared| shared.begins_cell) {
            self.shared.get_or_insert_default().begins_cell = true;
        }
        let named_at = self.named_at().max(other.named_at());
        self.metered().set_named_at(named_at);
        self.granted = self.granted.saturating_add(other.granted);
        self.add_refunded_alone(other.counted_alone().refunded);

        let total = self.missing(now).ceil();
        let own_tag = self.rule.count_tag();
        if self.edit_account(|account, _| account.note_taken_over(other.granted)).is_none()
            && let Some(account) = other.account()
        {
            self.cold_mut().account = Some(Box::new(account.for_other_count(self.granted.cast_signed(), now)));
        }
        // As after an import, the central store is told to raise its count to the new total.
        let noted = self.edit_account(|account, granted| {
            account.note_merged(other.account(), tag, own_tag);
            account.note_raised(total, used, granted);
        });
        noted.is_some()
    }
}

impl MeteredKey<'_> {
    /// Shows the plan and the rate of `rule` in the rows that have ended after the wall-clock time `since`.
    pub(in crate::table) fn apply_late_rule(&mut self, rule: &Arc<Rule>, since: WallNanos, now: Now) {
        if self.edit_periods_only(|periods, running| periods.apply_late_rule(running, rule, since, now)) {
            self.announce_name();
        }
    }

    /// Switches the entry to `rule`, which has been the key's since the wall-clock time `since`. Either the entry's
    /// current rule or `rule` must be metered.
    pub(crate) fn change_metered_rule(&mut self, rule: &Arc<Rule>, since: WallNanos, now: Now) {
        debug_assert!(self.entry.rule.is_metered() || rule.is_metered(), "one of the two rules must be metered");
        let before = Arc::clone(&self.entry.rule);
        let has_changed = self.entry.rule.row_terms() != rule.row_terms();

        let has_same_period =
            before.has_same_parts(rule) || self.entry.running().period() == rule.period(rule.part_at(now.wall));
        let stays = before.is_metered() && rule.is_metered() && has_same_period;
        if stays {
            self.entry.convert(rule.in_place_of(&before), now);
        } else {
            self.change_period(rule, since, now);
        }
        self.spare_rows(self.entry.reset().mark(), &before);
        let has_row = self.entry.missing(now) > Amount::ZERO
            || self.entry.rule.extra() > 0
            || self.entry.periods().rule_by_moves(self.entry.running().period()).is_some();
        let before = stays.then_some(&*before);
        let may_have_new_terms = has_changed || !stays;
        let must_set_terms = rule.is_metered() && has_row && may_have_new_terms;
        if must_set_terms
            && self.edit_periods_only(|periods, running| periods.set_terms(running, running, before, since))
        {
            self.announce_name();
        }
    }

    /// Switches to a `rule` with another running period, or to or from a rule that is not metered. Ends the running
    /// stay, and begins one under `rule`.
    ///
    /// The tokens used so far move into the new period's row, and count against its quota. If their own period is
    /// longer or already over, they remain in its row, and the key begins with a full slice.
    fn change_period(&mut self, rule: &Arc<Rule>, since: WallNanos, now: Now) {
        let left = self.entry.rule.is_metered().then(|| self.entry.periods().row_of(self.entry.running()));
        let begins_anew = left.is_some_and(|left| left.rule.outlasts(rule) || left.period().ends <= now.wall);
        let left = left.map(Numbered::period);
        let used = self.entry.missing(now);
        if left.is_none()
            && let Some(shared) = &mut self.entry.shared
        {
            shared.begins_cell = true;
        }
        self.end_stay();

        // Take the tokens of the ended stays out of the level before it is converted. If the new rule is a bucket, they
        // would otherwise go into the bucket, which would refill them.
        let carried = self.entry.periods().carried();
        let part = self.entry.part();
        if carried != Amount::ZERO
            && let Some(used) = self.entry.level.used_in(part)
        {
            *used -= carried;
            self.edit_periods_only(|periods, _| periods.set_carried(Amount::ZERO));
        }

        if begins_anew {
            self.refill_slice(now);
        }
        // without slices so far, the new slice comes from the level, which lacks the carried tokens
        let used = if self.entry.rule.is_sliced() { used } else { used - carried };
        self.entry.convert(Arc::clone(rule), now);

        if rule.is_metered() {
            self.enter_period(since, now);
            let paid = if begins_anew { self.entry.periods().foreign(self.entry.running(), now) } else { used };
            if self.edit_periods(now, |periods, running| periods.move_into(running, left, since, now)) {
                self.announce_name();
            }
            self.follow_carried(paid, now);
        }
    }

    /// Fills the slice, because the grants that it has paid for belong to a period that the key has left.
    pub fn refill_slice(&mut self, now: Now) {
        self.entry.slice.set_level(&self.entry.rule, now, Amount::AMPLE);
        if let Some(cold) = self.entry.cold_if_any() {
            cold.division.drop_level();
        }
    }

    /// Begins a new stay in the running period if a move has taken the running stay to another period's row. Otherwise
    /// new grants would be billed in that row too.
    pub fn enter_period(&mut self, since: WallNanos, now: Now) {
        if self.entry.periods().is_moved_away(self.entry.running()) {
            self.begin_stay(self.entry.periods().next_stay(since), now);
            self.announce_name();
        }
    }

    /// Ends the running stay, and begins another one in the same period. `stay` is the number of the new stay.
    pub(crate) fn begin_stay(&mut self, stay: StayNumber, now: Now) {
        self.end_stay();
        self.entry.convert(self.entry.rule.plain().with_stay(stay), now);
        self.update_carried(Timing::Open, now);
    }

    /// Adjusts the rule and the slice after the level has gained or lost the tokens of ended stays. `before` is the
    /// level's usage before that change.
    ///
    /// The running period gets the top-up of the stays in its row. The slice pays its share of the added usage, or gets
    /// its share of the removed usage back.
    pub fn follow_carried(&mut self, before: Amount, now: Now) {
        let extra = self.entry.periods().extra(self.entry.running().period());
        let added = self.entry.missing(now) - before;
        if extra > self.entry.rule.extra() {
            self.entry.convert(self.entry.rule.with_extra(extra), now);
        }
        if added > Amount::ZERO {
            self.entry.slice.pay(&self.entry.rule, now, self.entry.slice.part_of(added));
            // A central store drops its count of a period that the key has left for a shorter one. So it has to be told
            // of the usage that has come back.
            let used = self.entry.missing(now).ceil();
            self.entry.edit_account(|account, granted| account.note_raised(used, added, granted));
        } else if added < Amount::ZERO {
            self.entry.slice.give_back(&self.entry.rule, now, self.entry.slice.part_of(-added));
        }
    }
}
