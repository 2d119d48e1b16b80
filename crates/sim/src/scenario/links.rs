//! `[network]`, `[[network.link]]` and `[membership]`: how messages travel, and when nodes learn that others come and
//! go.

use spillgate_core::time::Nanos;
use spillgate_toml::Table;

use super::nodes::{Endpoint, Nodes};

/// A time that may be random.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Spread {
    /// Always the same time.
    Fixed(Nanos),
    /// Any time between these two, all equally likely.
    Uniform(Nanos, Nanos),
    /// A log-normal distribution.
    LogNormal {
        /// Half of the times are shorter.
        median: Nanos,
        /// The standard deviation of the logarithm.
        sigma: f64,
    },
}

/// How messages travel in one direction between two endpoints.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Profile {
    /// The delay in one direction.
    pub latency: Spread,
    /// A random additional delay of up to this time, evenly distributed. Messages may overtake each other.
    pub jitter: Nanos,
    /// The part of the messages that is lost.
    pub loss: f64,
    /// The part that arrives twice.
    pub duplicate: f64,
    /// The part that is delayed by up to `reorder_by`.
    pub reorder: f64,
    /// The longest of these delays. They are evenly distributed.
    pub reorder_by: Nanos,
    /// Bits per second; `None` if unlimited.
    pub bandwidth: Option<u64>,
    /// The longest time that a message waits for the bandwidth. A message that would have to wait longer is lost.
    pub queue: Nanos,
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            latency: Spread::Fixed(Nanos(500_000)),
            jitter: Nanos::ZERO,
            loss: 0.0,
            duplicate: 0.0,
            reorder: 0.0,
            reorder_by: Nanos::from_millis(50),
            bandwidth: None,
            queue: Nanos::from_millis(100),
        }
    }
}

/// A different profile for some links. Later rules win over earlier ones.
#[derive(Clone, Debug, PartialEq)]
pub struct LinkRule {
    /// The senders.
    pub from: Vec<Endpoint>,
    /// The receivers.
    pub to: Vec<Endpoint>,
    /// Whether the rule also applies in the other direction.
    pub both: bool,
    /// How messages travel on these links.
    pub profile: Profile,
}

/// How messages travel.
#[derive(Clone, Debug, PartialEq)]
pub struct Network {
    /// For links without a rule.
    pub default: Profile,
    /// Rules for some links.
    pub links: Vec<LinkRule>,
    /// The longest datagram that is delivered, in bytes.
    pub datagram_bytes: usize,
}

/// When nodes learn that others come and go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The shortest and the longest time until peers notice a node that has started or can be reached again.
    pub news: (Nanos, Nanos),
    /// The shortest and the longest time until peers declare a node dead that has crashed or was cut off.
    pub death: (Nanos, Nanos),
}

pub(super) fn read_network(root: &Table<'_>, nodes: &Nodes) -> Network {
    let table = root.table("network");
    let default = read_profile(&table, Profile::default());
    let datagram_bytes = table.count("datagram", 500, 65_507).unwrap_or(1150) as usize;
    let links = table.tables("link", "from").iter().map(|link| read_link(link, nodes, default)).collect();
    table.close();
    Network { default, links, datagram_bytes }
}

fn read_link(table: &Table<'_>, nodes: &Nodes, default: Profile) -> LinkRule {
    table.require("from", "nodes or groups, like \"n1\" or \"eu\"");
    table.require("to", "nodes or groups, like \"n2\" or \"us\"");
    let from = nodes.select(table, "from").unwrap_or_default();
    let to = nodes.select(table, "to").unwrap_or_default();
    let both = table.flag("both").unwrap_or(true);
    let profile = read_profile(table, default);
    table.close();
    LinkRule { from, to, both, profile }
}

/// Reads a profile. Values that the table does not have are those of `base`.
pub(super) fn read_profile(table: &Table<'_>, base: Profile) -> Profile {
    Profile {
        latency: read_latency(table).unwrap_or(base.latency),
        jitter: table.duration("jitter").unwrap_or(base.jitter),
        loss: table.fraction("loss").unwrap_or(base.loss),
        duplicate: table.fraction("duplicate").unwrap_or(base.duplicate),
        reorder: table.fraction("reorder").unwrap_or(base.reorder),
        reorder_by: table.duration("reorder_by").unwrap_or(base.reorder_by),
        bandwidth: read_bandwidth(table).or(base.bandwidth),
        queue: table.duration("queue").unwrap_or(base.queue),
    }
}

/// Reads `"5ms"`, `["1ms", "5ms"]` for a uniform distribution, or `"20ms"` with `latency_sigma` for a log-normal one.
fn read_latency(table: &Table<'_>) -> Option<Spread> {
    let latency = table.durations("latency");
    let sigma = table.number("latency_sigma", 0.0, 3.0);
    match (latency, sigma) {
        (Some((least, most)), None) if least == most => Some(Spread::Fixed(least)),
        (Some((least, most)), None) => Some(Spread::Uniform(least, most)),
        (Some((least, most)), Some(sigma)) if least == most => Some(Spread::LogNormal { median: least, sigma }),
        (latency, Some(_)) => {
            let why = if latency.is_some() { "a range is uniform" } else { "it needs a latency, its median" };
            table.report("latency_sigma", &format!("latency_sigma makes the latency log-normal; {why}"));
            None
        }
        (None, None) => None,
    }
}

/// Reads bits per second, like `"10Mbit/s"`.
fn read_bandwidth(table: &Table<'_>) -> Option<u64> {
    table.read("bandwidth", "bits a second like \"512kbit/s\", \"10Mbit/s\" or \"1Gbit/s\"", |v| {
        let text = v.as_str()?.strip_suffix("bit/s")?.trim();
        let (digits, factor) = match text.as_bytes().last()? {
            b'k' => (&text[..text.len() - 1], 1_000),
            b'M' => (&text[..text.len() - 1], 1_000_000),
            b'G' => (&text[..text.len() - 1], 1_000_000_000),
            _ => (text, 1),
        };
        digits.trim().parse::<u64>().ok()?.checked_mul(factor).filter(|b| *b >= 1000)
    })
}

pub(super) fn read_membership(root: &Table<'_>) -> Membership {
    let table = root.table("membership");
    // membership has a round every 250 ms, after which nodes dial; real nodes noticed a crash after 1.0 to 1.6 s
    let news = table.durations("news").unwrap_or((Nanos::from_millis(100), Nanos::from_millis(350)));
    let death = table.durations("death").unwrap_or((Nanos::from_millis(1000), Nanos::from_millis(1600)));
    table.close();
    Membership { news, death }
}
