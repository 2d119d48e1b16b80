//! The part of a scenario that describes the cluster: its nodes, their network, and its faults.

use std::path::Path;

use spillgate_core::time::Nanos;
use spillgate_toml::{Problems, Table};

use super::events::{TimedEvent, read_events};
use super::keys::Keys;
use super::limits::ScenarioLimit;
use super::links::{LinkRule, Membership, Network, Profile, Spread, read_membership, read_network};
use super::nodes::{Nodes, read_nodes};
use super::recorded::{RecordedRequest, rows};
use super::redis::{Redis, read_redis};
use super::requests::Workload;
use super::{
    SAMPLE_EVERY_DEFAULT, SETTLE_DEFAULT, Scenario, ScenarioError, have_leases, lasting, parse_with, read_text,
};

/// The keys of a scenario that say nothing about its cluster.
const OTHER_KEYS: [&str; 12] = [
    "duration",
    "question",
    "seeds",
    "settle",
    "sample_every",
    "change_every",
    "limit",
    "billing",
    "workload",
    "strategies",
    "expect",
    "published",
];

/// A cluster without limits and requests.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The cluster in a few words.
    pub description: String,
    /// Its nodes.
    pub nodes: Nodes,
    seed: u64,
    warmup: Nanos,
    redis: Option<Redis>,
    network: Network,
    membership: Membership,
    events: Vec<TimedEvent>,
    /// The number of nodes in the first region, if there are regions.
    pub(super) first_region: Option<usize>,
}

impl Setup {
    pub(super) fn read(root: &Table<'_>) -> Self {
        let nodes = read_nodes(root);
        let network = read_network(root, &nodes);
        Self {
            description: if nodes.initial() == 1 { "1 node".to_owned() } else { format!("{} nodes", nodes.initial()) },
            seed: root.count("seed", 0, i64::MAX as u64).unwrap_or(1),
            warmup: lasting(root, "warmup").unwrap_or(Nanos::from_secs(2)),
            redis: read_redis(root),
            membership: read_membership(root),
            events: read_events(root, &nodes, &network),
            nodes,
            network,
            first_region: None,
        }
    }

    /// Reads the cluster of the scenario at `path`. The file needs no duration, limit or workload.
    ///
    /// # Errors
    /// As for [`Scenario::load`].
    pub fn load(path: &Path) -> Result<Self, ScenarioError> {
        let mut setup = Self::parse(&read_text(path)?).map_err(|problems| problems.in_file(path))?;
        setup.description += &format!(", as in {}", path.display());
        Ok(setup)
    }

    fn parse(text: &str) -> Result<Self, Problems> {
        parse_with(text, |root| {
            let setup = Self::read(root);
            OTHER_KEYS.into_iter().for_each(|key| root.accept(key));
            root.close();
            Some(setup)
        })
    }

    /// A cluster without faults, whose nodes are all equally far apart. `None` is a scenario's default.
    ///
    /// # Errors
    /// There are too many nodes.
    pub fn uniform(nodes: Option<usize>, latency: Option<Nanos>) -> Result<Self, Problems> {
        let mut setup = Self::parse(&nodes.map(|count| format!("nodes.count = {count}")).unwrap_or_default())?;
        if let Some(latency) = latency {
            setup.network.default.latency = Spread::Fixed(latency);
            setup.warmup = setup.warmup.plus(time_to_meet(latency));
        }
        if let Spread::Fixed(latency) = setup.network.default.latency {
            setup.description += &format!(", {latency} apart");
        }
        Ok(setup)
    }

    /// A cluster without faults, with so many nodes in each region. The central store stands in the first one. `latency`
    /// is the delay within a region, and `round_trip` that of a request and its response between two regions.
    ///
    /// # Errors
    /// There are too many nodes.
    pub fn in_regions(sizes: &[usize], latency: Option<Nanos>, round_trip: Nanos) -> Result<Self, Problems> {
        let mut setup = Self::uniform(Some(sizes.iter().sum()), latency)?;
        let one_way = Nanos(round_trip.0 / 2);
        let profile = Profile { latency: Spread::Fixed(one_way), ..setup.network.default };

        let mut earlier = vec![setup.nodes.store()];
        for (index, size) in sizes.iter().enumerate() {
            let first = earlier.len() - 1;
            let own = Vec::from_iter(first..first + size);
            if index > 0 {
                setup.network.links.push(LinkRule { from: earlier.clone(), to: own.clone(), both: true, profile });
            }
            earlier.extend(own);
        }

        let listed = Vec::from_iter(sizes.iter().map(usize::to_string)).join(" + ");
        setup.description = format!("{listed} nodes (a round trip of {round_trip} between regions)");
        setup.warmup = setup.warmup.plus(time_to_meet(one_way));
        setup.first_region = sizes.first().copied();
        Ok(setup)
    }

    /// A scenario that sends recorded requests to this cluster.
    #[must_use]
    pub fn replaying(&self, limit: ScenarioLimit, requests: &[RecordedRequest]) -> Scenario {
        let mut keys = Keys::default();
        let rows = rows(requests, &self.nodes, &mut keys);
        let duration = rows.last().map_or(Nanos::SECOND, |row| row.at.plus(Nanos(1)));
        let workload = Workload::recorded(rows, &self.nodes, duration);
        self.clone().scenario(duration, vec![limit], keys, vec![workload])
    }

    /// A scenario with the name of its first limit, and with defaults for all that is not given.
    pub(super) fn scenario(
        self,
        duration: Nanos,
        limits: Vec<ScenarioLimit>,
        keys: Keys,
        workloads: Vec<Workload>,
    ) -> Scenario {
        let has_leases = have_leases(&limits);
        Scenario {
            name: limits.first().map_or("", ScenarioLimit::name).to_owned(),
            question: String::new(),
            seed: self.seed,
            seeds: 1,
            duration,
            warmup: self.warmup,
            settle: SETTLE_DEFAULT,
            sample_every: SAMPLE_EVERY_DEFAULT,
            change_every: None,
            billing: None,
            redis: self.redis,
            nodes: self.nodes,
            limits,
            keys,
            workloads,
            network: self.network,
            membership: self.membership,
            events: self.events,
            strategies: crate::names::ALL.iter().filter(|strategy| strategy.has_leases() || !has_leases).collect(),
            expects: Vec::new(),
            published: None,
            swarm: None,
        }
    }
}

/// How much longer nodes take to find each other, if a message between them has this `latency`.
fn time_to_meet(latency: Nanos) -> Nanos {
    latency.min(Nanos::SECOND).times(20)
}
