//! Says which ended stays count against the quota of the running period. [`crate::metering`] defines *stay* and *row*.
//!
//! The level of a key includes the tokens of its running stay. It also includes, or *carries*, the tokens of these
//! ended stays:
//!
//! - The other stays in the same row. For example, after a new billing day, the tokens that have moved into the new
//!   period still count against its quota.
//! - The stays in which peers count under another calendar, unless their period is longer. So a quota holds while the
//!   nodes have different configurations.
//! - After the clock was set back, the stays of the row that the clock has left. They are carried for one period.
//!
//! Stays of the last two kinds are *foreign*: they count against the running quota, but are billed in another row.

use super::{Numbered, Periods};
use crate::metering::Ended;
use crate::model::amount::Amount;
use crate::model::limit::Period;
use crate::model::time::Now;

impl Periods {
    /// The tokens of ended stays that the level includes.
    pub const fn carried(&self) -> Amount {
        self.carried
    }

    /// Sets how many tokens of ended stays the level includes. The caller has just changed or replaced the level
    /// accordingly.
    pub const fn set_carried(&mut self, tokens: Amount) {
        self.carried = tokens;
    }

    /// Whether this is the usual case, in which the level includes no ended stay: there are no moves, and the period of
    /// each ended stay is over.
    pub fn is_ordinary(&self, now: Now) -> bool {
        self.moves.is_empty() && self.ended.last().is_none_or(|last| last.period().ends <= now.wall)
    }

    /// Whether the tokens of the ended `stay` count against the running quota, and so are included in the level.
    pub fn is_carried(&self, running: Numbered<'_>, stay: Numbered<'_>, now: Now) -> bool {
        if !running.rule.is_metered() {
            return false;
        }
        let row = self.row_of(stay);
        let is_own_row = || [running, self.row_of(running)].iter().any(|own| own.period() == row.period());
        let may_count = || row.period().ends > now.wall && !row.rule.outlasts(running.rule);
        let is_foreign = || may_count() && self.find(stay).is_some_and(|ended| ended.is_foreign);
        is_own_row() || is_foreign()
    }

    /// Notes that a peer has counted tokens in the stay `of`, which is not the running one here.
    ///
    /// If the peer has another calendar for the key, and its period includes the present and is not longer, those
    /// tokens count against the running quota from now on.
    pub fn note_foreign(&mut self, running: Numbered<'_>, of: Numbered<'_>, now: Now) {
        let row = self.row_of(of);
        let is_foreign = row.may_count_in(running, now) && row.period() != self.row_of(running).period();
        if is_foreign && let Some(position) = self.position(of) {
            self.ended[position].is_foreign = true;
        }
    }

    /// Makes the tokens in the row of `period` count against the running quota. That period lies in the future, because
    /// the clock was set back.
    pub fn carry(&mut self, period: Period) {
        self.edit_row(period, |ended| ended.is_foreign = true);
    }

    /// Undoes [`Self::carry`] when the running period `over` ends. The rows of later periods no longer count against
    /// the quota.
    pub(super) fn stop_carrying_after(&mut self, over: Period) {
        for ended in self.ended.iter_mut().filter(|ended| ended.period().starts >= over.ends) {
            ended.is_foreign = false;
        }
    }

    /// The tokens that the level includes although they are billed in another row. They were counted under a peer's
    /// different calendar, or before the clock was set back.
    pub fn foreign(&self, running: Numbered<'_>, now: Now) -> Amount {
        let foreign =
            self.ended.iter().filter(|ended| ended.is_foreign && self.is_carried(running, ended.numbered(), now));
        foreign.map(Ended::used).sum()
    }

    /// Recomputes [`Self::carried`], and returns by how much the level's usage has to grow.
    ///
    /// If the key has returned to a stay that had ended, that stay is also removed from the ended ones and returned.
    /// The first result includes its tokens.
    pub fn update_carried(&mut self, running: Numbered<'_>, now: Now) -> (Amount, Option<Ended>) {
        let before = std::mem::take(&mut self.carried);
        if self.is_ordinary(now) || !running.rule.is_metered() {
            return (-before, None);
        }
        let resumed = self.take(|_, ended| ended.numbered().is_same_stay(running)).pop();
        let carried = self.ended.iter().filter(|ended| self.is_carried(running, ended.numbered(), now));
        self.carried = carried.map(Ended::used).sum();
        (self.carried + resumed.as_ref().map_or(Amount::ZERO, Ended::used) - before, resumed)
    }

    /// The periods of the rows that *rest*: their time is not over, but the key has left them for a shorter period.
    pub fn resting(&self, running: Numbered<'_>, now: Now) -> impl Iterator<Item = Period> {
        let left = self.ended.iter().map(Ended::numbered).filter(move |stay| !self.is_carried(running, *stay, now));
        left.map(|stay| self.row_of(stay).period()).filter(move |row| row.includes(now.wall))
    }

    /// Takes the part of a refund of `tokens` that belongs to carried stays out of these stays, and returns that part.
    ///
    /// The refund first goes to the stay `of` in which the tokens were granted, if that is known. What the running stay
    /// `own` can't cover of the rest goes to any carried stay. Which stay gets the refund matters, because a later move
    /// may take the carried stays to another row than the running one.
    pub fn refund(&mut self, own: &Ended, of: Option<Numbered<'_>>, tokens: u64, has_peers: bool, now: Now) -> u64 {
        let is_named = |stay: Numbered<'_>| of.is_some_and(|of| of.rule.has_periods() && of.is_same_stay(stay));
        let named = self.refund_carried(own.numbered(), is_named, tokens, has_peers, now);
        let lacking = (tokens - named).saturating_sub(own.used().ceil());
        named + self.refund_carried(own.numbered(), |_| true, lacking, has_peers, now)
    }

    /// Refunds up to `most` tokens in the carried stays for which `is_wanted` returns true, the newest first. Returns
    /// the number of tokens refunded.
    ///
    /// The caller must give the same tokens back to the level. `has_peers` is as for [`Self::count_own`].
    pub(super) fn refund_carried(
        &mut self,
        running: Numbered<'_>,
        is_wanted: impl Fn(Numbered<'_>) -> bool,
        most: u64,
        has_peers: bool,
        now: Now,
    ) -> u64 {
        let mut left = most;
        for position in (0..self.ended.len()).rev() {
            let stay = self.ended[position].numbered();
            // `is_carried` turns false as soon as the period of a foreign stay ends, but the level includes its tokens
            // until the next `update_carried`.
            let is_in_level = || self.ended[position].is_foreign || self.is_carried(running, stay, now);
            if is_wanted(stay) && is_in_level() {
                left -= self.ended[position].refund(left, has_peers);
            }
        }
        self.carried -= Amount::tokens(most - left);
        most - left
    }
}
