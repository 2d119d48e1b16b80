//! The lists on the screen: their columns and rows.

use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::Style;
use ratatui::text::Line;
use spillgate_core::rate::Rate;
use spillgate_responses::{BusyClient, Lease, Limit, Member, Rates, Top, TopKey};
use spillgate_text::{format_millis, printable, printable_or_dash, visible};

use super::coverage;
use super::seen::{Key, NodeState};
use super::table::{Column, cut, draw};
use crate::cli::heard_nodes::heard_nodes;

/// A list on the screen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Limits,
    Busiest,
    Denied,
    Members,
    Leases,
    Networks,
    UserAgents,
}

impl Kind {
    /// All lists, in the order in which Tab visits them.
    pub(super) const ALL: [Self; 7] =
        [Self::Limits, Self::Busiest, Self::Denied, Self::Members, Self::Leases, Self::Networks, Self::UserAgents];

    /// The indices of those that are shown. The last three are only shown while they have rows.
    pub(super) fn shown(seen: &NodeState) -> Vec<usize> {
        let is_shown = |index: &usize| match Self::ALL[*index] {
            Self::Leases => !seen.leases.is_empty(),
            Self::Networks => !seen.networks.is_empty(),
            Self::UserAgents => !seen.user_agents.is_empty(),
            _ => true,
        };
        (0..Self::ALL.len()).filter(is_shown).collect()
    }

    fn title(self) -> String {
        match self {
            Self::Limits => "Limits".to_owned(),
            Self::Busiest => "Busiest keys here".to_owned(),
            Self::Denied => "Most denied keys here".to_owned(),
            Self::Members => "Nodes".to_owned(),
            Self::Leases => "Leases, the oldest first".to_owned(),
            Self::Networks => "Busiest networks".to_owned(),
            Self::UserAgents => "Busiest user agents".to_owned(),
        }
    }

    /// The time and the nodes that a list covers.
    fn coverage(self, seen: &NodeState) -> String {
        let interval = coverage::interval(&seen.history);
        let nodes = heard_nodes(&seen.cluster, &[]);
        match self {
            Self::Limits => format!(" ({nodes}; /s: {interval}; KEYS: this node)"),
            Self::Members => format!(" (rates: {interval})"),
            Self::Leases => format!(" ({nodes})"),
            Self::Networks | Self::UserAgents => {
                format!(" ({}; up to 2 minutes)", heard_nodes(&seen.cluster, &seen.busy.left))
            }
            Self::Busiest => {
                let denied = span_text(&seen.busy).map(|span| format!("; DENIED: {span}"));
                format!(" (ASKED: last 15 s{})", denied.unwrap_or_default())
            }
            Self::Denied => span_text(&seen.denied).map(|span| format!(" ({span})")).unwrap_or_default(),
        }
    }

    /// The columns, the most important first.
    fn columns(self) -> Vec<Column> {
        let text = Column::text;
        let number = Column::number;
        let [granted, denied] = ["GRANTED", "DENIED"].map(|name| number(name, 8));

        match self {
            Self::Limits => {
                vec![
                    text("LIMIT", 11),
                    granted,
                    Column::whole("PER KEY", 9),
                    denied,
                    number("KEYS", 7),
                    text("DENIED FOR", 24),
                ]
            }
            Self::Busiest => vec![text("KEY", 16), number("ASKED", 8), number("WAIT", 5), denied, text("LIMIT", 16)],
            Self::Denied => vec![text("KEY", 16), denied, granted, text("LIMIT", 16)],
            Self::Members => {
                vec![text("NODE", 12), text("STATE", 7), number("TRIP", 7), granted, denied, text("ADDRESS", 21)]
            }
            Self::Networks => vec![text("NETWORK", 18), number("SHARE", 6), number("REQUESTS", 8)],
            Self::UserAgents => vec![text("USER AGENT", 18), number("SHARE", 6), number("REQUESTS", 8)],
            Self::Leases => {
                let [held, expires] = ["HELD", "EXPIRES"].map(|name| number(name, 8));
                vec![
                    text("HOLDER", 12),
                    text("KEY", 16),
                    held,
                    text("LIMIT", 12),
                    number("TOKENS", 7),
                    expires,
                    text("NODE", 8),
                ]
            }
        }
    }

    pub(super) fn rows(self, seen: &NodeState) -> Vec<Vec<String>> {
        match self {
            Self::Limits => seen.limits.iter().map(|limit| limit_row(limit, seen)).collect(),
            Self::Busiest => seen.busy.keys.iter().map(busy_row).collect(),
            Self::Denied => denied(&seen.denied.keys).map(denied_row).collect(),
            Self::Members => seen.cluster.members.iter().map(|member| member_row(member, seen)).collect(),
            Self::Leases => seen.leases.iter().map(lease_row).collect(),
            Self::Networks => seen.networks.iter().map(client_row).collect(),
            Self::UserAgents => seen.user_agents.iter().map(client_row).collect(),
        }
    }

