//! The response to `GET /v1/history`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;
use spillgate_core::decision::Reason;

use crate::telemetry::history::{ByLimit, INTERVAL, Interval, Rates};

/// What the limits granted and denied in the last minutes. Lists of intervals begin with the oldest.
#[derive(Serialize)]
pub struct HistoryJson {
    interval_ms: u128,
    /// How many nodes the figures for the cluster cover, in each interval.
    reporting: Vec<usize>,
    /// The nodes that the last interval covers.
    nodes: Vec<NodeJson>,
    /// Only limits with a request.
    limits: Vec<LimitJson>,
}

#[derive(Serialize)]
struct NodeJson {
    node: Arc<str>,
    granted: f32,
    allowed: f32,
    denied: f32,
}

#[derive(Serialize)]
struct LimitJson {
    name: String,
    /// Keys in this node's table at present.
    keys: u64,
    cluster: SeriesJson,
    node: SeriesJson,
}

/// Tokens or requests a second, one number for each interval. A list is empty if all its numbers are 0.
#[derive(Serialize)]
struct SeriesJson {
    granted: Vec<f32>,
    allowed: Vec<f32>,
    would_deny: Vec<f32>,
    denied: BTreeMap<&'static str, Vec<f32>>,
}

/// Creates the response from the intervals and each limit's number of keys.
pub fn history(intervals: &[Arc<Interval>], keys: &BTreeMap<String, u64>) -> HistoryJson {
    let names: BTreeSet<&String> = intervals.iter().flat_map(|interval| interval.cluster.keys()).collect();
    let limit = |name: &String| LimitJson {
        name: name.clone(),
        keys: keys.get(name).copied().unwrap_or_default(),
        cluster: series(intervals, |interval| &interval.cluster, name),
        node: series(intervals, |interval| &interval.node, name),
    };
    let node = |(node, rates): (&Arc<str>, &Rates)| NodeJson {
        node: node.clone(),
        granted: rates.granted(),
        allowed: rates.allowed(),
        denied: Reason::ALL.iter().map(|reason| rates.denied(*reason)).sum(),
    };
    HistoryJson {
        interval_ms: INTERVAL.as_millis(),
        reporting: intervals.iter().map(|interval| interval.nodes.len()).collect(),
        nodes: intervals.last().map(|interval| interval.nodes.iter().map(node).collect()).unwrap_or_default(),
        limits: names.into_iter().map(limit).collect(),
    }
}

fn series(intervals: &[Arc<Interval>], of: impl Fn(&Interval) -> &ByLimit, name: &str) -> SeriesJson {
    let rates: Vec<Rates> = intervals.iter().map(|i| of(i).get(name).copied().unwrap_or_default()).collect();
    let all = |rate: &dyn Fn(&Rates) -> f32| {
        let series: Vec<f32> = rates.iter().map(rate).collect();
        if series.iter().all(|rate| *rate == 0.0) { Vec::new() } else { series }
    };
    SeriesJson {
        granted: all(&Rates::granted),
        allowed: all(&Rates::allowed),
        would_deny: all(&Rates::would_deny),
        denied: Reason::ALL.iter().map(|reason| (reason.as_str(), all(&|rates| rates.denied(*reason)))).collect(),
    }
}
