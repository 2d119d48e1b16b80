//! `[[event]]`: what happens to nodes and links, and when.

use spillgate_core::time::Nanos;
use spillgate_toml::{Table, one_of};

use super::lasting;
use super::links::{Network, Profile, read_profile};
use super::nodes::{Endpoint, Nodes};
use super::redis::{self, RedisFault};

/// Something that happens at a certain time.
#[derive(Clone, Debug, PartialEq)]
pub struct TimedEvent {
    /// When it happens, since the start of the workload.
    pub at: Nanos,
    /// What happens.
    pub what: EventKind,
}

/// The kinds of events.
#[derive(Clone, Debug, PartialEq)]
pub enum EventKind {
    /// A node that does not run starts. It may be new, or have run before.
    Start(Endpoint),
    /// A node stops in good order: it tells its peers that it leaves.
    Leave(Endpoint),
    /// A node stops without telling its peers. If a time is given, it starts again after that time, as a new run.
    Crash(Endpoint, Option<Nanos>),
    /// A node leaves, and starts again after this time, as a new run.
    Restart(Endpoint, Nanos),
    /// A node stands still for this long, while its clocks go on.
    Pause(Endpoint, Nanos),
    /// A node's clocks change.
    Clock {
        /// The node.
        node: Endpoint,
        /// From now on, its clock runs faster by this many millionths.
        ppm: Option<i64>,
        /// Its wall clock jumps by this many nanoseconds.
        jump: i64,
    },
    /// Links change, for this long or until [`Self::Heal`].
    Links(LinkChange, Option<Nanos>),
    /// All links are as they were at the start.
    Heal,
    /// Some peers are told, wrongly, that a node is dead, and later that it is not.
    Suspect {
        /// The node that is not dead.
        node: Endpoint,
        /// The peers that are told so.
        by: Vec<Endpoint>,
        /// How long they are told so.
        lasts: Nanos,
    },
    /// Redis fails.
    Redis(RedisFault),
}

/// A change of links.
#[derive(Clone, Debug, PartialEq)]
pub struct LinkChange {
    /// Its name in reports.
    pub label: String,
    /// The links that change, each in one direction.
    pub links: Vec<(Endpoint, Endpoint)>,
    /// How messages travel on them during the change.
    pub how: LinkState,
}

/// How messages travel on a changed link.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LinkState {
    /// All messages are lost.
    Cut,
    /// Messages are held back until the change is over.
    Clogged,
    /// Messages travel as this profile says.
    Changed(Profile),
}

const KINDS: [&str; 16] = [
    "join",
    "leave",
    "crash",
    "restart",
    "pause",
    "clock",
    "partition",
    "isolate",
    "one-way",
    "clog",
    "network",
    "heal",
    "suspect",
    redis::KINDS[0],
    redis::KINDS[1],
    redis::KINDS[2],
];

pub(super) fn read_events(root: &Table<'_>, nodes: &Nodes, network: &Network) -> Vec<TimedEvent> {
    let mut events = Vec::new();
    for table in root.tables("event", "kind") {
        table.require("at", "when it happens since the start of the workload, like \"5s\"");
        table.require("kind", &one_of(&KINDS));
        let at = lasting(&table, "at").unwrap_or(Nanos::ZERO);
        let Some(kind) = table.choice("kind", &KINDS) else { continue };
        if redis::KINDS.contains(&KINDS[kind]) && !root.has("redis") {
            table.report("kind", "the scenario has no [redis] section");
        }
        let kinds = read_event_kinds(&table, KINDS[kind], nodes, network);
        let stagger = lasting(&table, "stagger").unwrap_or(Nanos::ZERO);
        table.close();
        let timed = kinds.into_iter().zip(0..);
        events.extend(timed.map(|(what, n)| TimedEvent { at: at.plus(stagger.times(n)), what }));
    }
    // events at the same time stay in the order of the file
    events.sort_by_key(|e| e.at);
    events
}

fn read_event_kinds(table: &Table<'_>, kind: &str, nodes: &Nodes, network: &Network) -> Vec<EventKind> {
    let lasts = || lasting(table, "for");
    let each = |make: &dyn Fn(Endpoint) -> EventKind| {
        table.require("node", "nodes like \"n2\", [\"n1\", \"n2\"] or \"*\"");
        nodes.select_nodes(table, "node").unwrap_or_default().into_iter().map(make).collect()
    };

    match kind {
        "join" => {
            // the group was read when the nodes were counted
            let _ = table.text("group");
            each(&EventKind::Start)
        }
        "leave" => each(&EventKind::Leave),
        "crash" => {
            let back = lasts();
            each(&|node| EventKind::Crash(node, back))
        }
        "restart" => {
            let back = lasts().unwrap_or(Nanos::SECOND);
            each(&|node| EventKind::Restart(node, back))
        }
        "pause" => {
            table.require("for", "how long it stands still, like \"5s\"");
            let lasts = lasts().unwrap_or(Nanos::SECOND);
            each(&|node| EventKind::Pause(node, lasts))
        }
        "clock" => {
            let ppm = table.signed("clock_ppm", -500_000, 1_000_000);
            let jump = table.signed_duration("wall_jump").unwrap_or(0);
            if ppm.is_none() && jump == 0 {
                table.report("kind", "the event changes nothing: give it clock_ppm, wall_jump or both");
            }
            each(&|node| EventKind::Clock { node, ppm, jump })
        }
        "suspect" => {
            let by = nodes.select_nodes(table, "by").unwrap_or_else(|| (0..nodes.all.len()).collect());
            let lasts = lasts().unwrap_or(Nanos::from_secs(2));
            each(&|node| EventKind::Suspect { node, by: by.clone(), lasts })
        }
        "heal" => vec![EventKind::Heal],
        _ if redis::KINDS.contains(&kind) => vec![EventKind::Redis(redis::read_fault(table, kind))],
        _ => {
            let lasts = lasts();
            read_change(table, kind, nodes, network).map(|c| EventKind::Links(c, lasts)).into_iter().collect()
        }
    }
}

