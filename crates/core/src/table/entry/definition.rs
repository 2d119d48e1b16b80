//! Keeps one count for a key whose requests define its limit in different ways, as they do during a deploy.
//!
//! **The latest definition applies, and used tokens stay used.** A definition comes with a request, or with a peer's
//! message about its requests. So each slice grants and refills at most its share of the largest definition.
//!
//! A definition with another window counts the same tokens for another time, which one gauge can't do. With 10/s and
//! 100/m, either the first would erase the usage of the second, or no usage would ever expire. So the entry *parks* the
//! gauges of the window that it leaves. They go on counting, and are used again if that window returns.

use std::sync::Arc;

use super::level::Use;
use super::{Entry, Flag};
use crate::escrow::Slice;
use crate::model::algorithm::Gauge;
use crate::model::amount::Amount;
use crate::model::limit::{Accuracy, Origin, PARKED_FOR, PARKED_MAX, Rule};
use crate::model::time::{Instant, Nanos, Now, WallNanos};

/// A key's gauges under a definition that does not apply now.
#[derive(Clone, Debug)]
pub(super) struct Parked {
    rule: Arc<Rule>,
    level: Gauge,
    slice: Slice,
    /// When the tokens that were granted under `rule` are back.
    full_at: Instant,
    /// When a bucket's debt lapses: at `full_at`, or a window after the last grant under another rule.
    lapses_at: Instant,
    /// Whether this node has granted tokens under `rule` since its last report.
    has_unreported: bool,
}

impl Entry {
    /// Switches to `rule` if that is a definition from a request, and counts in another way than the entry's rule. It
    /// also does if the two rules differ in what decides whether they continue.
    #[inline]
    pub fn follow_definition(&mut self, rule: &Arc<Rule>, now: Now) {
        let policy = |rule: &Rule| (rule.spec().chosen_on_partition(), rule.spec().accuracy == Accuracy::Strict);
        if rule.origin() == Origin::Inline && (!self.rule.counts_like(rule) || policy(&self.rule) != policy(rule)) {
            self.set_rule(Arc::clone(rule), now.wall, now);
        }
    }

    /// Switches to the definition for which a search is running. Another one may have come since the search was requested.
    pub fn follow_search(&mut self, now: Now) {
        if let Some(rule) = self.search().running_rule().filter(|rule| rule.origin() == Origin::Inline).cloned() {
            self.follow_definition(&rule, now);
        }
    }

    /// Switches to the longest window under which this node has granted tokens since its last report. Must precede a report.
    ///
    /// A report names one definition. A peer that never hears of a long window would begin it with the usage of a short one.
    #[inline]
    pub fn follow_longest_unreported(&mut self, now: Now) {
        if self.parked().is_empty() {
            return;
        }

        let unreported = self.parked().iter().filter(|parked| parked.has_unreported);
        let longest = unreported.map(|parked| &parked.rule).max_by_key(|rule| rule.window());
        if let Some(rule) = longest.filter(|rule| rule.window() > self.rule.window()).cloned() {
            self.follow_definition(&rule, now);
        }

        self.parked_mut().iter_mut().for_each(|parked| parked.has_unreported = false);
        self.cold_mut().granted_before = self.granted;
    }

    /// Switches to the longest of the key's windows.
    pub fn follow_longest_window(&mut self, now: Now) {
        let longest = self.parked().iter().map(|parked| &parked.rule).max_by_key(|rule| rule.window());
        if let Some(rule) = longest.filter(|rule| rule.window() > self.rule.window()).cloned() {
            self.follow_definition(&rule, now);
        }
    }

    /// The entry as it would be under each parked window, without cells.
    ///
    /// A snapshot and a copy of the table have these before the entry itself. The node that reads them switches its entry
    /// to each rule in turn, and so parks the same windows.
    pub fn under_parked_windows(&self, now: Now) -> impl Iterator<Item = Self> {
        self.parked().iter().map(move |parked| {
            let mut entry = self.clone();
            entry.convert(Arc::clone(&parked.rule), now);
            entry.retain_cells(|_| false);
            entry
        })
    }

    fn parked(&self) -> &[Parked] {
        self.cold().filter(|_| self.flags.has(Flag::MoreGauges)).map_or(&[], |cold| &cold.parked)
    }

    /// Whether the key also counts under a window that does not apply now.
    pub fn has_parked(&self) -> bool {
        !self.parked().is_empty()
    }

    /// Whether the level may have been parked lately. Its debts are then real, because the slices don't bound the grants.
    pub(super) fn was_parked(&self, now: Now) -> bool {
        self.has_parked() && self.cold().is_some_and(|cold| now.at < cold.owes_until)
    }

    /// The time until the tokens are back that were granted under the parked windows.
    pub fn parked_full_in(&self, now: Now) -> Nanos {
        self.parked().iter().map(|parked| parked.full_at.since(now.at)).max().unwrap_or_default()
    }

