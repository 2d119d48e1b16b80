//! Simulates the busiest time of each limit on a cluster, with each accuracy.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use indicatif::ProgressBar;
use spillgate_config::Config;
use spillgate_core::internals::algorithm::Gauge;
use spillgate_core::internals::amount::Amount;
use spillgate_core::limit::{COST_MAX, OverrideSpec};
use spillgate_core::time::{Nanos, Now};
use spillgate_recording::Action;
use spillgate_sim::observe::Reason;
use spillgate_sim::run::{Options, RunResult, run_watched};
use spillgate_sim::scenario::{RecordedRequest, Scenario, ScenarioLimit, Setup};
use spillgate_sim::strategy;
use spillgate_text::counted;

use super::args::ReplayArgs;
use super::results::{AccuracyResults, ClusterResults, Results, format_time};
use super::routed::{Names, Routed};
use super::sorted::{self, LoggedCheck, Takes};
use super::tally::Tally;
use super::timeline::BUSIEST_SECONDS;
use crate::cli::simulate::limits::adopt_times;

/// The most requests that are simulated for one limit.
const REQUESTS_MAX: usize = 200_000;
/// The time in which a cluster grants the earlier usage, before the requests of the log begin.
const WARM_UP: Nanos = Nanos::from_secs(2);
const ACCURACIES: [&str; 3] = ["strict", "bounded", "gossip"];

/// The cluster to simulate, if a flag asks for one. By default, it has as many nodes as the log names.
pub(super) fn setup(
    args: &ReplayArgs,
    config: &Config,
    scenario: Option<Setup>,
    logged_nodes: usize,
) -> anyhow::Result<Option<Setup>> {
    let is_wanted = args.nodes.is_some() || args.latency.is_some() || args.reading.node.is_some();
    if scenario.is_some() || !is_wanted {
        return Ok(scenario);
    }
    let nodes = args.nodes.map(usize::from).or((logged_nodes > 0).then_some(logged_nodes));
    let mut setup = Setup::uniform(nodes, args.latency).context("the log names too many nodes; give --nodes")?;
    adopt_times(&mut setup, config);
    Ok(Some(setup))
}

/// The checks of one limit that are simulated.
#[derive(Clone, Default)]
struct Sample {
    checks: Vec<LoggedCheck>,
    is_partial: bool,
    start: Nanos,
    /// The denied keys' gauges before the simulated time. A slow limit would deny nothing in two minutes without them.
    earlier: BTreeMap<u32, Gauge>,
}

impl Sample {
    fn count_earlier(&mut self, limit: &Tally, check: LoggedCheck) {
        let rule = limit.other_rules.get(&check.key).unwrap_or(&limit.rule);
        let is_slow = !rule.rate().is_blocked_or_unlimited()
            && rule.capacity() as f64 > rule.rate().per_second() * BUSIEST_SECONDS as f64;
        if !is_slow || !limit.has_denied(check.key) {
            return;
        }

        let now = Now { wall: check.time.0, ..Now::at(check.time) };
        let gauge = self.earlier.entry(check.key).or_insert_with(|| Gauge::full(rule, rule.whole(), now));
        let level = gauge.level(rule, rule.whole(), now);
        let cost = Amount::tokens(check.cost);
        if cost <= level || check.action == Action::Earlier {
            gauge.spend(rule, rule.whole(), now, level, cost);
        }
    }

    /// Sets the start, and puts a check with each key's earlier usage before the others.
    fn begin(&mut self, limit: &Tally) {
        let now = Now { wall: limit.busiest.start.0, ..Now::at(limit.busiest.start) };
        let time = limit.busiest.start.since(WARM_UP);
        let mut warm_up = Vec::new();
        for check in &self.checks {
            let Some(gauge) = self.earlier.remove(&check.key) else { continue };
            let rule = limit.other_rules.get(&check.key).unwrap_or(&limit.rule);
            let used = (rule.whole() - gauge.level(rule, rule.whole(), now)).ceil().min(rule.capacity()).min(COST_MAX);
            if used > 0 {
                warm_up.push(LoggedCheck { time, cost: used, ..*check });
            }
        }

        self.start = if warm_up.is_empty() { limit.busiest.start } else { time };
        self.checks.splice(..0, warm_up);
    }
}

