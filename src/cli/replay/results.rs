//! The results of a replay, as `--json` prints them. `docs/reference/logs.md` explains the fields.

use std::sync::Arc;

use serde::Serialize;
use spillgate_core::limit::{Rule, format_instant};
use spillgate_core::time::Nanos;
use spillgate_readers::log::Sources;
use spillgate_sim::scenario::UNIX_TIME_MIN;

#[derive(Default, Serialize)]
pub(in crate::cli) struct Results {
    pub requests: u64,
    pub skipped: u64,
    pub from: String,
    pub until: String,
    pub fields: Sources,
    pub notes: Vec<String>,
    /// What `spillgate tune` has recorded.
    pub recording: Option<RecordingResults>,
    pub limits: Vec<LimitResults>,
}

/// The nodes and keys that a recording covers.
#[derive(Default, Serialize)]
pub(in crate::cli) struct RecordingResults {
    pub nodes: Vec<String>,
    pub missing: Vec<String>,
    pub partly_missing: Vec<String>,
    pub this_node_only: bool,
    /// One of this many keys was recorded.
    pub sample: u64,
    pub ended_early: bool,
    /// The requests that the nodes have denied.
    pub denied: u64,
    pub trial: Option<TrialResults>,
}

/// What `--try` has replaced.
#[derive(Serialize)]
pub(in crate::cli) struct TrialResults {
    pub plan: Option<String>,
    pub rate: String,
    pub burst: Option<u64>,
}

impl Results {
    /// Whether the denials are those of real nodes.
    pub fn has_real_denials(&self) -> bool {
        self.recording.as_ref().is_some_and(|recording| recording.trial.is_none())
    }

    pub fn set_times(&mut self, first: Nanos, last: Nanos) {
        self.from = format_time(first);
        self.until = format_time(last);
    }
}

/// A time of RFC 3339, or the seconds since the start of a log that has no dates.
pub(super) fn format_time(time: Nanos) -> String {
    let millis = time.0 / Nanos::from_millis(1).0;
    if time < UNIX_TIME_MIN { format!("{} s", millis as f64 / 1000.0) } else { format_instant(millis) }
}

#[derive(Serialize)]
pub(in crate::cli) struct LimitResults {
    pub name: String,
    pub requests: u64,
    pub keys: u64,
    pub allowed: u64,
    pub denied: u64,
    pub denied_elsewhere: u64,
    pub denied_keys: u64,
    pub banned_keys: u64,
    pub keys_with_own_rate: u64,
    pub most_denied: Vec<KeyResults>,
    pub smallest: Vec<Smallest>,
    pub ordinary: Option<Ordinary>,
    /// The first has the limit's own rate.
    pub plans: Vec<PlanResults>,
    pub cluster: Option<ClusterResults>,
    #[serde(skip)]
    pub rule: Arc<Rule>,
}

#[derive(Serialize)]
pub(in crate::cli) struct PlanResults {
    pub name: String,
    pub rate: String,
    pub capacity: u64,
    pub requests: u64,
    pub keys: u64,
    pub denied: u64,
    pub denied_keys: u64,
    pub most_denied: Vec<KeyResults>,
    pub nearest: Vec<NearKey>,
    pub smallest: Vec<Smallest>,
    pub ordinary: Option<Ordinary>,
    #[serde(skip)]
    pub rule: Arc<Rule>,
    #[serde(skip)]
    pub is_defined: bool,
}

/// A key that was never denied.
#[derive(Serialize)]
pub(in crate::cli) struct NearKey {
    pub key: String,
    pub requests: u64,
    /// The most tokens that it has had in use at once.
    pub peak: u64,
    pub capacity: u64,
    pub percent: f64,
}

#[derive(Serialize)]
pub(in crate::cli) struct KeyResults {
    pub key: String,
    pub denied: u64,
    #[serde(skip)]
    pub requests: u64,
    #[serde(skip)]
    pub banned: bool,
    #[serde(skip)]
    pub user_agent: Option<String>,
    #[serde(skip)]
    pub path: Option<String>,
}

/// The smallest burst or quota that serves the ordinary clients at the limit's rate.
#[derive(Clone, Copy, Serialize)]
pub(in crate::cli) struct Ordinary {
    pub capacity: u64,
    /// The keys that it serves.
    pub keys: u64,
}

/// The smallest bursts or quotas that serve 99 %, 99.9 % and all of the keys.
#[derive(Clone, Serialize)]
pub(in crate::cli) struct Smallest {
    pub rate: String,
    pub p99: u64,
    pub p999: u64,
    pub all: u64,
}

/// The simulation of one limit on a cluster.
#[derive(Serialize)]
pub(in crate::cli) struct ClusterResults {
    pub nodes: usize,
    pub from: String,
    pub seconds: u64,
    pub requests: u64,
    pub whole_log: bool,
    pub denied_by_one_node: u64,
    pub accuracies: Vec<AccuracyResults>,
    /// The denials of the same time in the replay of the whole log.
    #[serde(skip)]
    pub denied_in_replay: u64,
    /// Whether the first requests stand for what keys had used before the simulated time.
    #[serde(skip)]
    pub has_earlier_usage: bool,
    /// The cluster in words.
    #[serde(skip)]
    pub description: String,
}

#[derive(Serialize)]
pub(in crate::cli) struct AccuracyResults {
    pub accuracy: String,
    pub denied: u64,
    pub undecided: u64,
    pub overshoot: f64,
    pub wrong_refusals: u64,
    pub wrongly_refused_keys: u64,
    pub wait_median_ms: f64,
    pub wait_p99_ms: f64,
    pub wait_max_ms: f64,
}
