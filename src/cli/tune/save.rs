//! Writes a recording as a CSV file that `spillgate replay` reads.

use std::io;
use std::path::Path;

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use spillgate_core::limit::Rule;

use crate::cli::replay::Traffic;
use crate::cli::sheet::{mark_as_utf8, replace};
use spillgate_readers::sheet::write_cell;

const HEADER: &str = "time,key,cost,plan,node,decision,spillgate_action,spillgate_stranded,\
                      spillgate_own_rate,spillgate_priority,spillgate_limit,spillgate_sample\n";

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
    let mut limit_and_sample = String::new();
    write_cell(traffic.defined[0].plain.limit(), &mut limit_and_sample);
    limit_and_sample += &format!(",{sample}\n");

    let mut csv = HEADER.to_owned();
    for request in &traffic.requests {
        let sender = &traffic.senders[request.key as usize];
        let time = Timestamp::from_nanosecond(request.time.0.into()).map_err(io::Error::other)?;
        csv += &format!("{time:.6},");
        write_cell(&traffic.names[sender.name as usize], &mut csv);
        csv += &format!(",{},", request.cost);
        write_cell(sender.terms.plan.as_deref().unwrap_or_default(), &mut csv);
        csv.push(',');

        // what a key had used before belongs to no node
        if !request.action.is_earlier_usage() {
            write_cell(&nodes[usize::from(request.node)], &mut csv);
        }
        let decision = if request.action.is_request() { request.outcome.as_str() } else { "" };
        csv += &format!(",{decision},{},{},", request.action.as_str(), request.stranded);
        if let Some(rule) = &sender.own_rule {
            write_cell(&own_rate(rule), &mut csv);
        }
        csv.push(',');
        write_cell(sender.priority.as_deref().unwrap_or_default(), &mut csv);
        csv.extend([",", &limit_and_sample]);
    }

    mark_as_utf8(&mut csv);
    Ok(csv)
}
