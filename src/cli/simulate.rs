//! `spillgate simulate`: its arguments, what it prints and which files it writes.

pub(super) mod limits;
mod notes;
mod outcome;
mod overview;
mod progress;
mod summary;
mod traced;
mod traces;
mod verdict;

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::thread::available_parallelism;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use clap::builder::PossibleValuesParser;
use spillgate_config::{LimitFlag, parse_unnamed_limits};
use spillgate_core::time::Nanos;
use spillgate_readers::log::LogArgs;
use spillgate_sim::expectations::failures;
use spillgate_sim::report::{self, Report, tables::Outcome};
use spillgate_sim::run::{Job, RunResult, run_jobs};
use spillgate_sim::scenario::{NO_LEASES, Scenario};
use spillgate_sim::strategy::{self, Registered};

use super::{Exit, duration, latency};
use limits::Trial;
use notes::Notes;
use progress::Progress;
use summary::Summary;

const EXAMPLES: &str = "\
Examples:
  spillgate simulate --limit api=100/s --nodes 10           one busy key; needs no file
  spillgate simulate --config spillgate.toml --crash        what users lose when a node dies
  spillgate simulate --config spillgate.toml --regions 4,4 --rtt 70ms --partition 20s
  spillgate simulate simulations/flash-crowd.toml
  spillgate simulate simulations --out report               all of a directory; writes report/report.html
                                                            and more
  spillgate simulate simulations --table page.md            fills in the tables that page.md marks
  spillgate simulate mine.toml --strategy strict,bounded --seeds 100
  spillgate simulate mine.toml --strategy strict --seed 7 --trace decisions.csv
  spillgate simulate mine.toml --baseline before/results.json

A complete scenario:
  duration = \"10s\"
  [[limit]]
  rate = \"1000/s\"
  [[workload]]
  load = 1.5          # times the limit's rate

The same seed gives the same run on any machine. Exits with 0 if every run meets the expectations of
its scenario and breaks no invariant, with 1 if not, and with 2 if a scenario is invalid.";

/// Arguments of `spillgate simulate`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct SimulateArgs {
    /// Scenario files, or directories whose *.toml files are all run.
    #[arg(required_unless_present_any = ["limit", "config", "crash", "partition"], value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Without a file: a limit like 100/s, or as for `spillgate serve`.
    #[arg(long, value_name = "[NAME=]RATE[:BURST][,KEY=VALUE]", value_parser = parse_unnamed_limits, conflicts_with = "files")]
    pub limit: Vec<LimitFlag>,
    /// Without a file: simulate each limit and each plan of this configuration, without overrides and bans. The variables
    /// of `spillgate serve` apply.
    #[arg(long, short, value_name = "FILE", conflicts_with = "files")]
    pub config: Option<PathBuf>,
    /// Without a file: kill a node, and say what users lose.
    #[arg(long, conflicts_with = "files")]
    pub crash: bool,
    /// Without a file: split the network in two, and say what users lose. The partition lasts for up to 10m, or without a
    /// time until the end. It cuts off the first of the --regions.
    #[arg(long, value_name = "DURATION", value_parser = partition_time, conflicts_with = "files")]
    pub partition: Option<Option<Nanos>>,
    /// Without a file: the number of nodes [default: 3].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000), conflicts_with = "files")]
    pub nodes: Option<u16>,
    /// Without a file: the number of nodes in each region, like 4,4. A central store stands in the first region.
    #[arg(long, value_name = "N,N", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..=1000),
        requires = "rtt", conflicts_with_all = ["files", "nodes"])]
    pub regions: Vec<u16>,
    /// The round trip between two regions, as ping shows it.
    #[arg(long, value_name = "DURATION", value_parser = round_trip, requires = "regions", conflicts_with_all = ["files", "nodes"])]
    pub rtt: Option<Nanos>,
    /// Without a file: the delay between two nodes of a region, in one direction [default: 500us].
    #[arg(long, value_name = "DURATION", value_parser = latency, conflicts_with = "files")]
    pub latency: Option<Nanos>,
    /// Print a wide table with all columns and strategies, instead of the summary.
    #[arg(long)]
    pub all: bool,
    /// Run these strategies instead of the scenario's, separated by commas.
    #[arg(long, value_name = "S", value_delimiter = ',', value_parser = names(), hide_possible_values = true)]
    pub strategy: Vec<String>,
    /// The first seed, instead of the scenario's.
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// How many consecutive seeds to run.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub seeds: Option<u64>,
    /// Write report.html, results.json and results.csv to this directory, and create it if necessary.
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Write every decision as CSV. Several runs write a file each, with scenario, strategy and seed in its name.
    #[arg(long, value_name = "FILE")]
    pub trace: Option<PathBuf>,
    /// Fill in the tables of this Markdown page. May be repeated.
    ///
    /// Each table goes between the lines `<!-- simulated: NAME -->` and `<!-- /simulated -->`. The NAME `questions` gives
    /// the overshoot and utilisation of each strategy in each scenario. The NAME `rivals` lists the strategies that
    /// exceed the limit no more than spillgate but admit more, with the scenarios. NAME can also be the author of
    /// published figures, to compare them with runs of the same set-ups.
    #[arg(long, value_name = "FILE")]
    pub table: Vec<PathBuf>,
    /// Show the differences from this earlier results.json.
    #[arg(long, value_name = "FILE")]
    pub baseline: Option<PathBuf>,
    /// How to read the traces of workloads.
    #[command(flatten)]
    pub reading: LogArgs,
}

