//! Simulates the limits of `--limit` and `--config` without a scenario, and says what a fault costs under their settings.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use spillgate_config::{Config, Overrides};
use spillgate_core::limit::{Accuracy, Limit, OnPartition, Rule};
use spillgate_sim::report::words::{part_of, short, wrapped};
use spillgate_sim::run::{Options, RunResult, run_watched};
use spillgate_sim::scenario::{Fault, Scenario, ScenarioLimit, Setup};
use spillgate_sim::strategy;

use super::SimulateArgs;
use super::notes::Notes;
use super::summary::{self, Row, Summary};
use crate::cli::serve::ServeArgs;

/// One limit on a cluster, with or without a fault.
pub(super) struct Trial {
    setup: Setup,
    rule: Arc<Rule>,
    /// The cluster's `on_partition`, if it names one.
    default: Option<OnPartition>,
    fault: Option<Fault>,
}

/// A trial for each limit and each fault.
pub(super) fn trials(args: &SimulateArgs, notes: &mut Notes) -> anyhow::Result<Vec<Trial>> {
    if !args.files.is_empty() {
        return Ok(Vec::new());
    }

    let overrides = overrides(args)?;
    let config = Config::load(args.config.as_deref(), &overrides)?;
    let default = overrides.on_partition.or(config.on_partition());

    let mut setup = Setup::uniform(args.nodes.map(usize::from), args.latency)?;
    adopt_times(&mut setup, &config);

    let faults = match (args.crash, args.partition) {
        (false, false) => vec![None],
        (true, false) => vec![Some(Fault::Crash)],
        (false, true) => vec![Some(Fault::Partition)],
        (true, true) => vec![Some(Fault::Crash), Some(Fault::Partition)],
    };
    ensure!(faults == [None] || setup.nodes.initial() > 1, "--crash and --partition need --nodes 2 or more");

    let mut trials = Vec::new();
    for rule in rules(args, &config, notes)? {
        trials.extend(faults.iter().map(|&fault| Trial {
            setup: setup.clone(),
            rule: Arc::clone(&rule),
            default,
            fault,
        }));
    }
    Ok(trials)
}

/// The limits of `--limit`. With a file, the variables of `spillgate serve` apply too, unless a flag overrides them.
fn overrides(args: &SimulateArgs) -> anyhow::Result<Overrides> {
    let names = Vec::from_iter(flagged(args));
    for (index, name) in names.iter().enumerate() {
        let is_new = !names[..index].contains(name);
        ensure!(is_new, "two limits are called {name}: give each its own name, like --limit web=100/s");
    }

    let mut node = match args.config {
        Some(_) => ServeArgs::from_variables().context("a variable is invalid; `spillgate serve --check` names it")?,
        None => ServeArgs::default(),
    };
    for variable in &mut node.limit {
        variable.limits.retain(|limit| !names.contains(&limit.rule().limit()));
        variable.options.retain(|(limit, _)| !names.contains(&limit.as_str()));
    }
    node.limit.extend(args.limit.iter().cloned());

    Ok(Overrides { is_trial: true, ..node.overrides() })
}

/// The names of the limits in `--limit`.
fn flagged(args: &SimulateArgs) -> impl Iterator<Item = &str> {
    args.limit.iter().flat_map(|flag| &flag.limits).map(|limit| limit.rule().limit())
}

/// Gives the simulated nodes the intervals and timeouts of `config`.
pub(in crate::cli) fn adopt_times(setup: &mut Setup, config: &Config) {
    if let Some(cluster) = &config.cluster {
        setup.nodes.gossip_interval = cluster.gossip_interval;
        setup.nodes.stale_after = cluster.stale_after;
        setup.nodes.forget_after = cluster.forget_after;
    }
}

/// The rules of `--limit`, and those of the file's other limits.
fn rules(args: &SimulateArgs, config: &Config, notes: &mut Notes) -> anyhow::Result<Vec<Arc<Rule>>> {
    let has_rate = |rule: &Rule| !rule.rate().is_blocked_or_unlimited() && !rule.is_concurrency();
    config.limit_warnings.iter().for_each(|warning| notes.note(warning));
    if config.redis.is_some() || config.memcached.is_some() {
        notes.note("the nodes are simulated as a cluster, without their central store");
    }

    let mut rules: Vec<Arc<Rule>> = Vec::new();
    for limit in flagged(args).filter_map(|name| config.limits.find(name)) {
        let rule = limit.rule();
        ensure!(has_rate(rule), "limit {}: a simulation without a file needs a rate like 100/s", rule.limit());
        note_unsimulated(limit, notes);
        rules.push(Arc::clone(rule));
    }

    for (name, limit) in config.limits.iter() {
        if rules.iter().any(|rule| rule.limit() == name) {
            continue;
        }
        if has_rate(limit.rule()) {
            note_unsimulated(limit, notes);
            rules.push(Arc::clone(limit.rule()));
        } else {
            notes.note(&format!("limit {name} is left out, because it has no rate like 100/s"));
        }
    }

    ensure!(!rules.is_empty(), "there is no limit to simulate: give one like --limit api=100/s");
    Ok(rules)
}

fn note_unsimulated(limit: &Limit, notes: &mut Notes) {
    let rule = limit.rule();
    let settings = [
        ("plans", limit.plans().next().is_some()),
        ("overrides", !limit.overrides().is_empty()),
        ("ban", rule.spec().ban.is_some()),
        ("dry run", !rule.spec().enforce),
    ];

    let names = Vec::from_iter(settings.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| *name)).join(" and ");
    if !names.is_empty() {
        notes.note(&format!(
            "limit {} is simulated without its {names}; `spillgate replay` has all settings",
            rule.limit()
        ));
    }
}

