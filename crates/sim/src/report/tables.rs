//! Writes Markdown tables into a page, between marks.
//!
//! Two lines mark the place of a table and name it:
//!
//! ```text
//! <!-- simulated: questions -->
//! <!-- /simulated -->
//! ```
//!
//! The table `questions` has scenarios as rows and strategies as columns. `rivals` lists the designs that do better
//! than spillgate. Any other name is a table of the scenarios with figures [published](crate::scenario::Published) by
//! that source.

use std::fmt::Write as _;

use spillgate_core::time::Nanos;

use super::rivals::{Rival, described, rivals};
use super::value;
use super::words::percent;
use crate::run::RunResult;
use crate::scenario::{Figure, Published, Scenario};
use crate::strategy;

const BEGIN: &str = "<!-- simulated: ";
const BEGIN_CLOSED: &str = " -->";
const END: &str = "<!-- /simulated -->";
/// A second is over the limit if more than this times the rate was admitted, as in rateguard's table.
const SECOND_OVER: f64 = 1.01;

/// A scenario and its results.
#[derive(Clone, Copy, Debug)]
pub struct Outcome<'r> {
    /// The scenario.
    pub scenario: &'r Scenario,
    /// The results, in the order in which they are shown.
    pub results: &'r [RunResult],
}

/// Why a page's tables can't be written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// The page has no marks for a table.
    #[error("no table to fill in: mark its place by the lines \"{BEGIN}questions{BEGIN_CLOSED}\" and \"{END}\"")]
    NoMarks,
    /// A table has no end mark.
    #[error("line {0}: the table has no end; add the line \"{END}\"")]
    NoEnd(usize),
    /// No scenario of the table was run.
    #[error("line {0}: table \"{1}\" would be empty: run its scenarios, or remove it")]
    Empty(usize, String),
}

/// The names of the tables in `page`.
#[must_use]
pub fn names(page: &str) -> Vec<&str> {
    page.lines().filter_map(name_of).collect()
}

fn name_of(line: &str) -> Option<&str> {
    line.trim().strip_prefix(BEGIN)?.strip_suffix(BEGIN_CLOSED)
}

