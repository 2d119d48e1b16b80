//! The lists on the screen: their rows, and the columns that fit.

use ratatui::Frame;
use ratatui::layout::{Alignment, Constraint, Rect};
use ratatui::style::Style;
use ratatui::text::{Line, Text};
use ratatui::widgets::{Block, Cell, Row, Table, TableState};
use serde_json::Value;
use spillgate_core::rate::Rate;

use super::seen::{Key, NodeState};
use crate::cli::terminal_text::{format_millis, format_value};

/// A list on the screen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Limits,
    Busiest,
    Denied,
    Members,
    Leases,
}

impl Kind {
    /// All lists, in the order in which Tab visits them.
    pub(super) const ALL: [Self; 5] = [Self::Limits, Self::Busiest, Self::Denied, Self::Members, Self::Leases];

    /// How many of them are shown. The last is only shown while leases are held.
    pub(super) fn shown(seen: &NodeState) -> usize {
        Self::ALL.len() - usize::from(items(&seen.leases).next().is_none())
    }

    const fn title(self) -> &'static str {
        match self {
            Self::Limits => "Limits",
            Self::Busiest => "Busiest keys",
            Self::Denied => "Most denied keys",
            Self::Members => "Nodes",
            Self::Leases => "Leases, the oldest first",
        }
    }

    /// The columns, the most important first.
    fn columns(self) -> Vec<Column> {
        let (text, number) = (Column::text, Column::number);
        let [granted, denied] = ["GRANTED", "DENIED"].map(|name| number(name, 8));
        match self {
            Self::Limits => {
                vec![text("LIMIT", 11), granted, text("PER KEY", 9), denied, number("KEYS", 7), text("DENIED FOR", 24)]
            }
            Self::Busiest => vec![text("KEY", 16), number("ASKED", 8), denied, text("LIMIT", 16)],
            Self::Denied => vec![text("KEY", 16), denied, granted, text("LIMIT", 16)],
            Self::Members => {
                vec![text("NODE", 12), text("STATE", 7), number("TRIP", 7), granted, denied, text("ADDRESS", 21)]
            }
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
            Self::Limits => items(&seen.limits).map(|limit| limit_row(limit, seen)).collect(),
            Self::Busiest => items(&seen.busy).map(busy_row).collect(),
            Self::Denied => denied(&seen.denied).map(|key| cells(key, ["key", "denied", "granted", "limit"])).collect(),
            Self::Members => items(&seen.cluster["members"]).map(|member| member_row(member, seen)).collect(),
            Self::Leases => items(&seen.leases).map(lease_row).collect(),
        }
    }

    /// The key in `row`; `None` if the list has no keys or no such row.
    pub(super) fn key(self, seen: &NodeState, row: usize) -> Option<Key> {
        let key = match self {
            Self::Busiest => items(&seen.busy).nth(row)?,
            Self::Denied => denied(&seen.denied).nth(row)?,
            Self::Leases => items(&seen.leases).nth(row)?,
            Self::Limits | Self::Members => return None,
        };
        // the node can't look up the end of a key
        key.get("secret").is_none().then_some(())?;
        Some(Key { limit: key["limit"].as_str()?.to_owned(), key: key["key"].as_str()?.to_owned() })
    }

    /// Draws the list into `area`. `chosen` is the selected row if the list has the focus.
    pub(super) fn draw(self, frame: &mut Frame<'_>, area: Rect, seen: &NodeState, chosen: Option<usize>, title: Style) {
        let name = match chosen {
            Some(_) => format!("> {}", self.title()),
            None => format!("  {}", self.title()),
        };
        draw(frame, area, Line::styled(name, title), &self.columns(), self.rows(seen), chosen);
    }
}

/// A column of a list.
#[derive(Clone, Copy)]
pub(super) struct Column {
    name: &'static str,
    width: u16,
    alignment: Alignment,
}

impl Column {
    pub(super) const fn text(name: &'static str, width: u16) -> Self {
        Self { name, width, alignment: Alignment::Left }
    }

    pub(super) const fn number(name: &'static str, width: u16) -> Self {
        Self { name, width, alignment: Alignment::Right }
    }