    /// The key in `row`; `None` if the list has no keys or no such row.
    pub(super) fn key(self, seen: &NodeState, row: usize) -> Option<Key> {
        // the node can't look up the end of a secret key
        let (limit, key) = match self {
            Self::Busiest => seen.busy.keys.get(row).filter(|top| !top.secret).map(|top| (&top.limit, &top.key))?,
            Self::Denied => {
                denied(&seen.denied.keys).nth(row).filter(|top| !top.secret).map(|top| (&top.limit, &top.key))?
            }
            Self::Leases => seen.leases.get(row).map(|lease| (&lease.limit, &lease.key))?,
            Self::Limits | Self::Members | Self::Networks | Self::UserAgents => return None,
        };
        Some(Key { limit: limit.clone(), key: key.clone() })
    }

    /// Draws the list into `area`. `chosen` is the selected row if the list has the focus.
    pub(super) fn draw(self, frame: &mut Frame<'_>, area: Rect, seen: &NodeState, chosen: Option<usize>, title: Style) {
        let name = match chosen {
            Some(_) => format!("> {}", self.title()),
            None => format!("  {}", self.title()),
        };
        let name = cut(name + &self.coverage(seen), area.width.into());
        draw(frame, area, Line::styled(name, title), &self.columns(), self.rows(seen), chosen);
    }
}

/// The time that the counts of a list cover, if the node has named it.
fn span_text(top: &Top) -> Option<String> {
    let caveat = if top.lower_bounds { "; counts may be too low" } else { "" };
    (top.span_ms > 0).then(|| format!("last {} s{caveat}", top.span_ms.div_ceil(1000)))
}

/// The keys that were denied. The node fills up its list with others.
fn denied(keys: &[TopKey]) -> impl Iterator<Item = &TopKey> {
    keys.iter().filter(|key| key.denied > 0)
}

fn denied_row(key: &TopKey) -> Vec<String> {
    vec![printable(&key.key), key.denied.to_string(), key.granted.to_string(), printable(&key.limit)]
}

fn busy_row(key: &TopKey) -> Vec<String> {
    let asked = rate(key.demand.unwrap_or_default());
    let waiting = key.waiting.to_string();
    vec![printable(&key.key), asked, waiting, key.denied.to_string(), printable(&key.limit)]
}

fn client_row(client: &BusyClient) -> Vec<String> {
    vec![visible(&client.name), format!("{:.0} %", client.percent), client.requests.to_string()]
}

fn lease_row(lease: &Lease) -> Vec<String> {
    let [key, limit, node] = [&lease.key, &lease.limit, &lease.node].map(|text| printable(text));
    let [held, expires] = [lease.age_ms, lease.expires_in_ms].map(|ms| format_millis(ms as f64));
    vec![printable_or_dash(lease.holder.as_deref()), key, held, limit, lease.cost.to_string(), expires, node]
}

/// Formats a rate per second.
pub(super) fn rate(rate: f64) -> String {
    number(rate) + "/s"
}

fn number(number: f64) -> String {
    match number {
        _ if number == 0.0 => "0".to_owned(),
        _ if number < 10.0 => format!("{number:.1}"),
        _ if number < 1e5 => format!("{number:.0}"),
        _ => format!("{:.0}k", number / 1e3),
    }
}

fn limit_row(limit: &Limit, seen: &NodeState) -> Vec<String> {
    let recent = seen.history.limits.iter().find(|recent| recent.name == limit.name);
    let rates = recent.map(|recent| &recent.cluster);
    // a slow limit has no requests in most intervals, so the last minute counts
    let is_slow = limit.rate.parse().is_ok_and(|rate: Rate| rate.concurrency().is_none() && rate.per_second() < 1.0);
    let interval_ms = seen.history.interval_ms as f64;
    let last = |rates: &[f32]| match is_slow {
        true => Rates::sum_of_last(rates, (60_000.0 / interval_ms) as usize) * interval_ms / 1000.0,
        false => Rates::sum_of_last(rates, 1),
    };
    let unit = if is_slow { coverage::minute_unit(&seen.history) } else { "/s".to_owned() };
    let rate = |rate: f64| number(rate) + &unit;
    let reasons = rates.into_iter().flat_map(|rates| &rates.denied).map(|(reason, rates)| (reason, last(rates)));
    let mut reasons: Vec<_> = reasons.filter(|(_, rate)| *rate > 0.0).collect();
    reasons.sort_by(|a, b| b.1.total_cmp(&a.1));
    let denied = reasons.iter().map(|(_, rate)| rate).sum();
    let reasons: Vec<String> = reasons.iter().map(|(reason, denied)| format!("{} {reason}", number(*denied))).collect();
    let keys = recent.map_or_else(|| "-".to_owned(), |recent| recent.keys.to_string());
    let granted = rate(rates.map_or(0.0, |rates| last(&rates.granted)));
    vec![printable(&limit.name), granted, printable(&limit.rate), rate(denied), keys, reasons.join(", ")]
}

fn member_row(member: &Member, seen: &NodeState) -> Vec<String> {
    let recent = coverage::rates_of(member, seen);
    let recent = recent.map(|recent| [recent.granted, recent.denied].map(|figure| rate(figure.into())));
    let [granted, denied] = recent.unwrap_or_else(|| ["-", "-"].map(str::to_owned));
    let round_trip = if member.is_self { "this".to_owned() } else { format_millis(member.round_trip_ms) };
    let address = printable_or_dash(member.address.as_deref());
    vec![printable(&member.node), printable(&member.state), round_trip, granted, denied, address]
}