impl Trial {
    pub fn scenario(&self) -> anyhow::Result<Scenario> {
        let limit = ScenarioLimit::like(&self.rule, Vec::new())?.with_default_on_partition(self.default)?;
        Ok(self.scenario_of(limit))
    }

    fn scenario_of(&self, limit: ScenarioLimit) -> Scenario {
        match self.fault {
            Some(fault) => self.setup.failing(limit, fault),
            None => self.setup.overloading(limit),
        }
    }

    /// The summary of the trial's `runs`. A fault adds a run with the opposite choice of `on_partition`.
    pub fn summary(&self, runs: &[RunResult]) -> anyhow::Result<Summary> {
        let (accuracy, on_partition) = self.settings();
        let rows = summary::rows(runs, Some(accuracy.as_str()));
        let first = rows[0].run;
        let is_own = first.strategy == accuracy.as_str();

        let name = self.rule.limit();
        let answer = Self::answer(&rows);
        let situation = match self.fault {
            None => "if a key is flooded",
            Some(Fault::Crash) => "if a node dies",
            Some(Fault::Partition) => "if the network splits",
        };
        let settings = match (is_own, self.fault) {
            (false, _) => format!("the strategy {}", first.strategy),
            (true, None) => format!("your accuracy = {:?}", accuracy.as_str()),
            (true, Some(_)) => format!("your {}", described((accuracy, on_partition))),
        };
        let mut said = Summary {
            strategy: first.strategy.clone(),
            answer: vec![format!("{name}: {situation}, {} That is with {settings}.", answer.trim_end())],
            remarks: Vec::new(),
            variant: None,
        };
        let Some(fault) = self.fault.filter(|_| is_own) else { return Ok(said) };

        let other = self.opposite();
        let run = self.run(other, first.seed)?;
        let label = format!("{} with {:?}", run.strategy, other.1.as_str());
        let change =
            if other.0 == accuracy { format!("on_partition = {:?}", other.1.as_str()) } else { described(other) };
        let seed = if summary::has_seeds(&rows) { format!(" and only seed {}", first.seed) } else { String::new() };
        said.answer.push(format!("With {change}{seed}, {}", Self::answer(&summary::rows([&run], None))));
        said.remarks = self.warnings(fault);

        // under gossip, the opposite choice may be a row already
        said.variant = (other.1 != on_partition).then_some(RunResult { strategy: label, ..run });
        Ok(said)
    }

    /// Ends a sentence with the answer. A crash adds the worst key, because the average hides the dead node's own users.
    fn answer(rows: &[Row<'_>]) -> String {
        format!("{}. {}", summary::answer(rows), summary::worst_key(rows))
    }

    /// What follows the table of `--all`: the fault's cost under both choices. Empty without a fault.
    pub fn advice(&self, seed: u64) -> anyhow::Result<String> {
        let Some(fault) = self.fault else { return Ok(String::new()) };
        let name = if fault == Fault::Crash { "crash" } else { "partition" };

        let mut text = format!("What a {name} costs under {}, with seed {seed}\n", self.rule.limit());
        for (start, settings) in [("With your", self.settings()), ("With", self.opposite())] {
            let measures = self.run(settings, seed)?.measures;
            let wrong = measures.wrong_refusals;
            let mut sentence = format!(
                "{start} {}, users who keep their limit are denied {}. In this run, a key gets up to {} tokens beyond \
                 its limit.",
                described(settings),
                part_of(wrong.requests, wrong.requests_within_limit, "requests"),
                short(measures.limits[0].overshoot)
            );
            if wrong.worst_key_refused > 0 {
                let lost = part_of(wrong.worst_key_refused, wrong.worst_key_requests, "requests");
                sentence += &format!(" After the crash, the worst-hit key within the limit loses {lost}.");
            }
            text += &wrapped("  ", &sentence);
        }
        Ok(text + &summary::indented(&self.warnings(fault)))
    }

    fn warnings(&self, fault: Fault) -> Vec<String> {
        let forget_after = self.setup.nodes.forget_after;
        let who = match fault {
            Fault::Crash => "the other nodes have",
            Fault::Partition => "each side has",
        };

        let price = "Under \"continue\", each side of a partition grants the whole limit.";
        let later = format!("After forget_after = \"{forget_after}\", {who} the whole limit in any case.");
        vec![price.to_owned(), later]
    }

    fn settings(&self) -> Settings {
        (self.rule.spec().accuracy, self.rule.on_partition(self.default))
    }

    fn opposite(&self) -> Settings {
        match self.settings() {
            (Accuracy::Gossip, _) => (Accuracy::default(), OnPartition::Share),
            (accuracy, OnPartition::Continue) => (accuracy, OnPartition::Share),
            (accuracy, _) => (accuracy, OnPartition::Continue),
        }
    }

    fn run(&self, (accuracy, on_partition): Settings, seed: u64) -> anyhow::Result<RunResult> {
        let strategy = strategy::find(accuracy.as_str()).context("the simulator lacks this accuracy")?;
        let limit = ScenarioLimit::like(&self.rule, Vec::new())?.with_on_partition(on_partition)?;
        Ok(run_watched(&self.scenario_of(limit), strategy, seed, Options::default()))
    }
}

/// The settings of a limit that decide what a fault costs.
type Settings = (Accuracy, OnPartition);

fn described((accuracy, on_partition): Settings) -> String {
    format!("accuracy = {:?} and on_partition = {:?}", accuracy.as_str(), on_partition.as_str())
}