    fn cell(&self, text: impl Into<Text<'static>>) -> Cell<'static> {
        Cell::new(text.into().alignment(self.alignment))
    }
}

/// Draws a table with as many columns as fit.
pub(super) fn draw(
    frame: &mut Frame<'_>,
    area: Rect,
    title: Line<'_>,
    columns: &[Column],
    rows: Vec<Vec<String>>,
    chosen: Option<usize>,
) {
    let mut used = 0;
    let fits = |column: &&Column| {
        used += column.width + 1;
        used <= area.width + 1
    };
    let columns: Vec<&Column> = columns.iter().take_while(fits).collect();
    // the first column is as wide as its longest text, if there is room
    let others: u16 = columns.iter().skip(1).map(|column| column.width + 1).sum();
    let longest = rows.iter().filter_map(|cells| cells.first()).map(|text| Line::raw(text).width()).max().unwrap_or(0);
    let longest = u16::try_from(longest).unwrap_or(u16::MAX).min(area.width.saturating_sub(others));
    let last = columns.len().saturating_sub(1);
    let width = |(i, column): (usize, &&Column)| match i {
        0 => Constraint::Length(longest.max(column.width)),
        // a text column at the end takes the rest of the width
        i if i == last && column.alignment == Alignment::Left => Constraint::Min(column.width),
        _ => Constraint::Length(column.width),
    };
    let row = |cells: Vec<String>| Row::new(columns.iter().zip(cells).map(|(column, text)| column.cell(text)));
    let is_empty = rows.is_empty();
    let rows: Vec<Row<'_>> = if is_empty { vec![Row::new(["(none)"])] } else { rows.into_iter().map(row).collect() };
    let table = Table::new(rows, columns.iter().enumerate().map(width))
        .header(Row::new(columns.iter().map(|column| column.cell(column.name))).style(Style::new().bold()))
        .row_highlight_style(Style::new().reversed())
        .block(Block::new().title(title));
    let mut state = TableState::new().with_selected(chosen.filter(|_| !is_empty));
    frame.render_stateful_widget(table, area, &mut state);
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The keys that were denied. The node fills up its list with others.
fn denied(list: &Value) -> impl Iterator<Item = &Value> {
    items(list).filter(|key| key["denied"].as_u64() > Some(0))
}

fn cells(of: &Value, members: [&str; 4]) -> Vec<String> {
    members.map(|member| format_value(&of[member])).to_vec()
}

fn busy_row(key: &Value) -> Vec<String> {
    let mut row = cells(key, ["key", "demand", "denied", "limit"]);
    row[1] = rate(key["demand"].as_f64().unwrap_or_default());
    row
}

fn lease_row(lease: &Value) -> Vec<String> {
    let cell = |member: &str| {
        if member.ends_with("_ms") { format_millis(&lease[member]) } else { format_value(&lease[member]) }
    };
    ["holder", "key", "age_ms", "limit", "cost", "expires_in_ms", "node"].map(cell).to_vec()
}

/// The sum of the rates in the last intervals.
fn latest(rates: &Value, intervals: usize) -> f64 {
    let rates: Vec<f64> = items(rates).filter_map(Value::as_f64).collect();
    rates.iter().rev().take(intervals).sum()
}

/// Formats a rate per second.
fn rate(rate: f64) -> String {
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

fn limit_row(limit: &Value, seen: &NodeState) -> Vec<String> {
    let recent = items(&seen.history["limits"]).find(|recent| recent["name"] == limit["name"]).unwrap_or(&Value::Null);
    let rates = &recent["cluster"];
    // a slow limit has no requests in most intervals, so the last minute counts
    let is_rare = format_value(&limit["rate"])
        .parse()
        .is_ok_and(|rate: Rate| rate.concurrency().is_none() && rate.per_second() < 1.0);
    let interval_ms = seen.history["interval_ms"].as_f64().unwrap_or(1000.0);
    let last = |rates: &Value| match is_rare {
        true => latest(rates, (60_000.0 / interval_ms) as usize) * interval_ms / 1000.0,
        false => latest(rates, 1),
    };
    let rate = |rate: f64| number(rate) + if is_rare { "/m" } else { "/s" };
    let mut reasons: Vec<(&str, f64)> = Vec::new();
    reasons.extend(
        rates["denied"].as_object().into_iter().flatten().map(|(reason, rates)| (reason.as_str(), last(rates))),
    );
    reasons.retain(|(_, rate)| *rate > 0.0);
    reasons.sort_by(|a, b| b.1.total_cmp(&a.1));
    let denied = reasons.iter().map(|(_, rate)| rate).sum();
    let reasons: Vec<String> = reasons.iter().map(|(reason, denied)| format!("{} {reason}", number(*denied))).collect();
    let keys = format_value(&recent["keys"]);
    let (name, of, granted) =
        (format_value(&limit["name"]), format_value(&limit["rate"]), rate(last(&rates["granted"])));
    vec![name, granted, of, rate(denied), keys, reasons.join(", ")]
}

fn member_row(member: &Value, seen: &NodeState) -> Vec<String> {
    let recent = items(&seen.history["nodes"]).find(|recent| recent["node"] == member["node"]).unwrap_or(&Value::Null);
    let recent = ["granted", "denied"].map(|what| recent[what].as_f64().map_or_else(|| "-".to_owned(), rate));
    let [granted, denied] = recent;
    let round_trip = if member["self"] == true { "this".to_owned() } else { format_millis(&member["round_trip_ms"]) };
    vec![
        format_value(&member["node"]),
        format_value(&member["state"]),
        round_trip,
        granted,
        denied,
        format_value(&member["address"]),
    ]
}
