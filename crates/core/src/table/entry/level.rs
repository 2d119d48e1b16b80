//! Applies grants and refunds to a key's level, which is the tokens that are left of the whole limit.
//!
//! This node's own grants are applied at once. Those of a peer are applied when its *update* arrives, see
//! [`crate::crdt`]. For a window, that delay makes no difference in the end. For a bucket, it can leave the level
//! slightly too low, see `Use::apply`.

use super::{AtStore, Entry, Flag, Levels};
use crate::cluster::summary::ClusterSummary;
use crate::crdt::{CellUpdate, Counted};
use crate::escrow::Step;
use crate::escrow::policy::overshoot_max;
use crate::escrow::share::Share;
use crate::model::algorithm::Gauge;
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now};

/// A peer's update is assumed to arrive within this time. So a bucket's level is too low by at most the refill of this
/// time.
pub(super) const DELAY_MAX: Nanos = Nanos::from_secs(60);

/// Whether a grant or refund belongs before or after the recount that is under way.
///
/// A node *closes* for a recount when it cuts its slices down and reports all its grants so far. Once all members have
/// closed, they divide the tokens that are left into new slices. See `cluster/membership/recount.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timing {
    /// The node that granted or refunded had not closed. The tokens change the level that all members will divide.
    Open,
    /// A peer granted or refunded after it had closed for the recount with this number. The peer's new slice pays for
    /// the grant, so the level to divide is not affected.
    PeerClosed(u32),
    /// This node granted or refunded after it had closed for the recount with this number. The second field is the
    /// share of the key that the recount gives this node.
    Closed(u32, Share),
}

impl Timing {
    /// The timing of a grant or refund that this node makes now. `closed` is the last step of the recount if the slices
    /// are closed.
    #[inline]
    pub fn of_own(closed: Option<&Step>, entry: &Entry) -> Self {
        closed.map_or(Self::Open, |step| Self::Closed(step.recount, step.portion.share(entry.key, &entry.rule)))
    }
}

/// A change of a level.
#[derive(Clone, Copy, Debug)]
pub(super) struct Use {
    /// The part of the window that the change belongs to.
    pub part: u64,
    /// The tokens taken. Negative for a refund.
    pub amount: Amount,
    /// For a bucket, a lower bound of the true level after the change, see `apply`. `None` if there is no known bound,
    /// because no slice has covered the tokens.
    pub floor: Option<Amount>,
}

/// The most by which a key's level can be too low because peers' updates arrive late. Zero for a window, whose level is
/// exact.
pub(super) fn error_max(rule: &Rule) -> Amount {
    if rule.algorithm().windowed() { Amount::ZERO } else { rule.fill().refilled(rule.whole(), DELAY_MAX) }
}

impl Use {
    /// The change that a peer's update makes to a bucket under `rule`.
    ///
    /// `amount` is the tokens that the update `count` adds, and `of` is the rule that the peer has for the key.
    pub fn of_bucket(amount: Amount, count: &CellUpdate, rule: &Rule, of: &Rule, members: u16) -> Self {
        if rule.is_sliced() {
            let floor = (of.whole() - count.missing).min(-overshoot_max(rule, members));
            return Self { part: 0, amount, floor: Some(floor) };
        }
        // Under the accuracy `gossip`, nodes really can grant beyond the limit, so the level has no floor. A fast
        // bucket is charged at most what the peer says is still missing, because the rest was refilled before the
        // report.
        Self { part: 0, amount: if rule.is_slow() { amount } else { amount.min(count.missing) }, floor: None }
    }

    /// Applies the change to `gauge`.
    ///
    /// A bucket subtracts a peer's grant only when the update arrives. If the bucket was full here in the meantime, it
    /// has discarded refill that would have made up for the grant. Its level is then too low.
    ///
    /// `floor` keeps such errors from adding up to a debt: a result below the floor is raised toward it, by at most
    /// `error_max`. The floor is low enough to preserve the debts that overdrafts under `bounded` can cause. If the
    /// level is in a deeper debt, as after a charge, later updates are forgiven in part. A slow limit would keep the
    /// forgiven tokens for a long time, so it ignores the floor.
    pub fn apply(self, gauge: &mut Gauge, rule: &Rule, now: Now) {
        if rule.algorithm().windowed() {
            gauge.roll(rule, now);
            if let Some(used) = gauge.used_in(self.part) {
                *used += self.amount;
            }
            return;
        }
        let level = gauge.level(rule, rule.whole(), now);
        let mut left = level - self.amount;
        if let Some(floor) = self.floor.map(|floor| floor.min(level))
            && left < floor
            && !rule.is_slow()
        {
            left = floor.min(left + error_max(rule));
        }
        debug_assert!(left <= level || self.amount < Amount::ZERO, "only a refund raises the level");

        if left > level {
            gauge.set(rule, rule.whole(), now, left);
        } else {
            gauge.spend(rule, rule.whole(), now, level, level - left);
        }
    }
}

impl Entry {
    /// The number of the level's current part. 0 for a bucket.
    pub fn part(&self) -> u64 {
        self.level.uses().0
    }

    /// Whether the whole limit has too few tokens left for `need`, even allowing for the level's error. The request can
    /// then be denied, whatever the slices hold.
    #[inline]
    pub fn is_used_up(&self, levels: Levels, need: Amount, now: Now, summary: ClusterSummary) -> bool {
        !levels.total.covers(need) && !(levels.total + self.doubt(now, summary)).covers(need)
    }

    /// The time until [`Self::is_used_up`] is false.
    pub fn used_up_for(&self, need: Amount, now: Now, summary: ClusterSummary) -> Nanos {
        self.wait_for_level(need - self.doubt(now, summary), now)
    }