/// Replaces the tables of `page` with new ones from `outcomes`. The rest of the page stays the same.
///
/// # Errors
/// [`TableError`].
pub fn fill(page: &str, outcomes: &[Outcome<'_>]) -> Result<String, TableError> {
    let mut out = String::with_capacity(page.len());
    let mut lines = page.lines().enumerate();
    let mut any = false;
    while let Some((at, line)) = lines.next() {
        let _ = writeln!(out, "{line}");
        let Some(name) = name_of(line) else { continue };
        any = true;
        let table = table(name, outcomes).ok_or_else(|| TableError::Empty(at + 1, name.to_owned()))?;
        let _ = write!(out, "{table}");
        let end = lines.find(|(_, line)| line.trim() == END).ok_or(TableError::NoEnd(at + 1))?;
        let _ = writeln!(out, "{}", end.1);
    }
    if any { Ok(out) } else { Err(TableError::NoMarks) }
}

/// The table with this name, or `None` if no scenario of it was run.
fn table(name: &str, outcomes: &[Outcome<'_>]) -> Option<String> {
    // a swarm draws a different scenario for every seed
    let all = outcomes.iter().filter(|o| o.scenario.swarm.is_none() && !o.results.is_empty());
    let chosen: Vec<Outcome<'_>> = match name {
        "rivals" => all.copied().collect(),
        "questions" => all.filter(|o| o.scenario.published.is_none()).copied().collect(),
        by => all.filter(|o| o.scenario.published.as_ref().is_some_and(|p| p.by == by)).copied().collect(),
    };
    if chosen.is_empty() {
        return None;
    }
    let text = match name {
        "rivals" => rivals_of(&chosen),
        "questions" => questions(&chosen),
        _ => published(&chosen),
    };
    Some(format!("\n{text}\n"))
}

/// A table with scenarios as rows and strategies as columns.
fn questions(outcomes: &[Outcome<'_>]) -> String {
    let ran = |name: &str| outcomes.iter().flat_map(|o| o.results).any(|r| r.strategy == name);
    // the oracle has 0 / 100 by definition
    let columns: Vec<&str> = strategy::ALL.iter().map(|s| s.name).filter(|n| *n != "oracle" && ran(n)).collect();
    let mut out = format!("| scenario | {} |\n| --- |{}\n", columns.join(" | "), " --- |".repeat(columns.len()));
    for Outcome { scenario, results } in outcomes {
        let _ = write!(out, "| {} |", scenario.name);
        for column in &columns {
            let of: Vec<&RunResult> = results.iter().filter(|r| r.strategy == *column).collect();
            let _ = write!(out, " {} |", cell(&of));
        }
        out.push('\n');
    }
    out
}

/// The highest overshoot and the mean utilisation of these runs, in percent. If some keys keep their limit, the
/// highest part of wrong denials follows.
fn cell(runs: &[&RunResult]) -> String {
    if runs.is_empty() {
        return String::new();
    }
    let over = runs.iter().map(|r| value(&r.measures, "overshoot_percent")).fold(0.0, f64::max);
    let used: f64 = runs.iter().map(|r| value(&r.measures, "utilisation_percent")).sum();
    let mut text = format!("{} / {:.1}", percent(over), used / runs.len() as f64);
    if runs.iter().any(|r| r.measures.wrong_refusals.keys_within_limit > 0) {
        let wrong = runs.iter().map(|r| value(&r.measures, "wrong_refusals_percent")).fold(0.0, f64::max);
        let _ = write!(text, " / {}", percent(wrong));
    }
    text
}

fn rivals_of(outcomes: &[Outcome<'_>]) -> String {
    let mut out = String::new();
    for ours in super::rivals::SPILLGATE_STRATEGIES {
        for (less, said) in [(true, "overshoots less"), (false, "overshoots as little")] {
            let rows = rival_rows(outcomes, less, ours);
            let _ = match rows.is_empty() {
                true => writeln!(
                    out,
                    "Of {} scenarios there is none where another design {said} and admits more than `{ours}`.\n",
                    outcomes.len()
                ),
                false => writeln!(
                    out,
                    "Where another design {said} and admits more than `{ours}` (of {} scenarios):\n\n| scenario | {ours} | other designs |\n| --- | --- | --- |\n{rows}",
                    outcomes.len()
                ),
            };
        }
    }
    out.truncate(out.trim_end().len());
    out.push('\n');
    out
}

/// A row for each scenario in which `ours` has rivals: those that overshoot `less`, or else those that overshoot as
/// little.
fn rival_rows(outcomes: &[Outcome<'_>], less: bool, ours: &str) -> String {
    let mut out = String::new();
    for outcome in outcomes {
        let all = rivals(outcome.results).filter(|r| r.less_over == less && r.ours.strategy == ours);
        let named: Vec<String> = all.map(|r| rival(&r)).collect();
        if !named.is_empty() {
            let own: Vec<&RunResult> = outcome.results.iter().filter(|r| r.strategy == ours).collect();
            let _ = writeln!(out, "| {} | {} | {} |", outcome.scenario.name, cell(&own), named.join("; "));
        }
    }
    out
}

fn rival(rival: &Rival<'_>) -> String {
    format!("{} {}", described(rival), cell(&[rival.other]))
}

/// A table that shows the published figures of each set-up above its runs here.
fn published(outcomes: &[Outcome<'_>]) -> String {
    let heads = [
        "set-up",
        "design",
        "steady, R",
        "peak second, R",
        "seconds over",
        "overshoot, %",
        "utilisation, %",
        "fairness",
    ];
    let mut out = format!("| {} | published remark |\n|{} --- |\n", heads.join(" | "), " --- |".repeat(heads.len()));
    for Outcome { scenario, results } in outcomes {
        let Some(published) = &scenario.published else { continue };
        let figures = published.figures.iter().map(figure_cells);
        let shown = |r: &&RunResult| published.beside.iter().any(|s| s.name == r.strategy);
        let runs = results.iter().filter(shown).map(|result| run_cells(published, result));
        for (n, cells) in figures.chain(runs).enumerate() {
            let row = if n == 0 { published.row.as_str() } else { "" };
            let _ = writeln!(out, "| {row} | {cells} |");
        }
    }
    out
}

fn figure_cells(figure: &Figure) -> String {
    let times = |value: Option<f64>| value.map_or_else(String::new, |v| format!("{v:.2}"));
    let over = figure.seconds_over.map_or_else(String::new, |n| n.to_string());
    let Figure { of, steady, peak, said, .. } = figure;
    format!("*published: {of}* | {} | {} | {over} | | | | {said}", times(*steady), times(*peak))
}

fn run_cells(published: &Published, result: &RunResult) -> String {
    let second = |at: Nanos| at.as_secs_f64().ceil() as usize;
    let from = second(published.span.0);
    let steady_from = second(published.steady_from);
    let rate: f64 = result.measures.limits.iter().map(|limit| limit.rate).sum();
    let admitted = |second: usize| {
        let tokens = result.measures.limits.iter().filter_map(|limit| limit.by_second.get(second));
        tokens.sum::<u64>() as f64 / rate
    };
    // leaves out the last second if `until` is within it
    let until = (published.span.1.0 / Nanos::SECOND.0) as usize;
    let steady = (steady_from..until).map(admitted).sum::<f64>() / (until - steady_from) as f64;
    let peak = (from..until).map(admitted).fold(0.0, f64::max);
    let over = (from..until).filter(|second| admitted(*second) > SECOND_OVER).count();
    let of = |name| value(&result.measures, name);
    let overshoot = percent(of("overshoot_percent"));
    let used = of("utilisation_percent");
    let fairness = of("fairness");
    let name = &result.strategy;
    format!("{name} | {steady:.2} | {peak:.2} | {over} | {overshoot} | {used:.1} | {fairness:.2} | ")
}
