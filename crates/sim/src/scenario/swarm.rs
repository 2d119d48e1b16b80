//! `[swarm]`: a random scenario for every seed, with its own cluster, network, limits, workload and faults. All faults
//! end, and then the nodes have to agree.
//!
//! A seed draws the text of an ordinary scenario. So what a seed finds can be inspected, reduced and kept.

mod draw;

use std::path::Path;

use spillgate_core::limit::Algorithm;
use spillgate_toml::{Problems, Table};

use super::{Action, Scenario, TraceFile, billing, expect, read_strategies};
use crate::names;

/// The most nodes. A larger cluster would take most of the time and find nothing more than a small one.
const NODES_MAX: u64 = 20;

/// What scenarios are drawn from.
#[derive(Clone, Debug, PartialEq)]
pub struct Swarm {
    /// The fewest and the most nodes.
    pub nodes: (u64, u64),
    /// The fewest and the most faults.
    pub faults: (u64, u64),
    /// The most requests a second of all workloads together, at their base rates.
    pub rate_max: u64,
    /// The algorithm of all limits. `None` means that each draws a bucket, a fixed window or a sliding one.
    pub algorithm: Option<Algorithm>,
    /// What the customers of a metered limit and their administrator may do. If it is empty, there is no such limit.
    pub billing: Vec<Action>,
    /// Whether a node also restarts while it is cut off, and the callers take provisional decisions.
    pub has_held_node: bool,
    /// Whether the nodes have a Redis, whose mode and faults are drawn too.
    pub has_redis: bool,
    /// Whether there is also a small limit for each user, whose requests come in bursts.
    pub has_users: bool,
    /// Whether the drawn limits have `on_partition = "continue"`, also the daily ones.
    pub continues: bool,
    /// Whether one node also stutters: it is paused and taken for dead again and again.
    pub has_stutter: bool,
    /// The names of the strategies to run.
    pub strategies: Vec<&'static str>,
}

impl Swarm {
    /// The text of a seed's scenario.
    #[must_use]
    pub fn text(&self, seed: u64) -> String {
        draw::draw(self, seed)
    }

    /// The scenario of a seed.
    ///
    /// # Errors
    /// Only if the code that draws has a bug: drawn scenarios are checked like files.
    pub fn scenario(&self, name: &str, seed: u64) -> Result<Scenario, Problems> {
        let nothing = |trace: TraceFile<'_>| Err(format!("{}: a swarm reads no files", trace.path.display()));
        let drawn = Scenario::parse(name, &self.text(seed), &nothing);
        drawn.map_err(|problems| problems.in_file(Path::new(&format!("{name} of seed {seed}"))))
    }
}

pub(super) fn read_swarm(name: &str, root: &Table<'_>) -> Option<Scenario> {
    let question = root.text("question").unwrap_or_default().to_owned();
    let seed = root.count("seed", 0, i64::MAX as u64).unwrap_or(1);
    let seeds = root.count("seeds", 1, 1_000_000).unwrap_or(1000);
    let default = || ["strict", "bounded"].into_iter().filter_map(names::find).collect();
    let strategies = read_strategies(root, "strategies").unwrap_or_else(default);

    let table = root.table("swarm");
    let swarm = Swarm {
        nodes: table.counts("nodes", 1, NODES_MAX).unwrap_or((2, 6)),
        faults: table.counts("faults", 0, 50).unwrap_or((0, 5)),
        rate_max: table.count("rate_max", 10, 1_000_000).unwrap_or(2000),
        algorithm: table.choice("algorithm", &Algorithm::ALL.map(Algorithm::as_str)).map(|i| Algorithm::ALL[i]),
        billing: billing::read_actions(&table, "billing").unwrap_or_default(),
        has_held_node: table.flag("held").unwrap_or(false),
        has_redis: table.flag("redis").unwrap_or(false),
        has_users: table.flag("users").unwrap_or(false),
        continues: table.flag("continue").unwrap_or(false),
        has_stutter: table.flag("stutter").unwrap_or(false),
        strategies: strategies.iter().map(|s| s.name).collect(),
    };
    table.close();

    let expects = expect::read_expects(root, &strategies);
    root.close();

    match swarm.scenario(name, seed) {
        Ok(drawn) => Some(Scenario { question, seed, seeds, expects, swarm: Some(swarm), ..drawn }),
        Err(problems) => {
            root.report("swarm", &problems.to_string());
            None
        }
    }
}