impl SimulateArgs {
    /// Whether the summary has only spillgate and the two usual designs.
    fn shows_few(&self) -> bool {
        self.files.is_empty() && self.strategy.is_empty() && !self.all
    }

    /// Whether `--strategy` is absent, or names a strategy that keeps a concurrency.
    fn keeps_leases(&self) -> bool {
        self.strategy.is_empty()
            || self.strategy.iter().filter_map(|name| strategy::find(name)).any(Registered::has_leases)
    }

    fn uses_all_results(&self) -> bool {
        self.out.is_some() || self.trace.is_some() || self.baseline.is_some() || !self.table.is_empty()
    }
}

fn partition_time(text: &str) -> Result<Nanos, String> {
    let time = duration(text).map_err(|error| error.to_string())?;
    let is_allowed = Nanos::ZERO < time && time <= Nanos::from_secs(600);
    if is_allowed { Ok(time) } else { Err("it must be above 0, and at most 10m".to_owned()) }
}

fn round_trip(text: &str) -> Result<Nanos, String> {
    let time = duration(text).map_err(|error| error.to_string())?;
    if time <= Nanos::from_secs(2) { Ok(time) } else { Err("it must be at most 2s".to_owned()) }
}

fn names() -> PossibleValuesParser {
    PossibleValuesParser::new(strategy::ALL.iter().map(|s| s.name))
}

/// The runs of one scenario.
struct Plan {
    file: Option<PathBuf>,
    scenario: Scenario,
    strategies: Vec<&'static Registered>,
    seeds: Vec<u64>,
}

impl Plan {
    /// The command that repeats a run.
    fn command(&self, RunResult { strategy, seed, .. }: &RunResult) -> String {
        let source = self.file.as_ref().map_or_else(|| "[the same flags]".into(), |file| file.to_string_lossy());
        format!("spillgate simulate {source} --strategy {strategy} --seed {seed}")
    }

    const fn runs(&self) -> usize {
        self.strategies.len() * self.seeds.len()
    }
}

