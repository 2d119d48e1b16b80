//! `[[workload]]`: where requests come from, what they ask for, and what denied clients do.

use std::collections::BTreeMap;
use std::sync::Arc;

use spillgate_core::limit::{COST_MAX, KEY_BYTES_MAX};
use spillgate_core::time::Nanos;
use spillgate_toml::{Table, shorten};

use super::bursts::{Burst, read_burst};
use super::keys::{KeyIndex, Keys};
use super::lasting;
use super::limits::{LimitIndex, ScenarioLimit};
use super::nodes::{Endpoint, Nodes, STORE};
use super::recorded::{ReadTrace, TraceRow, read_traces, rows};

/// The most keys of one workload.
const KEYS_MAX: u64 = 10_000_000;
/// The fastest workload, requests a second.
const RATE_MAX: f64 = 1e9;

/// A stream of requests.
#[derive(Clone, Debug)]
pub struct Workload {
    /// Its name in reports.
    pub name: String,
    /// The limit of its requests.
    pub limit: LimitIndex,
    /// Its base rate in requests a second. [`Shape`] says how the rate changes.
    pub rate: f64,
    /// How the times of requests are drawn.
    pub arrivals: Arrivals,
    /// How many requests come together.
    pub burst: Burst,
    /// How the rate changes over time.
    pub shape: Shape,
    /// Whether the demand at all nodes goes up and down together.
    pub phases: Phases,
    /// The node that gets a request.
    pub nodes: NodeChoice,
    /// The key of a request.
    pub keys: KeyChoice,
    /// How many tokens a request costs.
    pub cost: Cost,
    /// When it starts and ends.
    pub span: (Nanos, Nanos),
    /// How long a request may wait for tokens, if that is longer than the limit's `confirm_wait`.
    pub wait: Nanos,
    /// Under a concurrency, how long the client of an allowed request holds its lease.
    pub lasts: Option<Nanos>,
    /// What denied clients do. `None` if they don't retry.
    pub retry: Option<Retry>,
}

impl Workload {
    /// Recorded requests under the first limit, spread evenly over the nodes.
    pub(super) fn recorded(rows: Vec<TraceRow>, nodes: &Nodes, duration: Nanos) -> Self {
        Self {
            name: "workload 1".to_owned(),
            limit: 0,
            rate: 0.0,
            arrivals: Arrivals::Poisson,
            burst: Burst::NONE,
            shape: Shape::Trace(rows.into()),
            phases: Phases::Together,
            nodes: NodeChoice::Weighted(vec![1.0; nodes.all.len()]),
            keys: KeyChoice { first: 0, count: 1, skew: 0.0 },
            cost: Cost::OneOf(vec![1]),
            span: (Nanos::ZERO, duration),
            wait: Nanos::ZERO,
            lasts: None,
            retry: None,
        }
    }

    /// For a trace, how many of its rows run.
    fn rows_in_span(&self) -> Option<usize> {
        let Shape::Trace(rows) = &self.shape else { return None };
        Some(rows.iter().filter(|row| (self.span.0..self.span.1).contains(&row.at)).count())
    }

    /// Says which rows of a trace don't run.
    pub(super) fn note(&self) -> Option<String> {
        let Shape::Trace(rows) = &self.shape else { return None };
        let Self { name, span: (from, until), .. } = self;
        let Some(last) = rows.last() else { return Some(format!("the trace of {name} has no request")) };
        let left_out = rows.len() - self.rows_in_span()?;
        let seconds = last.at.0 / Nanos::SECOND.0 + 1;
        (left_out > 0).then(|| {
            format!(
                "{left_out} of the {} rows of {name} are not between {from} and {until}, and are left out; the trace \
                 needs duration = \"{seconds}s\"",
                rows.len()
            )
        })
    }
}

/// How the times of requests are drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrivals {
    /// Independently of each other.
    Poisson,
    /// Evenly spaced.
    Constant,
}

/// How the rate changes over time.
#[derive(Clone, Debug, PartialEq)]
pub enum Shape {
    /// It does not change.
    Steady,
    /// The base rate for `on`, no requests for `off`, and so on.
    OnOff {
        /// How long requests come.
        on: Nanos,
        /// How long no requests come.
        off: Nanos,
        /// Whether these times are random, with an exponential distribution. `on` and `off` are then the means.
        random: bool,
    },
    /// A sine around the base rate.
    Diurnal {
        /// The length of one cycle.
        period: Nanos,
        /// How far the rate goes up and down, as a part of the base rate.
        amplitude: f64,
    },
    /// The base rate times `factor`, for some time.
    Flash {
        /// When the surge starts, since the start of the workload.
        at: Nanos,
        /// How long it lasts.
        lasts: Nanos,
        /// How many times the base rate it reaches.
        factor: f64,
        /// How long the rate takes to rise, and how long to fall.
        ramp: Nanos,
    },
    /// Recorded requests.
    Trace(Arc<[TraceRow]>),
}

