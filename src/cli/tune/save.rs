//! Writes a recording as a CSV file that `spillgate replay` reads.

use std::fmt::{Display, Write as _};
use std::io;
use std::path::Path;

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use spillgate_core::limit::Rule;
use spillgate_readers::sheet::write_cell;

use crate::cli::replay::Traffic;
use crate::cli::sheet::{mark_as_utf8, replace};

const COLUMNS: [&str; 12] = [
    "time",
    "key",
    "cost",
    "plan",
    "node",
    "decision",
    "spillgate_action",
    "spillgate_stranded",
    "spillgate_own_rate",
    "spillgate_priority",
    "spillgate_limit",
    "spillgate_sample",
];

/// A value in the file.
enum Cell<'a> {
    /// Any text. It is quoted and marked as needed, so that a spreadsheet keeps it as text.
    Text(&'a str),
    /// A number, a time or a keyword. It is written as it is.
    Plain(&'a dyn Display),
}

fn failure(path: &Path) -> String {
    format!("cannot write {}", path.display())
}

/// Returns an error if the file can't be written, so that no recording is made in vain.
pub(super) fn require_writable(path: &Path) -> anyhow::Result<()> {
    ensure!(!path.is_dir(), "{}: it is a directory", failure(path));
    replace::probe(path).with_context(|| failure(path))
}

/// `nodes` has the names for the requests' indices. The traffic is that of one of `sample` keys.
pub(super) fn write(path: &Path, traffic: &Traffic, nodes: &[String], sample: u64) -> anyhow::Result<()> {
    let written = csv(traffic, nodes, sample).and_then(|csv| replace::write(path, csv.as_bytes()));
    written.with_context(|| failure(path))
}

/// Like `100/s:200`.
fn own_rate(rule: &Rule) -> String {
    rule.spec().burst.map_or_else(|| rule.rate().to_string(), |burst| format!("{}:{burst}", rule.rate()))
}

fn csv(traffic: &Traffic, nodes: &[String], sample: u64) -> io::Result<String> {
    let limit = traffic.defined[0].plain.limit();
    let mut csv = String::new();
    write_row(&COLUMNS.map(Cell::Text), &mut csv);

    for request in &traffic.requests {
        let sender = &traffic.senders[request.key as usize];
        let time = Timestamp::from_nanosecond(request.time.0.into()).map_err(io::Error::other)?;
        let time = format!("{time:.6}");
        // what a key had used before belongs to no node
        let node = if request.action.is_earlier_usage() { "" } else { nodes[usize::from(request.node)].as_str() };
        let decision = if request.action.is_request() { request.outcome.as_str() } else { "" };
        let action = request.action.as_str();
        let rate = sender.own_rule.as_deref().map(own_rate).unwrap_or_default();

        let row = [
            Cell::Plain(&time),
            Cell::Text(traffic.names[sender.name as usize].as_str()),
            Cell::Plain(&request.cost),
            Cell::Text(sender.terms.plan.as_deref().unwrap_or_default()),
            Cell::Text(node),
            Cell::Plain(&decision),
            Cell::Plain(&action),
            Cell::Plain(&request.stranded),
            Cell::Text(&rate),
            Cell::Text(sender.priority.as_deref().unwrap_or_default()),
            Cell::Text(limit),
            Cell::Plain(&sample),
        ];
        write_row(&row, &mut csv);
    }

    mark_as_utf8(&mut csv);
    Ok(csv)
}

/// Appends a line with a cell for each of the [`COLUMNS`].
fn write_row(row: &[Cell<'_>; COLUMNS.len()], csv: &mut String) {
    for (column, cell) in row.iter().enumerate() {
        if column > 0 {
            csv.push(',');
        }
        match cell {
            Cell::Text(text) => write_cell(text, csv),
            Cell::Plain(value) => _ = write!(csv, "{value}"),
        }
    }
    csv.push('\n');
}