/// Runs the simulations, and prints and writes their results.
pub(super) fn run(args: &SimulateArgs, out: &mut impl Write) -> anyhow::Result<Exit> {
    let mut notes = Notes::default();
    let trials = limits::trials(args, &mut notes)?;
    let plans = plan(args, &trials, &mut notes)?;
    let baseline = args.baseline.as_deref().map(outcome::read).transpose()?;
    let pages = args.table.iter().map(|path| outcome::Page::read(path)).collect::<anyhow::Result<Vec<_>>>()?;
    if let Some(dir) = &args.out {
        fs::create_dir_all(dir).with_context(|| format!("cannot make the directory {}", dir.display()))?;
    }

    let mut all = run_all(&plans, args.trace.as_deref())?;
    for (result, plan) in all.iter_mut().zip(plans.iter().flat_map(|plan| std::iter::repeat_n(plan, plan.runs()))) {
        let command = plan.command(result);
        result.violations.iter_mut().for_each(|violation| violation.replay.clone_from(&command));
    }

    let mut wrong = Vec::new();
    let mut outcomes = Vec::new();
    let mut rest = all.as_slice();
    for plan in &plans {
        let (results, others) = rest.split_at(plan.runs());
        rest = others;
        results.iter().for_each(|result| wrong.extend(complaints(plan, result)));
        outcomes.push(Outcome { scenario: &plan.scenario, results });
    }

    let summaries = summaries(args, &trials, &outcomes)?;
    let violations = report::violations(&all);
    let mut text = match args.all {
        true => wide_text(&trials, &outcomes, &all)?,
        false if trials.iter().any(|trial| trial.is_brief) => violations.concat(),
        false => summary_text(args, &summaries) + &violations.concat(),
    };
    if args.config.is_some() || trials.len() > 1 {
        text += &overview::text(&trials, &outcomes);
    }
    let swarms = outcomes.iter().filter(|outcome| outcome.scenario.swarm.is_some());
    text.extend(swarms.map(|swarm| report::coverage_table(swarm.results)));
    if let Some(baseline) = baseline {
        text.push_str(&report::compare(&baseline, &all));
    }
    text.extend(wrong.iter().map(String::as_str));

    let failed = [wrong, violations].concat();
    let skipped = verdict::skipped(&plans);
    skipped.iter().for_each(|text| notes.warning(text));
    let verdict = verdict::text(&plans, failed.len(), skipped.len());
    out.write_all(format!("{text}{verdict}\n").as_bytes()).context("cannot print")?;

    if let Some(dir) = &args.out {
        let chapters = summaries.iter().map(|(outcome, summary)| outcome::chapter(outcome, summary)).collect();
        outcome::write(dir, &all, &Report { verdict: &verdict, failures: &failed, notes: &notes.texts, chapters })?;
    }
    pages.iter().try_for_each(|page| page.fill(&outcomes))?;
    Ok(if failed.is_empty() { Exit::Ok } else { Exit::Negative })
}

/// The summary of each scenario that has runs. If there are `trials`, each has one of the `outcomes`.
fn summaries<'r>(
    args: &SimulateArgs,
    trials: &[Trial],
    outcomes: &[Outcome<'r>],
) -> anyhow::Result<Vec<(Outcome<'r>, Summary)>> {
    // a summary can cost a further run
    if args.all && args.out.is_none() {
        return Ok(Vec::new());
    }

    let mut summaries = Vec::new();
    for (number, outcome) in outcomes.iter().enumerate() {
        let summary = match trials.get(number) {
            Some(trial) => Some(trial.summary(outcome.results)?),
            None => Summary::of_file(outcome.scenario, outcome.results),
        };
        summaries.extend(summary.map(|summary| (*outcome, summary)));
    }
    Ok(summaries)
}