/// Whether the demand at all nodes goes up and down together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phases {
    /// It does: there is one stream, spread over the nodes.
    Together,
    /// Each node has its own stream with its part of the rate. Each stream starts at another point of the shape.
    PerNode,
}

/// The node that gets a request. If it accepts none, the next node that does gets the request.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeChoice {
    /// A random node, by weight.
    Weighted(Vec<f64>),
    /// One node after the other.
    RoundRobin,
    /// The same node for each key.
    Sticky,
    /// Always this node.
    One(Endpoint),
    /// One node for this long, then the next one.
    Moving(Nanos),
}

/// The keys of requests.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct KeyChoice {
    /// The first key.
    pub first: KeyIndex,
    /// The number of keys, which are consecutive.
    pub count: u32,
    /// The Zipf exponent of their popularity. With 0, all are equally popular.
    pub skew: f64,
}

/// How many tokens a request costs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cost {
    /// A random element of this list. Costs may occur more than once.
    OneOf(Vec<u64>),
    /// A random number between these two, including both.
    Between(u64, u64),
}

impl Cost {
    /// The average cost.
    #[must_use]
    pub fn mean(&self) -> f64 {
        match self {
            Self::OneOf(costs) => costs.iter().sum::<u64>() as f64 / costs.len().max(1) as f64,
            Self::Between(least, most) => (*least as f64 + *most as f64) / 2.0,
        }
    }
}

/// How denied clients retry.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Retry {
    /// How often a client tries in all, including the first time.
    pub attempts: u16,
    /// How long it waits before the first retry.
    pub after: Nanos,
    /// The factor by which this time grows with each retry.
    pub backoff: f64,
    /// The part of the wait that is random, in both directions.
    pub jitter: f64,
    /// Whether the client waits for the response's `retry_after` if that is longer.
    pub heed: bool,
}

/// What else is needed to read a workload.
struct Context<'a> {
    nodes: &'a Nodes,
    limits: &'a [ScenarioLimit],
    duration: Nanos,
    has_redis: bool,
}

pub(super) fn read_workloads(
    root: &Table<'_>,
    nodes: &Nodes,
    limits: &[ScenarioLimit],
    keys: &mut Keys,
    duration: Nanos,
    read: &ReadTrace<'_>,
) -> Vec<Workload> {
    root.require("workload", "tables under headers [[workload]]");
    let tables = root.tables("workload", "name");

    // first adds the longest range of each prefix, so that workloads with the same prefix share keys
    let mut longest: BTreeMap<&str, u64> = BTreeMap::new();
    for table in &tables {
        if let (Some(count), false) = (table.count("keys", 1, KEYS_MAX), table.has("trace")) {
            let most = longest.entry(table.text("key").unwrap_or("k")).or_default();
            *most = count.max(*most);
        }
    }
    for (prefix, count) in longest {
        keys.range(prefix, count as u32);
    }

    let context = Context { nodes, limits, duration, has_redis: root.has("redis") };
    let mut workloads = Vec::new();
    for (n, (table, requests)) in tables.iter().zip(read_traces(&tables, read)).enumerate() {
        let trace = requests.map(|requests| rows(&requests, nodes, keys));
        workloads.extend(read_workload(table, n, trace, &context, keys));
    }

    if !keys.is_empty()
        && let Some(first) = workloads.first()
        && workloads.iter().all(|workload| workload.rows_in_span() == Some(0))
    {
        tables[0].report("trace", &format!("no request would run: {}", first.note().unwrap_or_default()));
    }
    workloads
}