fn samples(routed: &mut Routed, limits: &[Tally]) -> std::io::Result<Vec<Sample>> {
    let mut samples = vec![Sample::default(); limits.len()];
    routed.checks.for_each(|check| {
        if check.takes == Takes::Never || !check.action.takes_tokens() {
            return;
        }

        let limit = &limits[check.limit as usize];
        let sample = &mut samples[check.limit as usize];
        let busiest = limit.busiest.start..limit.busiest.start.plus(Nanos::from_secs(BUSIEST_SECONDS));
        if check.action == Action::Earlier {
            return sample.count_earlier(limit, check);
        }
        if check.time < busiest.start {
            sample.count_earlier(limit, check);
        }
        if !busiest.contains(&check.time) || sample.checks.len() == REQUESTS_MAX {
            sample.is_partial = true;
            return;
        }
        // a cluster changes nothing for a key that is unlimited or blocked
        let rule = limit.other_rules.get(&check.key).unwrap_or(&limit.rule);
        if check.cost > 0 && !rule.rate().is_blocked_or_unlimited() {
            sample.checks.push(LoggedCheck { cost: check.cost.min(COST_MAX), ..check });
        }
    })?;

    samples.iter_mut().zip(limits).for_each(|(sample, limit)| sample.begin(limit));
    Ok(samples)
}

/// Adds the simulation of each limit to `results`.
pub(super) fn simulate(
    setup: &Setup,
    routed: &mut Routed,
    limits: &[Tally],
    results: &mut Results,
    progress: &ProgressBar,
) -> anyhow::Result<()> {
    let samples = samples(routed, limits).context(sorted::FAILURE)?;
    progress.set_length((ACCURACIES.len() * samples.iter().filter(|sample| !sample.checks.is_empty()).count()) as u64);
    let nodes = setup.nodes.initial();
    if !routed.nodes.is_empty() && routed.nodes.len() != nodes {
        let logged = counted(routed.nodes.len(), "node");
        results.notes.push(format!("The log names {logged}, and the simulated cluster has {nodes}."));
    }

    for ((limit, sample), limit_results) in limits.iter().zip(samples).zip(&mut results.limits) {
        if sample.checks.is_empty() {
            continue;
        }

        let scenario = scenario(setup, limit, &sample, &routed.nodes)?;
        let seconds = scenario.duration.0.div_ceil(Nanos::SECOND.0);
        if scenario.events.iter().any(|event| event.at >= scenario.duration) {
            let name = &limit_results.name;
            results.notes.push(format!("Some events come after the {seconds} s that are simulated for {name}."));
        }

        let runs = run_all(&scenario, progress);
        let central = runs[0].measures.central.count;
        limit_results.cluster = Some(ClusterResults {
            nodes,
            from: format_time(sample.start),
            has_earlier_usage: sample.start < limit.busiest.start,
            seconds,
            requests: sample.checks.len() as u64,
            whole_log: !sample.is_partial,
            denied_by_one_node: sample.checks.len() as u64 - central,
            denied_in_replay: limit.busiest.most.denied,
            accuracies: runs.into_iter().map(accuracy_results).collect(),
            description: setup.description.clone(),
        });
    }
    Ok(())
}

/// The keys of the scenario are the indices of the log's keys.
fn scenario(setup: &Setup, limit: &Tally, sample: &Sample, nodes: &Names) -> anyhow::Result<Scenario> {
    let checks = &sample.checks;
    let override_of = |key: u32| {
        let rule = limit.other_rules.get(&key)?;
        Some(OverrideSpec { key: key.to_string(), rate: Some(rule.rate()), burst: rule.spec().burst })
    };
    let keys: BTreeSet<u32> = checks.iter().map(|check| check.key).collect();
    let simulated = ScenarioLimit::like(&limit.rule, keys.into_iter().filter_map(override_of).collect())?;
    let request = |check: &LoggedCheck| RecordedRequest {
        at: check.time.since(sample.start),
        key: check.key.to_string(),
        cost: check.cost,
        node: check.node.map(|node| nodes[usize::from(node)].to_string()),
    };
    Ok(setup.replaying(simulated, &checks.iter().map(request).collect::<Vec<_>>()))
}

fn run_all(scenario: &Scenario, progress: &ProgressBar) -> [RunResult; ACCURACIES.len()] {
    let run = |accuracy| {
        let strategy = strategy::find(accuracy).expect("each accuracy is a strategy");
        let result = run_watched(scenario, strategy, scenario.seed, Options::default());
        progress.inc(1);
        result
    };
    std::thread::scope(|scope| {
        let threads = ACCURACIES.map(|accuracy| scope.spawn(move || run(accuracy)));
        threads.map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

fn accuracy_results(run: RunResult) -> AccuracyResults {
    let measures = &run.measures;
    let is_undecided = |reason: &str| [Reason::Unanswered, Reason::Unavailable].map(Reason::as_str).contains(&reason);
    let undecided = measures.denials().filter(|(reason, _)| is_undecided(reason)).map(|(_, count)| count).sum();
    AccuracyResults {
        denied: measures.denials().map(|(_, count)| count).sum::<u64>() - undecided,
        undecided,
        overshoot: measures.limits[0].overshoot,
        wrong_refusals: measures.wrong_refusals.requests,
        wrongly_refused_keys: measures.wrong_refusals.keys,
        wait_median_ms: measures.waits.median_ms,
        wait_p99_ms: measures.waits.p99_ms,
        wait_max_ms: measures.waits.max_ms,
        accuracy: run.strategy,
    }
}
