//! Completes the rows of an entry with what only the limits and the records know: their parts, and their age.

use crate::metering::{Age, Row};
use crate::model::limit::{Catalog, KeySettings, Origin, Period, Rule, RuleSpec};
use crate::model::records::RowLength;
use crate::model::time::{Nanos, Now};
use crate::table::Entry;

impl Catalog {
    /// The rows of `entry`, the newest first. None is marked as final.
    pub(crate) fn rows(&self, entry: &Entry, now: Now) -> Vec<Row> {
        let mut previous = None;
        entry.periods().rows(&entry.running_stay(), now, |row, rule| {
            self.divide(entry, row, rule);
            if row.age == Age::Current {
                return;
            }

            let is_shorter = |period| self.row_length(rule.limit(), period) == RowLength::Shorter;
            let has_shorter_plan = entry.metered_period().is_some_and(is_shorter);
            if (has_shorter_plan || is_shorter(row.period))
                && let Some(Period { starts, ends }) =
                    *previous.get_or_insert_with(|| self.previous_period(entry.rule(), now))
            {
                // each short row belongs to one period of the limit, so that it is billed once
                let began_before =
                    if is_shorter(row.period) { row.period.ends <= ends } else { row.period.starts < ends };
                row.age = if starts < row.period.ends && began_before { Age::Previous } else { Age::Earlier };
            }
        })
    }

    /// The row of a key's running period under `rule`, even if the key has no `entry`.
    pub(crate) fn running_row(&self, entry: Option<&Entry>, rule: &Rule, now: Now) -> Row {
        let Some(entry) = entry else {
            let mut row = Row::new(rule, rule.period(rule.part_at(now.wall)), 0, Age::Current);
            row.divide(Vec::new(), is_plan_named(rule));
            return row;
        };

        let mut row = Row::new(entry.rule(), entry.running().period(), entry.missing(now).ceil(), Age::Current);
        self.divide(entry, &mut row, entry.rule());
        row
    }

    /// Sets the parts of a `row` of `entry`, which has ended under `rule` or has it now.
    fn divide(&self, entry: &Entry, row: &mut Row, rule: &Rule) {
        let mut changes = Vec::new();
        if let Some(key) = entry.text() {
            for period in entry.periods().sources(row.period) {
                let is_in_row = |at: u64| {
                    entry.periods().row_at(entry.running(), period, Nanos::from_millis(at + 1).0) == row.period
                };
                let noted = self.records.plan_changes(rule.limit(), key, [period.starts, period.ends]);
                changes.extend(noted.into_iter().filter(|change| is_in_row(change.at)).map(|change| (period, change)));
            }
        }
        row.divide(changes, is_plan_named(rule));
    }

    /// How a `period` compares with those of `limit`.
    pub(crate) fn row_length(&self, limit: &str, period: Period) -> RowLength {
        let rule = self.limits.find(limit).map(|limit| limit.rule()).filter(|rule| rule.is_metered());
        if rule.is_some_and(|rule| period.is_shorter_than(rule.window())) {
            RowLength::Shorter
        } else {
            RowLength::Usual
        }
    }

    /// The previous period of a key with that `rule`. If the rule has shorter periods than its limit, this is the limit's
    /// previous period, with the key's billing day.
    pub(crate) fn previous_period(&self, rule: &Rule, now: Now) -> Option<Period> {
        let previous = |rule: &Rule| Some(rule.period(rule.part_at(now.wall).checked_sub(1)?));
        let of_limit = self.limits.find(rule.limit())?.rule();
        if !rule.is_metered() || !of_limit.is_metered() {
            return None;
        }

        if rule.window() >= of_limit.window() {
            return previous(rule);
        }
        if rule.anchor() == of_limit.anchor() {
            return previous(of_limit);
        }
        let spec = RuleSpec { anchor: rule.spec().anchor.clone(), ..of_limit.spec().clone() };
        previous(&Rule::new(rule.limit(), Origin::Configured, spec).ok()?)
    }
}

/// Whether a `rule` has a plan that only a request has named.
fn is_plan_named(rule: &Rule) -> bool {
    let is_in_settings = || rule.source().settings.as_deref().and_then(KeySettings::decode)?.plan;
    rule.plan().is_some() && rule.asked_plan().is_some() && is_in_settings().is_none()
}