fn read_workload(
    table: &Table<'_>,
    n: usize,
    trace: Option<Vec<TraceRow>>,
    context: &Context<'_>,
    keys: &mut Keys,
) -> Option<Workload> {
    let name = table.text("name").map_or_else(|| format!("workload {}", n + 1), str::to_owned);
    let limit = read_limit_name(table, context.limits);
    let (keys, cost) = if trace.is_some() {
        (KeyChoice { first: 0, count: 1, skew: 0.0 }, Cost::OneOf(vec![1]))
    } else {
        (read_keys(table, keys), read_cost(table))
    };

    let lasts = read_lasts(table, limit.map(|i| &context.limits[i]));
    let rate = if trace.is_some() { 0.0 } else { read_rate(table, limit.map(|i| &context.limits[i]), &cost, lasts) };
    let processes = [Arrivals::Poisson, Arrivals::Constant];
    let arrivals = if trace.is_some() { None } else { table.choice("arrivals", &["poisson", "constant"]) };
    let burst = if trace.is_some() { Burst::NONE } else { read_burst(table, keys.count, context.has_redis) };
    let shape = match trace {
        Some(rows) => Shape::Trace(rows.into()),
        None => read_shape(table),
    };

    let per_node = !matches!(shape, Shape::Trace(_)) && table.choice("phases", &["together", "per-node"]) == Some(1);
    let nodes = read_node_choice(table, context.nodes);
    let from = lasting(table, "from").unwrap_or(Nanos::ZERO);
    let until = lasting(table, "until").unwrap_or(context.duration);
    let wait = lasting(table, "wait").unwrap_or(Nanos::ZERO);
    let retry = read_retry(&table.table("retry"));

    if from >= until {
        table.report("from", &format!("from {from} must be before until {until}"));
    }
    if per_node && !matches!(nodes, NodeChoice::Weighted(_)) {
        table.report("phases", "phases \"per-node\" needs nodes by weight: nodes = \"even\", \"zipf\" or weights");
    }
    table.close();

    Some(Workload {
        name,
        limit: limit?,
        rate,
        arrivals: arrivals.map_or(Arrivals::Poisson, |i| processes[i]),
        burst,
        shape,
        phases: if per_node { Phases::PerNode } else { Phases::Together },
        nodes,
        keys,
        cost,
        span: (from, until),
        wait,
        lasts,
        retry,
    })
}

fn read_limit_name(table: &Table<'_>, limits: &[ScenarioLimit]) -> Option<LimitIndex> {
    let Some(name) = table.text("limit") else { return (!limits.is_empty()).then_some(0) };
    let found = limits.iter().position(|l| l.name() == name);
    if found.is_none() {
        let known: Vec<&str> = limits.iter().map(ScenarioLimit::name).collect();
        let name = shorten(name);
        table.report("limit", &format!("limit \"{name}\" must be of \"{}\"", known.join("\", \"")));
    }
    found
}

/// Reads `lasts`, which a concurrency needs and a rate does not have.
fn read_lasts(table: &Table<'_>, limit: Option<&ScenarioLimit>) -> Option<Nanos> {
    let lasts = lasting(table, "lasts");
    if limit?.own_rule().is_concurrency() {
        table.require("lasts", "how long a request holds its lease, like \"100ms\"");
    } else if lasts.is_some() {
        table.report("lasts", "lasts has no meaning under a rate: give the limit a concurrency");
    }
    if lasts == Some(Nanos::ZERO) {
        table.report("lasts", "lasts must be above 0");
    }
    lasts.filter(|lasts| *lasts > Nanos::ZERO)
}

/// Reads `rate = "1500/s"` in requests, or `load = 1.5` in tokens, as a multiple of the limit's rate.
fn read_rate(table: &Table<'_>, limit: Option<&ScenarioLimit>, cost: &Cost, lasts: Option<Nanos>) -> f64 {
    let rate = table.rate("rate").map(|r| r.per_second());
    let load = table.number("load", 0.0, 1e6);

    let rate = match (rate, load, limit) {
        (Some(_), Some(_), _) => {
            table.report("load", "load and rate say the same twice: give one of them");
            0.0
        }
        (Some(rate), None, _) => rate,
        (None, Some(load), Some(limit)) => {
            let rule = limit.own_rule();
            let most =
                lasts.map_or_else(|| rule.rate().per_second(), |lasts| rule.capacity() as f64 / lasts.as_secs_f64());
            load * most / cost.mean().max(1.0)
        }
        (None, Some(_), None) => 0.0,
        (None, None, _) => {
            if !table.has("rate") && !table.has("load") {
                table.report(
                    "rate",
                    "rate is missing: requests a second like \"1500/s\", or load = 1.5 times the limit's",
                );
            }
            0.0
        }
    };

    if rate > RATE_MAX {
        table.report("rate", &format!("{rate} requests a second are too many; at most {RATE_MAX}"));
    }
    rate.min(RATE_MAX)
}

/// Reads `keys = 1000` with `key` as their prefix, or the single key `key`.
fn read_keys(table: &Table<'_>, keys: &mut Keys) -> KeyChoice {
    let key = table.text("key").unwrap_or("k");
    if key.len() + 8 > KEY_BYTES_MAX {
        table.report("key", &format!("key must have at most {} bytes", KEY_BYTES_MAX - 8));
    }
    let skew = table.number("key_skew", 0.0, 5.0);
    match table.count("keys", 1, KEYS_MAX) {
        Some(count) => {
            let count = count as u32;
            KeyChoice { first: keys.range(key, count), count, skew: skew.unwrap_or(0.0) }
        }
        None => {
            if skew.is_some() {
                table.report("key_skew", "key_skew has no meaning without keys, their number");
            }
            KeyChoice { first: keys.one(key), count: 1, skew: 0.0 }
        }
    }
}

