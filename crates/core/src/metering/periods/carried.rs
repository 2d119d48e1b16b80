//! Says which ended stays count against the quota of the running period.
//!
//! The level of a key has the tokens of its running stay, and *carries* those of the other stays in the same row. It also
//! carries what peers count under another calendar, unless their period is longer. So a quota holds while the nodes have
//! different files. After the clock was set back, it carries the row that the clock has left, for one period.

use super::{Numbered, Periods};
use crate::amount::Amount;
use crate::limit::Period;
use crate::metering::Ended;
use crate::time::Now;

impl Periods {
    /// The tokens of ended stays that the level includes.
    pub const fn carried(&self) -> Amount {
        self.carried
    }

    /// Notes that the level includes that many tokens of ended stays, because it has been replaced.
    pub const fn set_carried(&mut self, tokens: Amount) {
        self.carried = tokens;
    }

    /// Whether nothing has moved, and the period of each ended stay is over.
    pub fn is_ordinary(&self, now: Now) -> bool {
        self.moves.is_empty() && self.ended.last().is_none_or(|last| last.period().ends <= now.wall)
    }

    /// Whether the level carries the tokens of that `stay`.
    pub fn is_carried(&self, running: Numbered<'_>, stay: Numbered<'_>, now: Now) -> bool {
        let row = self.row_of(stay);
        let is_own_row = || [running, self.row_of(running)].iter().any(|own| own.period() == row.period());
        let may_count = || row.period().ends > now.wall && !row.rule.outlasts(running.rule);
        let is_foreign = || may_count() && self.find(stay).is_some_and(|ended| ended.is_foreign);
        running.rule.is_metered() && (is_own_row() || is_foreign())
    }

    /// Notes that a peer has counted in the ended stay `of`.
    pub fn note_foreign(&mut self, running: Numbered<'_>, of: Numbered<'_>, now: Now) {
        let row = self.row_of(of);
        let is_foreign = row.may_count_in(running, now) && row.period() != self.row_of(running).period();
        if let Some(position) = self.position(of).filter(|_| is_foreign) {
            self.ended[position].is_foreign = true;
        }
    }

    /// Makes the level carry the row of `period`, which lies ahead because the clock was set back.
    pub fn carry(&mut self, period: Period) {
        self.edit_row(period, |ended| ended.is_foreign = true);
    }

    /// Undoes [`Self::carry`], because the running period `over` has ended.
    pub(super) fn stop_carrying_after(&mut self, over: Period) {
        for ended in self.ended.iter_mut().filter(|ended| ended.period().starts >= over.ends) {
            ended.is_foreign = false;
        }
    }

    /// The carried tokens that peers have counted under another calendar.
    pub fn foreign(&self, running: Numbered<'_>, now: Now) -> Amount {
        let foreign =
            self.ended.iter().filter(|ended| ended.is_foreign && self.is_carried(running, ended.numbered(), now));
        foreign.map(Ended::used).sum()
    }

    /// Brings [`Self::carried`] up to date. Returns the tokens to add to the level. If the running stay was among the ended
    /// ones, also takes it out and returns it. Its tokens are in the first result.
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

    /// Counts the part of a refund of `tokens` that belongs to carried stays, and returns it: the tokens of the stay `of`, and
    /// those that the running stay `own` lacks. A later move may take these stays to another row than the running one.
    pub fn refund(&mut self, own: &Ended, of: Option<Numbered<'_>>, tokens: u64, has_peers: bool, now: Now) -> u64 {
        let is_named = |stay: Numbered<'_>| of.is_some_and(|of| of.rule.has_periods() && of.is_same_stay(stay));
        let named = self.refund_carried(own.numbered(), is_named, tokens, has_peers, now);
        let lacking = (tokens - named).saturating_sub(own.used().ceil());
        named + self.refund_carried(own.numbered(), |_| true, lacking, has_peers, now)
    }

    /// Takes up to `most` tokens of a refund from the carried stays for which `is_wanted` returns true, the newest first.
    /// Returns how many. The caller takes them from the level. `has_peers` is as for [`Self::count_own`].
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
            // the level still carries a foreign stay whose period has just ended
            if is_wanted(stay) && (self.ended[position].is_foreign || self.is_carried(running, stay, now)) {
                left -= self.ended[position].refund(left, has_peers);
            }
        }
        self.carried -= Amount::tokens(most - left);
        most - left
    }
}
