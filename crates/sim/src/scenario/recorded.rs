//! Recorded requests, which a workload can repeat. The caller reads their files.

use std::collections::BTreeMap;
use std::path::Path;

use spillgate_core::time::Nanos;
use spillgate_text::TIME_UNITS;
use spillgate_toml::Table;

use super::keys::{KeyIndex, Keys};
use super::nodes::{Endpoint, Nodes};

/// A recorded time from this one on is a Unix time. An earlier one counts from the start of its recording.
pub const UNIX_TIME_MIN: Nanos = Nanos::from_secs(100_000_000);

/// Returns the requests in a file, or an error.
pub type ReadTrace<'f> = dyn Fn(TraceFile<'_>) -> Result<Vec<RecordedRequest>, String> + 'f;

/// A file that a workload names as its trace.
#[derive(Clone, Copy, Debug)]
pub struct TraceFile<'p> {
    /// Its path.
    pub path: &'p Path,
    /// The unit of its times, if the workload names one.
    pub time_unit: Option<Nanos>,
}

/// One request as a file has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedRequest {
    /// When it came, see [`UNIX_TIME_MIN`].
    pub at: Nanos,
    /// Its key.
    pub key: String,
    /// Its cost in tokens, at least 1.
    pub cost: u64,
    /// The name of the node that got it.
    pub node: Option<String>,
}

/// One recorded request of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceRow {
    /// When it comes, since the start of the workload.
    pub at: Nanos,
    /// Its key.
    pub key: KeyIndex,
    /// Its cost in tokens.
    pub cost: u64,
    /// The node that gets it. With `None`, the workload selects one.
    pub node: Option<Endpoint>,
}

/// Reads the `trace` of each workload that has one. The first second among all Unix times becomes the start of the
/// workloads, so that the logs of several servers stay in step.
pub(super) fn read_traces(workloads: &[Table<'_>], read: &ReadTrace<'_>) -> Vec<Option<Vec<RecordedRequest>>> {
    let mut has_error = false;
    let mut traces: Vec<_> = workloads.iter().map(|table| read_trace(table, read, &mut has_error)).collect();
    let are_all_empty = traces.iter().all(|trace| trace.as_ref().is_some_and(Vec::is_empty));
    if are_all_empty
        && !has_error
        && let Some(table) = workloads.first()
    {
        table.report("trace", "the trace has no request");
    }

    let times = traces.iter_mut().flatten().flatten().map(|request| &mut request.at);
    let unix_times: Vec<&mut Nanos> = times.filter(|at| **at >= UNIX_TIME_MIN).collect();
    let first_second = unix_times.iter().map(|at| at.0 / Nanos::SECOND.0).min().unwrap_or(0);
    unix_times.into_iter().for_each(|at| *at = at.since(Nanos::from_secs(first_second)));
    traces
}

/// The requests of a workload's trace, if it has one. A trace that can't be read is empty, and sets `has_error`.
fn read_trace(table: &Table<'_>, read: &ReadTrace<'_>, has_error: &mut bool) -> Option<Vec<RecordedRequest>> {
    let path = Path::new(table.text("trace")?);
    let time_unit = table.choice("time_unit", &TIME_UNITS.map(|(name, _)| name)).map(|index| TIME_UNITS[index].1);

    let mut requests = read(TraceFile { path, time_unit }).unwrap_or_else(|error| {
        table.report("trace", &format!("trace {error}"));
        *has_error = true;
        Vec::new()
    });
    if table.has("nodes") || table.has("node_weights") {
        requests.iter_mut().for_each(|request| request.node = None);
    }
    Some(requests)
}

/// The rows of `requests` in the order of time. Rows with the same time keep their order.
///
/// A recorded node with the name of a node or a group is that node, or each node of the group in turn. The other names
/// are given to the nodes in alphabetical order.
pub(super) fn rows(requests: &[RecordedRequest], nodes: &Nodes, keys: &mut Keys) -> Vec<TraceRow> {
    let names = requests.iter().filter_map(|request| request.node.as_deref());
    let mut places: BTreeMap<&str, Vec<Endpoint>> = names.map(|name| (name, Vec::new())).collect();
    for (index, (name, place)) in places.iter_mut().enumerate() {
        let named = nodes.resolve(name).filter(|found| !found.is_empty() && !found.contains(&nodes.store()));
        *place = named.unwrap_or_else(|| vec![index % nodes.initial()]);
    }
    let mut row = |request: &RecordedRequest| {
        let node = request.node.as_deref().and_then(|name| places.get_mut(name)).map(|place| {
            place.rotate_left(1);
            place[0]
        });
        TraceRow { at: request.at, key: keys.one(&request.key), cost: request.cost, node }
    };
    let mut rows: Vec<_> = requests.iter().map(&mut row).collect();
    rows.sort_by_key(|row| row.at);
    rows
}
