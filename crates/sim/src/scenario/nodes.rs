//! `[nodes]`, `[[group]]` and `[[node]]`: the nodes and their names.

use spillgate_core::time::Nanos;
use spillgate_toml::{Table, shorten};

/// A node's number, from 0: `n1` has number 0. The number after the last node's is the central store.
pub type Endpoint = usize;

/// The name of the central store in links and events.
pub const STORE: &str = "store";

/// The most nodes. The core accepts that many peers.
const NODES_MAX: u64 = 1000;

/// The cluster.
#[derive(Clone, Debug)]
pub struct Nodes {
    /// All nodes, including those that join later.
    pub all: Vec<NodeSpec>,
    /// The names of groups.
    pub groups: Vec<String>,
    /// How often a node sends its updates to its peers.
    pub gossip_interval: Nanos,
    /// A peer is no longer asked for tokens after a silence of this length.
    pub stale_after: Nanos,
    /// A peer's share goes to the others after a silence of this length.
    pub forget_after: Nanos,
    /// How long a starting node waits for its share.
    pub join_timeout: Nanos,
    /// The most keys in a node's table.
    pub max_keys: usize,
    /// How long a client waits for the response of a node that stands still.
    pub client_timeout: Nanos,
    /// Whether a node gets requests even while it is not ready, as from an application beside it. Otherwise they go to
    /// other nodes, as behind a load balancer.
    pub asks_unready: bool,
    /// Whether such a node also decides provisionally, as it does for a gateway.
    pub has_gateways: bool,
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    /// `n1`, `n2`, ...
    pub name: String,
    /// Its index in [`Nodes::groups`].
    pub group: Option<usize>,
    /// Whether it runs from the start.
    pub initial: bool,
    /// Its clock runs faster by this many millionths (slower if negative).
    pub clock_ppm: i64,
    /// Its wall clock is ahead by this many nanoseconds (behind if negative).
    pub wall_offset: i64,
}

impl Nodes {
    /// The endpoint of the central store.
    #[must_use]
    pub const fn store(&self) -> Endpoint {
        self.all.len()
    }

    /// The number of nodes that run from the start.
    #[must_use]
    pub fn initial(&self) -> usize {
        self.all.iter().filter(|n| n.initial).count()
    }

    /// The name of an endpoint.
    #[must_use]
    pub fn name(&self, endpoint: Endpoint) -> &str {
        self.all.get(endpoint).map_or(STORE, |n| n.name.as_str())
    }

    pub(super) fn resolve(&self, name: &str) -> Option<Vec<Endpoint>> {
        if name == "*" {
            return Some((0..self.all.len()).collect());
        }
        if name == STORE {
            return Some(vec![self.store()]);
        }
        if let Some(group) = self.groups.iter().position(|g| g == name) {
            return Some((0..self.all.len()).filter(|i| self.all[*i].group == Some(group)).collect());
        }
        self.all.iter().position(|n| n.name == name).map(|i| vec![i])
    }

    /// The endpoints that `key` names: nodes, groups, `"*"` for all nodes, or `"store"`. The value is a name, or a list
    /// whose order is kept.
    pub(super) fn select(&self, table: &Table<'_>, key: &'static str) -> Option<Vec<Endpoint>> {
        let mut selected = Vec::new();
        for name in table.texts(key)? {
            match self.resolve(name) {
                Some(found) => selected.extend(found.into_iter().filter(|e| !selected.contains(e)).collect::<Vec<_>>()),
                None => {
                    table.report(key, &format!("{key} \"{}\" {}", shorten(name), self.known()));
                    return None;
                }
            }
        }
        Some(selected)
    }

    /// Like [`Self::select`], but only for nodes.
    pub(super) fn select_nodes(&self, table: &Table<'_>, key: &'static str) -> Option<Vec<Endpoint>> {
        let selected = self.select(table, key)?;
        if selected.contains(&self.store()) {
            table.report(key, &format!("{key} must name nodes; the store is none"));
            return None;
        }
        Some(selected)
    }

    fn known(&self) -> String {
        let groups: String = self.groups.iter().map(|g| format!(", \"{g}\"")).collect();
        format!("must be of \"n1\" to \"n{}\", \"*\", \"store\"{groups}", self.all.len())
    }
}