    /// The tolerance by which the slice may grant beyond the level, because the level may be too low.
    ///
    /// The tolerance is zero while the key recovers from a real debt. One slice is then in debt while the others still
    /// hold tokens, and only the level keeps those from being granted.
    ///
    /// If this node or a peer has taken over without the other, that peer may have granted this slice's tokens. Then only
    /// the level keeps the limit, so the tolerance is just the refill while an urgent report travels.
    pub fn doubt(&self, now: Now, summary: ClusterSummary) -> Amount {
        if summary.has_overlapped && self.rule.is_sliced() && !self.rule.algorithm().windowed() {
            return self.rule.fill().refilled(self.rule.whole(), summary.report_delay());
        }

        let is_recovering = self.cold().is_some_and(|cold| now.at < cold.owes_until || cold.lapse.is_some());
        if is_recovering { Amount::ZERO } else { error_max(&self.rule) }
    }

    /// Checks whether a bucket's level is in a real debt, which overdrafts and late updates can't explain. If so, the
    /// level is trusted without a tolerance until the bucket is full again.
    ///
    /// The debt is real if it exceeds half a token plus an allowance. The allowance is twice `overshoot_max` or the
    /// refill of one second, whichever is less. Does nothing for a window, or for a rule without slices.
    pub fn note_debt(&mut self, members: u16, now: Now) {
        let rule = &self.rule;
        let debt = -self.levels(now).total - Amount::TOKEN.scaled(1, 2);
        let is_sliced_bucket = rule.is_sliced() && !rule.algorithm().windowed();
        if debt <= Amount::ZERO || !is_sliced_bucket {
            return;
        }
        let allowance =
            overshoot_max(rule, members).scaled(2, 1).min(rule.fill().refilled(rule.whole(), Nanos::SECOND));
        if debt > allowance {
            self.cold_mut().owes_until = now.at.plus(self.wait_for_level(rule.whole(), now));
        }
    }

    /// Applies this node's grant of `cost` tokens, of which the slice pays `paid`. `levels` must be current.
    ///
    /// Returns the tokens that were already waiting to be reported before this grant.
    #[inline(always)]
    pub fn grant(
        &mut self,
        cost: u64,
        paid: Amount,
        levels: Levels,
        timing: Timing,
        summary: ClusterSummary,
        now: Now,
    ) -> u64 {
        let amount = Amount::tokens(cost);
        let is_sliced = self.rule.is_sliced();
        if is_sliced {
            self.slice.spend(&self.rule, now, levels.own, paid);
        }
        let changes_only_level = timing == Timing::Open && !self.flags.has(Flag::MoreGauges);
        if changes_only_level && levels.total >= amount {
            self.level.spend(&self.rule, self.rule.whole(), now, levels.total, amount);
        } else {
            let is_covered = is_sliced && levels.own.covers(amount) && !summary.has_overlapped;
            let floor = is_covered.then(|| -overshoot_max(&self.rule, summary.members));
            self.apply_own(Use { part: self.part(), amount, floor }, timing, now);
        }
        self.note_granted(cost);
        let before = u64::from(self.unreported);
        match u32::try_from(before + cost) {
            Ok(sum) => self.unreported = sum,
            Err(_) if self.keeps_pending() => self.add_pending(self.part(), Counted::grant(cost), false),
            Err(_) => {}
        }
        before
    }

    /// Applies a grant or refund of this node.
    #[inline(never)]
    pub(super) fn apply_own(&mut self, used: Use, timing: Timing, now: Now) {
        self.apply(used, timing, now);
        self.pay_from_parked_slices(used.amount, now);
        AtStore(self).note_own(used.amount, now);
    }

    /// Applies a grant or refund to the level, and to the separate level that a recount under way will divide.
    pub(super) fn apply(&mut self, used: Use, timing: Timing, now: Now) {
        if timing != Timing::Open || self.cold().is_some_and(|cold| cold.division.has_level()) {
            let division = &mut self.shared.get_or_insert_default().cold.get_or_insert_default().division;
            division.count(used, timing, &self.level, &self.rule, now);
            if division.has_level() {
                self.flags.set(Flag::MoreGauges, true);
            }
        }
        used.apply(&mut self.level, &self.rule, now);
        self.count_in_parked_levels(used.amount, now.wall, now);
        if used.amount < Amount::ZERO {
            self.shrink_lapse(now);
        }
    }

    /// Offsets a grant of `amount` against the bucket's credit, and returns the rest. A negative `amount` is a refund,
    /// which may add to the credit and is returned unchanged.
    pub(super) fn after_credit(&mut self, amount: Amount, now: Now) -> Amount {
        if amount >= Amount::ZERO {
            return self.cold_if_any().map_or(amount, |cold| cold.credit.pay(amount, now.at));
        }

        let whole = self.rule.whole();
        let excess = self.level.level(&self.rule, whole, now) - amount - whole;
        // A small excess does not show that a grant is missing. Refunds are rounded up to whole tokens, and the bucket
        // may have refilled since the grant.
        if excess.as_f64() > 0.99 && excess > error_max(&self.rule) {
            self.cold_mut().credit.add(excess, now.at);
        }
        amount
    }

    /// Pays up to `amount`, which this node has just charged, from the credit of refunds that arrived before their
    /// grants. The peers do the same when they hear of the charge, so all levels agree.
    pub fn pay_from_credit(&mut self, amount: Amount, timing: Timing, now: Now) {
        let paid = amount - self.after_credit(amount, now);
        if paid > Amount::ZERO {
            self.apply(Use { part: 0, amount: -paid, floor: None }, timing, now);
            if timing == Timing::Open {
                self.slice.give_back(&self.rule, now, paid);
            }
        }
    }
}
