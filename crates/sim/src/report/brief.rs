//! The short report for the terminal: for each scenario, the answer in a few sentences, and a narrow table.

use std::fmt::Write as _;

use super::words::{most_denied, outcome, part_of, wrapped};
use super::{Align, aligned, rivals, value, violations};
use crate::run::RunResult;

/// spillgate's strategies, the default accuracy first.
const OURS: [&str; 3] = ["bounded", "strict", "gossip"];
/// Heading, measure and number of decimals.
const COLUMNS: [(&str, &str, usize); 6] = [
    ("over tokens", "overshoot", 1),
    ("over %", "overshoot_percent", 1),
    ("wrong reqs", "wrong_refusals", 0),
    ("denied %", "refused_percent", 1),
    ("util %", "utilisation_percent", 1),
    ("wait p99 ms", "wait_p99_ms", 1),
];
const LEGEND: &str = "over: granted beyond the limit. wrong reqs: denied although their keys kept the limit. util: \
    granted, compared with one central limiter. --all shows all columns.";

/// The short report about these runs. All violations follow at the end.
#[must_use]
pub fn brief(results: &[RunResult]) -> String {
    let mut out = String::new();
    for runs in results.chunk_by(|a, b| a.scenario == b.scenario) {
        let mut ours_first: Vec<&RunResult> = runs.iter().collect();
        ours_first.sort_by_key(|run| OURS.iter().position(|name| *name == run.strategy).unwrap_or(OURS.len()));
        let _ = writeln!(out, "{}", runs[0].scenario);
        out.extend(sentences(&ours_first).iter().map(|sentence| wrapped("  ", sentence)));
        out += &table(&ours_first);
        let comparisons: String = runs.chunk_by(|a, b| a.seed == b.seed).map(rivals::sentence).collect();
        out.extend(comparisons.lines().filter(|line| line.contains("OUTDONE")).map(|line| wrapped("  ", line)));
        out.push('\n');
    }
    out + &wrapped("", LEGEND) + &violations(results)
}

fn sentences(runs: &[&RunResult]) -> Vec<String> {
    let first = runs[0];
    let has_seeds = runs.iter().any(|run| run.seed != first.seed);
    let offered = first.measures.offered.count;
    let central = part_of(offered.saturating_sub(first.measures.central.count), offered, "requests");
    let mut sentences = vec![first.question.clone()];
    if !has_seeds {
        sentences.push(format!("One central limiter would deny {central}."));
    }
    let badness = |run: &RunResult| [value(&run.measures, "overshoot"), value(&run.measures, "wrong_refusals")];
    for name in OURS {
        let own = runs.iter().filter(|run| run.strategy == name);
        let Some(worst) = own.reduce(|worst, run| if badness(run) > badness(worst) { run } else { worst }) else {
            continue;
        };
        let seed = if has_seeds { format!(", in its worst run (seed {}),", worst.seed) } else { String::new() };
        sentences.push(format!("spillgate's accuracy {name}{seed} {}.", outcome(worst)));
    }
    if !has_seeds {
        sentences.extend(most_denied(first));
    }
    sentences
}

fn table(runs: &[&RunResult]) -> String {
    let header = ["strategy", "seed"].into_iter().chain(COLUMNS.map(|(head, ..)| head)).map(str::to_owned);
    let mut rows: Vec<Vec<String>> = vec![header.collect()];
    for run in runs {
        let values = COLUMNS.map(|(_, name, digits)| format!("{:.digits$}", value(&run.measures, name)));
        rows.push([run.strategy.clone(), run.seed.to_string()].into_iter().chain(values).collect());
    }

    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let mut layout = vec![Align::Left(width(0))];
    layout.extend((1..rows[0].len()).map(width).map(Align::Right));
    format!("\n{}", aligned(&layout, &rows))
}