pub(super) fn read_nodes(root: &Table<'_>) -> Nodes {
    let table = root.table("nodes");
    let groups = read_groups(root);
    let grouped: usize = groups.iter().map(|(_, n)| n).sum();
    let count = match table.count("count", 1, NODES_MAX) {
        Some(_) if !groups.is_empty() => {
            table.report("count", "count has no meaning beside [[group]]: each group has its own");
            grouped
        }
        Some(count) => count as usize,
        None if groups.is_empty() => 3,
        None => grouped,
    };

    let positive = |key, default_ms| positive_duration(&table, key, Nanos::from_millis(default_ms));
    let of_group = groups.iter().enumerate().flat_map(|(g, (_, n))| std::iter::repeat_n(Some(g), *n));
    let of_group: Vec<Option<usize>> =
        if groups.is_empty() { vec![None; count] } else { of_group.take(NODES_MAX as usize).collect() };
    let traffic = table.choice("traffic", &["ready", "running", "gateway"]).unwrap_or(0);
    let mut nodes = Nodes {
        all: of_group.into_iter().enumerate().map(|(i, group)| node(i, group, true)).collect(),
        groups: groups.into_iter().map(|(name, _)| name).collect(),
        gossip_interval: positive("gossip_interval", 10),
        stale_after: positive("stale_after", 200),
        forget_after: positive("forget_after", 60_000),
        join_timeout: table.duration("join_timeout").unwrap_or(Nanos::from_secs(5)),
        max_keys: table.count("max_keys", 1, 1_000_000_000).unwrap_or(1_000_000) as usize,
        client_timeout: table.duration("client_timeout").unwrap_or(Nanos::SECOND),
        asks_unready: traffic >= 1,
        has_gateways: traffic == 2,
    };
    table.close();

    add_joiners(root, &mut nodes);
    read_clocks(root, &mut nodes);
    nodes
}

fn positive_duration(table: &Table<'_>, key: &'static str, default: Nanos) -> Nanos {
    match table.duration(key) {
        Some(Nanos::ZERO) => {
            table.report(key, &format!("{key} must be above 0"));
            default
        }
        time => time.unwrap_or(default),
    }
}

fn node(i: Endpoint, group: Option<usize>, initial: bool) -> NodeSpec {
    NodeSpec { name: format!("n{}", i + 1), group, initial, clock_ppm: 0, wall_offset: 0 }
}

fn read_groups(root: &Table<'_>) -> Vec<(String, usize)> {
    let mut groups: Vec<(String, usize)> = Vec::new();
    for table in root.tables("group", "name") {
        table.require("name", "what links and events call it, like \"eu\"");
        let name = table.text("name").unwrap_or_default();
        let count = table.count("nodes", 1, NODES_MAX).unwrap_or(1);
        let like_node = name.strip_prefix('n').is_some_and(|n| n.bytes().all(|b| b.is_ascii_digit()));
        if name == STORE || name == "*" || like_node {
            table.report("name", &format!("name \"{name}\" means something else; give the group another"));
        } else if groups.iter().any(|(n, _)| n == name) {
            table.report("name", &format!("name \"{name}\" is given twice; give each group its own"));
        }
        table.close();
        groups.push((name.to_owned(), count as usize));
    }
    if groups.iter().map(|(_, n)| n).sum::<usize>() > NODES_MAX as usize {
        root.report("group", &format!("the groups have more than {NODES_MAX} nodes in all"));
    }
    groups
}

/// Adds the nodes beyond `count` that some event lets join. All events are read in full later.
fn add_joiners(root: &Table<'_>, nodes: &mut Nodes) {
    for table in root.tables("event", "kind") {
        if table.text("kind") != Some("join") {
            continue;
        }
        let group = table.text("group").and_then(|name| nodes.groups.iter().position(|g| g == name));
        for name in table.texts("node").unwrap_or_default() {
            let number = name.strip_prefix('n').and_then(|n| n.parse::<usize>().ok());
            let Some(number) = number.filter(|n| *n <= NODES_MAX as usize) else { continue };
            while nodes.all.len() < number {
                nodes.all.push(node(nodes.all.len(), group, false));
            }
        }
    }
}

fn read_clocks(root: &Table<'_>, nodes: &mut Nodes) {
    for table in root.tables("node", "name") {
        table.require("name", "which nodes, like \"n2\"");
        let named = nodes.select_nodes(&table, "name").unwrap_or_default();
        let ppm = table.signed("clock_ppm", -500_000, 1_000_000).unwrap_or(0);
        let offset = table.signed_duration("wall_offset").unwrap_or(0);
        table.close();
        for i in named {
            nodes.all[i].clock_ppm = ppm;
            nodes.all[i].wall_offset = offset;
        }
    }
}