fn read_change(table: &Table<'_>, kind: &str, nodes: &Nodes, network: &Network) -> Option<LinkChange> {
    match kind {
        "partition" => read_partition(table, nodes),
        "isolate" => {
            table.require("node", "nodes like \"n2\"");
            let alone = nodes.select(table, "node")?;
            let others: Vec<Endpoint> = (0..=nodes.store()).collect();
            let mut links = pairs(&alone, &others);
            links.extend(pairs(&others, &alone));
            links.sort_unstable();
            links.dedup();
            Some(LinkChange { label: format!("isolate {}", names(nodes, &alone)), links, how: LinkState::Cut })
        }
        _ => {
            table.require("from", "nodes like \"n1\"");
            table.require("to", "nodes like \"n2\"");
            let from = nodes.select(table, "from");
            let to = nodes.select(table, "to");
            let both = kind != "one-way" && table.flag("both").unwrap_or(true);
            let how = match kind {
                "one-way" => LinkState::Cut,
                "clog" => {
                    table.require("for", "how long messages are held, like \"2s\"");
                    LinkState::Clogged
                }
                _ => LinkState::Changed(read_profile(table, network.default)),
            };

            let from = from?;
            let to = to?;
            let mut links = pairs(&from, &to);
            if both {
                links.extend(pairs(&to, &from));
                links.sort_unstable();
                links.dedup();
            }
            let label = format!("{kind} {} to {}", names(nodes, &from), names(nodes, &to));
            Some(LinkChange { label, links, how })
        }
    }
}

/// Reads `sides = [["n1", "eu"], ["n3"]]`. A side lists nodes and groups. All nodes that no side lists form one more
/// side.
fn read_partition(table: &Table<'_>, nodes: &Nodes) -> Option<LinkChange> {
    table.require("sides", "a list of sides like [[\"n1\", \"n2\"], [\"n3\"]]");
    let mut sides = table.read("sides", "a list of sides like [[\"n1\", \"n2\"], [\"n3\"]]", |v| {
        v.as_array()?.iter().map(|side| read_side(side.get_ref(), nodes)).collect::<Option<Vec<_>>>()
    })?;

    let mut named: Vec<Endpoint> = sides.concat();
    named.sort_unstable();
    if named.windows(2).any(|w| w[0] == w[1]) {
        table.report("sides", "sides must not share a node");
    }

    let rest: Vec<Endpoint> = (0..=nodes.store()).filter(|e| !named.contains(e)).collect();
    // if no side lists the store, and only the store is left, it belongs to the first side
    match (rest == [nodes.store()], sides.first_mut()) {
        (true, Some(first)) => first.push(nodes.store()),
        _ => sides.push(rest),
    }

    let mut links = Vec::new();
    for (i, side) in sides.iter().enumerate() {
        for (j, other) in sides.iter().enumerate() {
            if i != j {
                links.extend(pairs(side, other));
            }
        }
    }

    let label: Vec<String> = sides.iter().filter(|s| !s.is_empty()).map(|s| names(nodes, s)).collect();
    Some(LinkChange { label: format!("partition {}", label.join(" | ")), links, how: LinkState::Cut })
}

fn read_side(value: &toml::de::DeValue<'_>, nodes: &Nodes) -> Option<Vec<Endpoint>> {
    let names = value.as_array()?;
    let found: Option<Vec<Vec<Endpoint>>> = names.iter().map(|n| nodes.resolve(n.get_ref().as_str()?)).collect();
    found.map(|all| all.concat())
}

pub(super) fn pairs(from: &[Endpoint], to: &[Endpoint]) -> Vec<(Endpoint, Endpoint)> {
    from.iter().flat_map(|a| to.iter().filter(move |b| *b != a).map(move |b| (*a, *b))).collect()
}

fn names(nodes: &Nodes, endpoints: &[Endpoint]) -> String {
    const SHOWN: usize = 6;
    let mut text: Vec<&str> = endpoints.iter().take(SHOWN).map(|e| nodes.name(*e)).collect();
    if endpoints.len() > SHOWN {
        text.push("…");
    }
    text.join(" ")
}
