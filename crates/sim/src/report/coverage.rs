//! Adds up how much the checkers have checked in many runs.

use super::words::short;
use super::{Align, aligned};
use crate::checker::{Checked, RuleCoverage, Unit};
use crate::run::RunResult;

/// How much of many runs a checker has checked by one of its rules.
#[derive(Clone, Debug, PartialEq)]
pub struct Coverage<'r> {
    /// The checker.
    pub checker: &'r str,
    /// The rule.
    pub rule: &'r str,
    /// The runs that had checkers. A run counts as checked if one of its cases was.
    pub runs: Checked,
    /// The intervals of those runs, see [`RuleCoverage::intervals`].
    pub time: Checked,
    /// The cases of those runs.
    pub cases: Checked,
    /// The median and the maximum of [`RuleCoverage::tolerance`] over the checked runs. `None` if there are none.
    pub tolerance: Option<(f64, f64)>,
    /// The unit of the tolerance.
    pub unit: Unit,
}

/// The coverage of each rule, in the order of the checkers.
#[must_use]
pub fn coverage(results: &[RunResult]) -> Vec<Coverage<'_>> {
    let mut rules: Vec<Vec<&RuleCoverage>> = Vec::new();
    for checked in results.iter().flat_map(|result| &result.checked) {
        match rules.iter_mut().find(|runs| runs[0].checker == checked.checker && runs[0].rule == checked.rule) {
            Some(runs) => runs.push(checked),
            None => rules.push(vec![checked]),
        }
    }
    rules.iter().map(|runs| add_up(runs)).collect()
}

fn add_up<'r>(runs: &[&'r RuleCoverage]) -> Coverage<'r> {
    let sum = |of: fn(&RuleCoverage) -> Checked| Checked {
        checked: runs.iter().map(|run| of(run).checked).sum(),
        all: runs.iter().map(|run| of(run).all).sum(),
    };
    let mut tolerances: Vec<f64> = runs.iter().filter(|run| run.cases.checked > 0).map(|run| run.tolerance).collect();
    tolerances.sort_by(f64::total_cmp);
    Coverage {
        checker: &runs[0].checker,
        rule: &runs[0].rule,
        runs: Checked { checked: tolerances.len() as u64, all: runs.len() as u64 },
        time: sum(|run| run.intervals),
        cases: sum(|run| run.cases),
        tolerance: tolerances.last().map(|largest| (tolerances[tolerances.len() / 2], *largest)),
        unit: runs[0].unit,
    }
}

/// The coverage as a table for the terminal. It is empty if no run had checkers.
#[must_use]
pub fn coverage_table(results: &[RunResult]) -> String {
    let all = coverage(results);
    let Some(width) = all.iter().map(|one| one.rule.len()).max() else { return String::new() };
    let layout =
        [Align::Left(12), Align::Left(width), Align::Right(6), Align::Right(6), Align::Right(7), Align::Left(0)];
    let header = ["checker", "rule", "runs %", "time %", "cases %", "tolerance: median, largest"];

    let mut rows = vec![Vec::from(header.map(str::to_owned))];
    for Coverage { checker, rule, runs, time, cases, tolerance, unit } in all {
        let unit = match unit {
            Unit::Percent => "%",
            Unit::Seconds => "s",
        };
        let tolerance = match tolerance {
            Some((median, largest)) => format!("{} {unit}, {} {unit}", short(median), short(largest)),
            None => "nothing checked".to_owned(),
        };
        let [runs, time, cases] = [runs, time, cases].map(|part| format!("{:.1}", part.percent()));
        rows.push(vec![checker.to_owned(), rule.to_owned(), runs, time, cases, tolerance]);
    }
    format!("what was checked in {}\n{}", results[0].scenario, aligned(&layout, &rows))
}
