//! Divides the usage of a row among the plans that its key has had.
//!
//! A change of the plan notes the usage so far in a record, and the parts are the differences. They follow from the row
//! and the records alone, so all nodes that have those list the same parts.

use std::sync::Arc;

use super::Row;
use crate::model::limit::Period;
use crate::model::records::PlanChange;
use crate::model::time::{Nanos, WallNanos};

/// What a key has used while it had one stored plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanUsage {
    /// `None` while the key's settings named no plan.
    pub plan: Option<Arc<str>>,
    /// When the key got the plan. The first part has the start of the period.
    pub from: WallNanos,
    /// The tokens.
    pub used: u64,
}

impl Period {
    /// Whether this period is of a shorter kind than one of that `length`. February is not shorter than March.
    pub(crate) const fn is_shorter_than(self, length: Nanos) -> bool {
        self.ends.saturating_sub(self.starts) < length.0 / 8 * 7
    }
}

impl Row {
    /// Sets the parts. `changes` are those of the key's plan, each with the period in which it was noted. A row without
    /// changes has no parts if only requests have named its plan.
    ///
    /// The last part has the row's plan in any case. If a key's requests name the plan that it had in its settings, the nodes
    /// may disagree on which of the two has chosen it.
    pub(crate) fn divide(&mut self, mut changes: Vec<(Period, PlanChange)>, is_plan_named: bool) {
        if changes.is_empty() && is_plan_named {
            return;
        }
        sort(&mut changes);

        let mut from = self.period.starts;
        let mut before = 0;
        for ((period, change), total) in changes.iter().zip(totals(&changes, self.used)) {
            self.add_part(PlanUsage { plan: change.plan.as_deref().map(Arc::from), from, used: total - before });

            // a plan for a day covers its tokens beside those that rest in the month's row
            let is_shorter = period.is_shorter_than(Nanos(self.period.ends - self.period.starts));
            let resting = if is_shorter { self.covered_before.min(total.saturating_sub(change.used)) } else { 0 };
            let covered = change.included.map_or(total, |included| included.saturating_add(resting).min(total));
            self.covered_before = self.covered_before.max(covered);

            from = Nanos::from_millis(change.at).0;
            before = total;
        }
        self.add_part(PlanUsage { plan: self.plan.clone(), from, used: self.used - before });

        // a row can have tokens from before its period, which have moved into it
        if let [first, second, ..] = &mut self.parts[..] {
            first.from = first.from.min(second.from);
        }
    }

    fn add_part(&mut self, part: PlanUsage) {
        match self.parts.last_mut() {
            Some(last) if last.plan == part.plan => last.used += part.used,
            _ => self.parts.push(part),
        }
    }
}

fn sort(changes: &mut [(Period, PlanChange)]) {
    changes.sort_by(|one, other| (&one.1, one.0).cmp(&(&other.1, other.0)));
}

/// What all parts but the last have used together. `None` without `changes`.
pub(crate) fn used_by_earlier_parts(changes: &mut [(Period, PlanChange)]) -> Option<u64> {
    sort(changes);
    totals(changes, u64::MAX).pop()
}