fn summary_text(args: &SimulateArgs, summaries: &[(Outcome<'_>, Summary)]) -> String {
    let is_shown = |run: &&RunResult| !args.shows_few() || summary::is_usual(&run.strategy);
    summaries.iter().map(|(outcome, summary)| summary.text(outcome.results.iter().filter(is_shown))).collect()
}

/// The wide table of `--all`, and what a fault costs in each of the `trials`.
fn wide_text(trials: &[Trial], outcomes: &[Outcome<'_>], all: &[RunResult]) -> anyhow::Result<String> {
    let mut text = report::terminal(all);
    for (trial, outcome) in trials.iter().zip(outcomes) {
        text += &trial.advice(outcome.results[0].seed)?;
    }
    Ok(text)
}

/// Runs all plans. The results have the order of the plans.
fn run_all(plans: &[Plan], trace: Option<&Path>) -> anyhow::Result<Vec<RunResult>> {
    let progress = Progress::new(plans.iter().map(|plan| (plan.scenario.name.as_str(), plan.runs())));
    if let Some(path) = trace {
        return traced::run_all(plans, path, &progress);
    }
    let jobs: Vec<Job<'_>> =
        plans.iter().flat_map(|plan| Job::all(&plan.scenario, &plan.strategies, &plan.seeds)).collect();
    let threads = available_parallelism().map_or(1, usize::from);
    Ok(run_jobs(&jobs, threads, &|job| progress.done(job)))
}

/// Reads all files before it fails, so that the error contains the problems of all of them.
fn plan(args: &SimulateArgs, trials: &[Trial], notes: &mut Notes) -> anyhow::Result<Vec<Plan>> {
    let mut plans = Vec::new();
    for trial in trials {
        plans.push(plan_one(args, None, trial.scenario()?));
    }

    let mut problems = Vec::new();
    for file in files(&args.files)? {
        match Scenario::load_with(&file, &|trace| traces::read(trace, &args.reading)) {
            Ok(scenario) if scenario.has_leases() && !args.keeps_leases() => {
                problems.push(format!("{}: {NO_LEASES}", file.display()));
            }
            Ok(scenario) => plans.push(plan_one(args, Some(file), scenario)),
            Err(error) => problems.push(error.to_string()),
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    for Plan { scenario, .. } in &plans {
        scenario.notes().iter().for_each(|text| notes.note(&format!("{}: {text}", scenario.name)));
    }
    Ok(plans)
}

/// The scenario files to run. A directory stands for all scenarios in it, sorted by name.
fn files(named: &[PathBuf]) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in named {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let context = || format!("cannot list the directory {}", path.display());
        let entries = fs::read_dir(path).with_context(context)?;
        let mut within = entries.map(|e| e.map(|e| e.path())).collect::<Result<Vec<_>, _>>().with_context(context)?;
        within.retain(|file| file.extension() == Some(OsStr::new("toml")));
        within.sort();
        if within.is_empty() {
            bail!("{}: no scenario in this directory; their names end in .toml", path.display());
        }
        files.extend(within);
    }
    Ok(files)
}

fn plan_one(args: &SimulateArgs, file: Option<PathBuf>, scenario: Scenario) -> Plan {
    let mut strategies: Vec<&'static Registered> = Vec::new();
    for one in args.strategy.iter().filter_map(|name| strategy::find(name)) {
        if !strategies.contains(&one) && (one.has_leases() || !scenario.has_leases()) {
            strategies.push(one);
        }
    }
    if strategies.is_empty() {
        strategies.clone_from(&scenario.strategies);
    }
    if args.shows_few() && !args.uses_all_results() {
        strategies.retain(|strategy| summary::is_usual(strategy.name));
    }

    let first = args.seed.unwrap_or(scenario.seed);
    // --seed without --seeds runs only that seed
    let count = args.seeds.unwrap_or(if args.seed.is_some() { 1 } else { scenario.seeds });
    let seeds = (0..count).map(|n| first.wrapping_add(n)).collect();
    Plan { file, scenario, strategies, seeds }
}

/// The expectations that a run did not meet, each with the command that repeats the run.
fn complaints(plan: &Plan, result: &RunResult) -> Vec<String> {
    let again = format!("  again: {}\n", plan.command(result));
    let scenario = &result.scenario;
    failures(&plan.scenario, result).into_iter().map(|f| format!("FAILED {scenario}: {f}\n{again}")).collect()
}

#[cfg(test)]
mod tests;
