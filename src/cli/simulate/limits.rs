//! Simulates the limits of `--limit` and `--config` without a scenario, and says what a fault costs under their settings.

use std::iter::once;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use spillgate_config::{Config, Overrides};
use spillgate_core::limit::{Accuracy, Limit, OnPartition, Rule};
use spillgate_sim::report::words::{part_of, short, wrapped};
use spillgate_sim::run::{Options, RunResult, run_watched};
use spillgate_sim::scenario::{Fault, NO_LEASES, Scenario, ScenarioLimit, Setup};
use spillgate_sim::strategy;

use super::SimulateArgs;
use super::notes::Notes;
use super::summary::{self, Row, Summary};
use crate::cli::serve::ServeArgs;

/// The most trials that the command compares with other settings. More would take long, and fill many screens.
const COMPARED_MAX: usize = 3;

/// One limit or plan on a cluster, with or without a fault.
pub(super) struct Trial {
    pub setup: Setup,
    pub rule: Arc<Rule>,
    /// The cluster's `on_partition`, if it names one.
    default: Option<OnPartition>,
    pub fault: Option<Fault>,
    /// Whether it runs only with its own settings and with a central store, and has only a row in the last table.
    pub is_brief: bool,
}

/// A trial for each limit, each plan and each fault.
pub(super) fn trials(args: &SimulateArgs, notes: &mut Notes) -> anyhow::Result<Vec<Trial>> {
    if !args.files.is_empty() {
        return Ok(Vec::new());
    }

    let overrides = overrides(args)?;
    let config = Config::load(args.config.as_deref(), &overrides)?;
    let default = overrides.on_partition.or(config.on_partition());

    let mut setup = setup(args)?;
    adopt_times(&mut setup, &config);

    let mut faults = vec![args.crash.then_some(Fault::Crash), args.partition.map(Fault::Partition)];
    faults.retain(Option::is_some);
    if faults.is_empty() {
        faults.push(None);
    }
    ensure!(faults == [None] || setup.nodes.initial() > 1, "--crash and --partition need --nodes 2 or more");

    let rules = rules(args, &config, notes)?;
    let is_brief = args.shows_few() && rules.len() * faults.len() > COMPARED_MAX;
    let mut trials = Vec::new();
    for rule in rules {
        trials.extend(faults.iter().map(|&fault| Trial {
            setup: setup.clone(),
            rule: Arc::clone(&rule),
            default,
            fault,
            is_brief,
        }));
    }
    Ok(trials)
}

fn setup(args: &SimulateArgs) -> anyhow::Result<Setup> {
    let Some(round_trip) = args.rtt else { return Ok(Setup::uniform(args.nodes.map(usize::from), args.latency)?) };
    let sizes = Vec::from_iter(args.regions.iter().copied().map(usize::from));
    ensure!(sizes.len() > 1, "--regions needs the nodes of two or more regions, like 4,4; for one region, use --nodes");
    ensure!(sizes.iter().sum::<usize>() <= 1000, "--regions may have 1000 nodes in all");

    Ok(Setup::in_regions(&sizes, args.latency, round_trip)?)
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

/// The rules of `--limit`, and those of the file's other limits. The plans of each limit follow it.
fn rules(args: &SimulateArgs, config: &Config, notes: &mut Notes) -> anyhow::Result<Vec<Arc<Rule>>> {
    config.limit_warnings.iter().for_each(|warning| notes.note(warning));
    if config.redis.is_some() || config.memcached.is_some() {
        notes.note("the nodes are simulated as a cluster, without their central store");
    }

    let names = Vec::from_iter(flagged(args));
    let of_flags = names.iter().filter_map(|name| config.limits.find(name));
    let others = config.limits.iter().filter(|(name, _)| !names.contains(name)).map(|(_, limit)| limit);

    let mut rules = Vec::new();
    for limit in of_flags.chain(others) {
        if limit.rule().is_concurrency() && !args.keeps_leases() {
            notes.note(&format!("limit {} is left out: {NO_LEASES}", limit.rule().limit()));
            continue;
        }

        note_unsimulated(limit, notes);
        for rule in once(limit.rule()).chain(limit.plans().map(|(_, rule)| rule)) {
            if !rule.rate().is_blocked_or_unlimited() {
                rules.push(Arc::clone(rule));
                continue;
            }

            let name = name_of(rule);
            ensure!(
                !names.contains(&name.as_str()),
                "limit {name}: a simulation without a file needs a rate like 100/s"
            );
            notes.note(&format!("limit {name} is left out, because it has no rate like 100/s"));
        }
    }

    ensure!(!rules.is_empty(), "there is no limit to simulate: give one like --limit api=100/s");
    Ok(rules)
}

/// Like `api`, or `api with plan gold`.
fn name_of(rule: &Rule) -> String {
    rule.plan().map_or_else(|| rule.limit().to_owned(), |plan| format!("{} with plan {plan}", rule.limit()))
}

fn note_unsimulated(limit: &Limit, notes: &mut Notes) {
    let rule = limit.rule();
    let settings = [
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
        let mut scenario = self.scenario_of(limit);

        // no limit has a plus in its name
        if let Some(plan) = self.rule.plan() {
            scenario.name.insert_str(self.rule.limit().len(), &format!("+{plan}"));
        }
        if self.is_brief {
            scenario.strategies.retain(|strategy| [self.strategy(), "central"].contains(&strategy.name));
        }
        Ok(scenario)
    }

    /// The strategy with the limit's accuracy.
    pub fn strategy(&self) -> &'static str {
        self.rule.spec().accuracy.as_str()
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

        let name = name_of(&self.rule);
        let answer = Self::answer(&rows);
        let situation = match self.fault {
            None => "if a key is flooded",
            Some(Fault::Crash) => "if a node dies",
            Some(Fault::Partition(_)) => "if the network splits",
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
        let Some(fault) = self.fault else { return Ok(said) };
        if !is_own || self.is_brief {
            return Ok(said);
        }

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
        format!("{}. {}{}", summary::answer(rows), summary::peak(rows), summary::worst_key(rows))
    }

    /// What follows the table of `--all`: the fault's cost under both choices. Empty without a fault.
    pub fn advice(&self, seed: u64) -> anyhow::Result<String> {
        let Some(fault) = self.fault else { return Ok(String::new()) };
        let mut text = format!("What a {} costs under {}, with seed {seed}\n", fault.name(), name_of(&self.rule));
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
            Fault::Partition(_) => "each side has",
        };

        let price = match self.rule.is_concurrency() {
            true => "Not even \"continue\" takes over the slots of a silent node.",
            false => "Under \"continue\", each side of a partition grants the whole limit.",
        };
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