fn read_cost(table: &Table<'_>) -> Cost {
    match (table.list("cost", 1, COST_MAX), table.counts("cost_range", 1, COST_MAX)) {
        (Some(_), Some(_)) => {
            table.report("cost_range", "cost and cost_range exclude each other: give one of them");
            Cost::OneOf(vec![1])
        }
        (Some(costs), None) => Cost::OneOf(costs),
        (None, Some((least, most))) => Cost::Between(least, most),
        (None, None) => Cost::OneOf(vec![1]),
    }
}

fn read_shape(table: &Table<'_>) -> Shape {
    let time = |key, default| positive_lasting(table, key, default);
    match table.choice("shape", &["steady", "on-off", "diurnal", "flash"]) {
        Some(1) => Shape::OnOff {
            on: time("on", Nanos::SECOND),
            off: time("off", Nanos::SECOND),
            random: table.flag("random").unwrap_or(false),
        },
        Some(2) => Shape::Diurnal {
            period: time("period", Nanos::from_secs(60)),
            amplitude: table.number("amplitude", 0.0, 1.0).unwrap_or(0.5),
        },
        Some(3) => Shape::Flash {
            at: lasting(table, "surge_at").unwrap_or(Nanos::SECOND),
            lasts: time("surge_for", Nanos::SECOND),
            factor: table.number("surge_factor", 0.0, 1e6).unwrap_or(10.0),
            ramp: lasting(table, "surge_ramp").unwrap_or(Nanos::ZERO),
        },
        _ => Shape::Steady,
    }
}

fn positive_lasting(table: &Table<'_>, key: &'static str, default: Nanos) -> Nanos {
    match lasting(table, key) {
        Some(Nanos::ZERO) => {
            table.report(key, &format!("{key} must be above 0"));
            default
        }
        time => time.unwrap_or(default),
    }
}

/// Reads `nodes = "even" | "zipf" | "round-robin" | "sticky" | "moving" | "n2"`, the name of a group, or
/// `node_weights`.
fn read_node_choice(table: &Table<'_>, nodes: &Nodes) -> NodeChoice {
    let n = nodes.all.len();
    let words = ["even", "zipf", "round-robin", "sticky", "moving"];
    let expected =
        format!("one of \"{}\", a group, or a node like \"n1\" (or give node_weights instead)", words.join("\", \""));
    let is_known = |word: &&str| words.contains(word) || *word != STORE && nodes.resolve(word).is_some();
    let word = table.read("nodes", &expected, |v| v.as_str().filter(is_known));

    let weights = table.weights("node_weights");
    if let Some(mut weights) = weights {
        if weights.len() > n {
            table.report("node_weights", &format!("node_weights has {} values for {n} nodes", weights.len()));
        }
        if table.has("nodes") {
            table.report("node_weights", "node_weights and nodes exclude each other: give one of them");
        }
        weights.resize(n, 0.0);
        return NodeChoice::Weighted(weights);
    }

    match word.unwrap_or("even") {
        "even" => NodeChoice::Weighted(vec![1.0; n]),
        "zipf" => zipf(n, table.number("node_skew", 0.0, 5.0).unwrap_or(1.0)),
        "round-robin" => NodeChoice::RoundRobin,
        "sticky" => NodeChoice::Sticky,
        "moving" => {
            let every = lasting(table, "move_every").unwrap_or(Nanos::from_secs(3));
            NodeChoice::Moving(every.max(Nanos::from_millis(1)))
        }
        name => match nodes.resolve(name).unwrap_or_default().as_slice() {
            [node] => NodeChoice::One(*node),
            group => NodeChoice::Weighted((0..n).map(|node| f64::from(group.contains(&node))).collect()),
        },
    }
}

pub(super) fn zipf(nodes: usize, skew: f64) -> NodeChoice {
    NodeChoice::Weighted((1..=nodes).map(|rank| crate::math::power(rank as f64, -skew)).collect())
}

fn read_retry(table: &Table<'_>) -> Option<Retry> {
    let retry = Retry {
        attempts: table.count("attempts", 1, 1000).unwrap_or(3) as u16,
        after: lasting(table, "after").unwrap_or(Nanos::from_millis(100)),
        backoff: table.number("backoff", 1.0, 10.0).unwrap_or(2.0),
        jitter: table.fraction("jitter").unwrap_or(0.1),
        heed: table.flag("heed_retry_after").unwrap_or(false),
    };
    table.close();
    table.is_present().then_some(retry)
}
