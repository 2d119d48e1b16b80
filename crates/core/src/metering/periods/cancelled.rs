//! The stays whose tokens a reset has cancelled. [`crate::metering`] defines *stay*, *row* and *carry*.
//!
//! Nodes may disagree on a key's running period, so a reset names the stays that it cancels. The key goes on in the next
//! stay of the same period. A cancelled stay is empty for good: it ignores late grants, refunds and settlements. So all
//! nodes list the same rows, in whichever order they hear of these.

use std::sync::Arc;

use super::{Numbered, Periods};
use crate::cluster::wire::{CANCELLATIONS_MAX, Cancellation};
use crate::metering::Ended;
use crate::model::limit::{Period, Rule, StayNumber};
use crate::model::time::{Now, WallNanos};

impl Cancellation {
    /// Whether the stays of both are in one period, without a gap between them.
    fn touches(&self, other: &Self) -> bool {
        self.period == other.period && self.stays.start <= other.stays.end && other.stays.start <= self.stays.end
    }

    fn joined(self, other: Self) -> Self {
        Self {
            period: self.period,
            stays: self.stays.start.min(other.stays.start)..self.stays.end.max(other.stays.end),
            mark: self.mark.max(other.mark),
            kept_until: self.kept_until.max(other.kept_until),
        }
    }
}

impl Periods {
    pub fn cancellations(&self) -> &[Cancellation] {
        &self.cancellations
    }

    /// What a reset with that `mark` cancels: the running stay, and those that the level carries.
    pub fn to_cancel(&self, running: Numbered<'_>, mark: u64, now: Now) -> Vec<Cancellation> {
        let kept_until = self.all_kept_until(running);
        let cancellation = |stay: Numbered<'_>| {
            let number = stay.rule.stay();
            let next = number.after_reset(mark, stay.is_same_stay(running));
            Cancellation { period: stay.period(), stays: number..next, mark, kept_until }
        };
        let carried = self.ended.iter().map(Ended::numbered).filter(|stay| self.is_carried(running, *stay, now));
        carried.chain([running]).map(cancellation).collect()
    }

    /// Notes that the reset with that `mark` has cancelled no stay.
    pub fn cancel_nothing(&mut self, running: Numbered<'_>, mark: u64) {
        let kept_until = self.all_kept_until(running);
        let stays = StayNumber::FIRST..StayNumber::FIRST;
        self.cancel(&[Cancellation { period: Period { starts: 0, ends: 0 }, stays, mark, kept_until }]);
    }

    /// Adds cancellations, and empties the ended stays that they name. Returns whether any of them was new.
    pub fn cancel(&mut self, more: &[Cancellation]) -> bool {
        let mut all = self.cancellations.to_vec();
        for one in more {
            let joined = all.extract_if(.., |known| known.touches(one)).fold(one.clone(), Cancellation::joined);
            all.push(joined);
        }
        all.sort_by_key(|one| (one.mark, one.period, one.stays.start));
        all.drain(..all.len().saturating_sub(CANCELLATIONS_MAX));
        if *all == *self.cancellations {
            return false;
        }
        self.cancellations = all.into();
        self.empty_cancelled();
        true
    }

    /// Drops the ended stays that are cancelled. A top-up remains, in one empty stay.
    pub(super) fn empty_cancelled(&mut self) {
        let mut all = std::mem::take(&mut self.ended).into_vec();
        let mut last_top_up = None;
        all.retain_mut(|ended| {
            if !self.is_cancelled(ended.numbered()) {
                return true;
            }
            ended.clear();
            let row = self.row_of(ended.numbered()).period();
            let top_up = (ended.period(), row, ended.rule().extra());
            !ended.is_empty() && last_top_up.replace(top_up) != Some(top_up)
        });
        self.ended = all.into();
    }

    pub fn cancellation_of(&self, stay: Numbered<'_>) -> Option<&Cancellation> {
        let mut with_number = self.cancellations.iter().filter(|one| one.stays.contains(&stay.rule.stay()));
        with_number.find(|one| Some(one.period) == stay.metered_period())
    }

    pub fn is_cancelled(&self, stay: Numbered<'_>) -> bool {
        self.cancellation_of(stay).is_some()
    }

    /// The rule of the first stay from `stay` on that is not cancelled, in the same period.
    pub fn skip_cancelled(&self, stay: Numbered<'_>) -> Arc<Rule> {
        stay.rule.with_stay(self.cancellation_of(stay).map_or(stay.rule.stay(), |one| one.stays.end))
    }

    /// Whether the cancellations say what the reset with that `mark` has done.
    pub fn knows_reset(&self, mark: u64) -> bool {
        self.cancellations.last().is_some_and(|latest| latest.mark >= mark)
    }

    /// Forgets the cancellations whose tokens would have been dropped by now. `expire_until` is as for [`Self::prune`].
    pub(super) fn prune_cancellations(&mut self, expire_until: WallNanos, now: Now) {
        let is_needed = |one: &&Cancellation| {
            let has_moved = || self.moves.iter().any(|moved| moved.from == one.period);
            one.kept_until > now.wall || one.period.ends > expire_until || has_moved()
        };
        self.cancellations = self.cancellations.iter().filter(is_needed).cloned().collect();
    }
}