/// What the row had used at each of the `changes`, if it has `used` so much by now. No total is less than the one before.
fn totals(changes: &[(Period, PlanChange)], used: u64) -> Vec<u64> {
    let mut totals: Vec<u64> = Vec::with_capacity(changes.len());
    for (period, change) in changes {
        // the usage of a day lacks the tokens that rested in the month's row meanwhile
        let is_longer = |other: &Period| period.is_shorter_than(Nanos(other.ends - other.starts));
        let resting = changes.iter().zip(&totals).rfind(|((other, _), _)| is_longer(other));
        let total = resting.map_or(0, |(_, total)| *total).saturating_add(change.used);

        // the node that has noted a change may have been paused or cut off, and have missed some usage
        let least = if change.is_drop { 0 } else { totals.last().copied().unwrap_or(0) };
        totals.push(total.max(least));
    }

    // a refund or a reset may have taken tokens of earlier parts
    let mut most = used;
    for total in totals.iter_mut().rev() {
        most = most.min(*total);
        *total = most;
    }
    totals
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metering::Age;
    use crate::model::limit::{Algorithm, Origin, Rule, RuleSpec};

    const DAY: u64 = 86_400_000_000_000;
    const MONTH: Period = Period { starts: 0, ends: 30 * DAY };

    fn change(at: u64, plan: &str, used: u64, included: u64) -> PlanChange {
        PlanChange { at, delay: 0, used, plan: Some(plan.to_owned()), included: Some(included), is_drop: false }
    }

    /// The row of a key whose last plan includes 1000 tokens.
    fn row(used: u64, changes: Vec<(Period, PlanChange)>) -> Row {
        let spec = RuleSpec::new(Algorithm::CalendarWindow, "10k/month".parse().expect("a rate"));
        let rule = Rule::new("api", Origin::Configured, RuleSpec { included: Some(1000), ..spec }).expect("a rule");
        let mut row = Row { plan: Some("pro".into()), ..Row::new(&rule, MONTH, used, Age::Current) };
        row.divide(changes, false);
        row
    }

    fn parts(row: &Row) -> Vec<(&str, u64)> {
        row.parts.iter().map(|part| (part.plan.as_deref().unwrap_or("-"), part.used)).collect()
    }

    #[test]
    fn a_downgrade_turns_no_covered_token_into_overage() {
        let covered = row(5200, vec![(MONTH, change(1, "enterprise", 5000, 1_000_000))]);
        assert_eq!(parts(&covered), [("enterprise", 5000), ("pro", 200)]);
        assert_eq!((covered.included(), covered.overage()), (Some(5000), 200));

        let exceeded = row(5200, vec![(MONTH, change(1, "enterprise", 5000, 4000))]);
        assert_eq!(exceeded.overage(), 1200);
    }

    #[test]
    fn a_refund_beyond_the_last_part_comes_out_of_the_earlier_ones() {
        let changes = vec![(MONTH, change(1, "a", 500, 0)), (MONTH, change(2, "b", 700, 0))];
        assert_eq!(parts(&row(450, changes)), [("a", 450), ("b", 0), ("pro", 0)]);
    }

    #[test]
    fn only_a_drop_lowers_an_earlier_part() {
        let first = (MONTH, change(1, "enterprise", 5000, 1_000_000));
        let stale = change(2, "enterprise", 0, 1_000_000);
        assert_eq!(parts(&row(8000, vec![first.clone(), (MONTH, stale)])), [("enterprise", 5000), ("pro", 3000)]);

        let refund = PlanChange { is_drop: true, ..change(2, "pro", 1000, 0) };
        assert_eq!(parts(&row(4000, vec![first, (MONTH, refund)])), [("enterprise", 1000), ("pro", 3000)]);
    }

    #[test]
    fn tokens_that_a_plan_for_a_day_has_covered_are_no_overage() {
        let day = Period { starts: 9 * DAY, ends: 10 * DAY };
        let changes = vec![(MONTH, change(1, "enterprise", 5000, 1_000_000)), (day, change(2, "daily", 3000, 4000))];
        assert_eq!(row(8200, changes).overage(), 200);
    }

    #[test]
    fn the_parts_of_a_day_follow_those_that_rested_in_its_month() {
        let day = Period { starts: 9 * DAY, ends: 10 * DAY };
        let changes = [(MONTH, "monthly", 500), (day, "a", 3), (MONTH, "b", 507)];
        let changes = (1..).zip(changes).map(|(at, (period, plan, used))| (period, change(at, plan, used, 0)));
        assert_eq!(parts(&row(510, changes.collect())), [("monthly", 500), ("a", 3), ("b", 4), ("pro", 3)]);
    }
}
