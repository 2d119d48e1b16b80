//! The last table of a simulation without a file: a verdict for each limit, plan and fault.

use spillgate_sim::measure::{Measures, Peak};
use spillgate_sim::report::tables::Outcome;
use spillgate_sim::report::words::{percent, seconds, wrapped};
use spillgate_sim::run::RunResult;
use spillgate_sim::scenario::Fault;

use super::limits::Trial;
use super::summary::{most_exceeding, rows, runs_of_first};
use crate::cli::terminal_text::{table, whole_tokens};

const HEADER: [&str; 10] =
    ["limit", "plan", "rate", "accuracy", "fault", "over the limit", "when", "wrongly denied", "p99 wait", "central"];
const LEGEND: &str = "\"over the limit\" is the most tokens that a key gets too many, also in percent of its capacity. \"wrongly \
    denied\" are the users who keep their limit and are denied, and the part of all such users' requests. \"central\" is the p99 \
    wait for a central store, which is not simulated for a concurrency.";

/// The table, with the cluster above it. Each of the `trials` has one of the `outcomes`.
pub(super) fn text(trials: &[Trial], outcomes: &[Outcome<'_>]) -> String {
    let Some(first) = trials.first() else { return String::new() };
    let lines = trials.iter().zip(outcomes).map(|(trial, outcome)| line(trial, outcome.results)).collect();

    let mut sentences = vec![format!("Each limit and plan on {}.", first.setup.description)];
    for trial in trials.iter().filter(|trial| trial.rule == first.rule) {
        sentences.push(situation(trial.fault));
    }

    let above = wrapped("", &sentences.join(" "));
    format!("{above}\n{}\n\n{}\n", table(&HEADER, lines), wrapped("  ", LEGEND))
}

fn situation(fault: Option<Fault>) -> String {
    match fault {
        None => "One key asks for twice its limit.".to_owned(),
        Some(Fault::Crash) => "In a crash, the last node dies.".to_owned(),
        Some(Fault::Partition(None)) => "A partition lasts until the end.".to_owned(),
        Some(Fault::Partition(Some(lasts))) => format!("A partition lasts for {lasts}."),
    }
}

/// The cells for the `runs` of a trial. Of several seeds, the worst one counts for each.
fn line(trial: &Trial, runs: &[RunResult]) -> Vec<String> {
    let rows = rows(runs, Some(trial.strategy()));
    let own = runs_of_first(&rows);
    let central = Vec::from_iter(runs.iter().filter(|run| run.strategy == "central"));

    let measures = &most_exceeding(&rows).measures;
    let (over, time) = match measures.most_exceeded() {
        Some((limit, peak)) => {
            (format!("{} ({} %)", whole_tokens(peak.tokens), percent(limit.overshoot_percent)), time_of(measures, peak))
        }
        None => ("0".to_owned(), "-".to_owned()),
    };

    vec![
        trial.rule.limit().to_owned(),
        trial.rule.plan().map_or("-", |plan| plan).to_owned(),
        trial.rule.rate().to_string(),
        rows[0].run.strategy.clone(),
        trial.fault.map_or("-", Fault::name).to_owned(),
        over,
        time,
        wrongly_denied(&own),
        wait(&own),
        if central.iter().copied().any(misses_store) { "times out".to_owned() } else { wait(&central) },
    ]
}

fn time_of(measures: &Measures, peak: Peak) -> String {
    let relation = match measures.fault_at(peak) {
        Some(fault) if peak.middle_ms() <= fault.until_ms => ", in the fault",
        Some(_) => ", after the fault",
        None if measures.spans.is_empty() => "",
        None => ", before the fault",
    };
    format!("{} to {} s{relation}", seconds(peak.from_ms), seconds(peak.until_ms))
}

fn wrongly_denied(runs: &[&RunResult]) -> String {
    let worst = runs.iter().map(|run| run.measures.wrong_refusals).max_by_key(|wrong| wrong.requests);
    match worst.filter(|wrong| wrong.keys_within_limit > 0) {
        Some(wrong) => {
            format!("{} of {} ({} %)", wrong.keys, wrong.keys_within_limit, percent(wrong.requests_percent()))
        }
        None => "-".to_owned(),
    }
}

fn misses_store(run: &RunResult) -> bool {
    run.measures.denials().any(|(reason, _)| reason == "unreachable")
}

fn wait(runs: &[&RunResult]) -> String {
    let longest = runs.iter().map(|run| run.measures.waits.p99_ms).reduce(f64::max);
    longest.map_or_else(|| "-".to_owned(), |millis| format!("{millis:.1} ms"))
}