    /// Parks the gauges of the rule `before`, and takes out those for the window of the entry's new rule, if there are any.
    ///
    /// The key is `full_in` that time under `before`. Returns the rule that the level and the slice belong to afterwards,
    /// and the same time for them.
    pub(super) fn exchange_gauges(&mut self, before: &Arc<Rule>, full_in: Nanos, now: Now) -> (Arc<Rule>, Nanos) {
        if before.origin() != Origin::Inline || before.has_same_parts(&self.rule) {
            return (Arc::clone(before), full_in);
        }

        let granted = self.granted;
        let has_granted = std::mem::replace(&mut self.cold_mut().granted_before, granted) < granted;
        let left = Parked {
            rule: Arc::clone(before),
            level: self.level.clone(),
            slice: self.slice.clone(),
            full_at: now.at.plus(full_in),
            lapses_at: now.at.plus(full_in),
            has_unreported: has_granted && self.unreported().granted > 0,
        };
        let position = self.parked().iter().position(|parked| parked.rule.has_same_parts(&self.rule));

        let all = &mut self.cold_mut().parked;
        let resumed = position.map(|position| all.remove(position));
        if all.len() < PARKED_MAX {
            all.reserve_exact(1);
            all.push(left);
        }
        self.note_gauges();

        match resumed {
            Some(parked) => self.resume(parked, before, now),
            // a debt from another window lapses when an empty bucket would be full
            None => (Arc::clone(before), full_in.min(self.rule.window())),
        }
    }

    fn resume(&mut self, parked: Parked, before: &Rule, now: Now) -> (Arc<Rule>, Nanos) {
        let Parked { rule, mut level, mut slice, lapses_at, has_unreported, .. } = parked;
        self.cold_mut().granted_before = self.granted.saturating_sub(has_unreported.into());

        level.roll(&rule, now);
        slice.roll(&rule, now);

        let missing = rule.whole() - level.level(&rule, rule.whole(), now);
        let used = slice.capacity(&rule) - slice.level(&rule, now);
        let excess = used - self.usage_on_resume(used, missing, before, now);
        if excess < Amount::ZERO {
            slice.pay(&rule, now, -excess);
        } else {
            slice.give_back(&rule, now, excess);
        }

        self.slice.take_usage(slice, &rule, now);
        self.level = level;
        // Shares may have moved without the tokens that they have used under this window. Then only the level keeps its limit.
        self.cold_mut().owes_until = now.at.plus(rule.window());

        (rule, lapses_at.since(now.at))
    }

    /// Corrects the tokens that a parked slice has `used`. It has missed the pieces, and the refunds at other nodes.
    ///
    /// The whole key lacks `missing` tokens under the parked window. If it lacks about as many under `before`, the current
    /// slice has the better number, with which the slices keep the limit exactly.
    fn usage_on_resume(&self, used: Amount, missing: Amount, before: &Rule, now: Now) -> Amount {
        let used = used.min(missing);
        let missing_before = before.whole() - self.level.level(before, before.whole(), now);
        let difference = missing - missing_before;
        if !before.is_sliced() || difference.max(-difference) > Amount::TOKEN {
            return used;
        }

        let used_before = self.slice.capacity(before) - self.slice.level(before, now);
        used.clamp(used_before + difference.min(Amount::ZERO), used_before + difference.max(Amount::ZERO))
    }

    /// Applies a grant to the parked levels, or a refund if `amount` is negative. It was made at the wall-clock time `made`.
    pub(super) fn count_in_parked_levels(&mut self, amount: Amount, made: WallNanos, now: Now) {
        let age = Nanos(now.wall).since(Nanos(made));
        for Parked { rule, level, lapses_at, .. } in self.parked_mut() {
            if age > Nanos::ZERO && level.window(rule, now).is_some() {
                Use { part: rule.part_at(made), amount, floor: None }.apply(level, rule, now);
            } else if age < rule.window() {
                level.count(rule, rule.whole(), now, amount);
            }
            if amount > Amount::ZERO {
                *lapses_at = now.at.plus(rule.window()).max(*lapses_at);
            }
        }
    }

    /// Applies this node's grant to the parked slices.
    pub(super) fn pay_from_parked_slices(&mut self, amount: Amount, now: Now) {
        for Parked { rule, slice, .. } in self.parked_mut() {
            slice.pay(rule, now, amount.max(Amount::ZERO));
        }
    }

    /// Makes the parked slices anew in a recount, with the share that the slice has got.
    pub(super) fn divide_parked(&mut self, now: Now) {
        let share = self.slice.share();
        for Parked { rule, level, slice, .. } in self.parked_mut() {
            slice.divide(rule, now, share, level.clone());
        }
    }

    pub(super) fn drop_expired_windows(&mut self, now: Now) {
        if let Some(cold) = self.cold_if_any().filter(|cold| !cold.parked.is_empty()) {
            cold.parked.retain(|parked| now.at.since(parked.full_at) < PARKED_FOR);
            self.note_gauges();
        }
    }

    fn parked_mut(&mut self) -> &mut [Parked] {
        self.cold_if_any().map_or(&mut [], |cold| &mut cold.parked)
    }
}
