//! The results of a run as plain data, and its measures by name.

use serde::{Deserialize, Serialize};

use super::durations::Spread;
use super::peak::Peak;
use super::queue::Queueing;
use super::shortfall::Shortfall;
use super::timeline::{FaultSpan, TimeSlice};
use super::wrong_denials::WrongDenials;
use crate::names::MEASURES;
use crate::observe::Reason;

/// The results of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Measures {
    /// Requests that arrived, and the tokens that they asked for.
    pub offered: Volume,
    /// Requests that were allowed.
    pub admitted: Volume,
    /// What one central bucket for each key would have admitted of the same requests.
    pub central: Volume,
    /// Requests that were denied although enough tokens were really left: in one bucket from which all admitted tokens
    /// were taken. Requests that were too large or never answered do not count.
    pub false_refusals: Volume,
    /// The denials of keys that one central limiter would never have denied.
    #[serde(default)]
    pub wrong_refusals: WrongDenials,
    /// Tokens that keys got beyond what the central bucket would have admitted, summed over all keys.
    pub over_admitted: u64,
    /// How many requests were answered for each reason, in the order of [`Reason::ALL`].
    pub reasons: Vec<(String, u64)>,
    /// The results of each limit, in the scenario's order.
    pub limits: Vec<LimitMeasures>,
    /// Messages sent, and their bytes.
    pub traffic: Volume,
    /// How long all nodes ran together, in seconds.
    pub node_seconds: f64,
    /// Jain's index over the nodes' ratios of admitted to requested tokens, from 0 to 1. It is 1 if clients of all
    /// nodes fare alike.
    pub fairness: f64,
    /// The same index for the central bucket. It shows how uneven the requests themselves are.
    pub fairness_oracle: f64,
    /// The largest difference between a node's part of all admitted tokens and its part of all requested tokens, from 0
    /// to 1.
    pub share_error: f64,
    /// How long it took until all peers had confirmed a charge.
    pub convergence: Spread,
    /// How long clients waited for responses.
    pub waits: Spread,
    /// How the waits compare with those in one central queue.
    #[serde(default)]
    pub queueing: Queueing,
    /// The faults, and when they happened.
    pub spans: Vec<FaultSpan>,
    /// The length of a slice in [`LimitMeasures::slices`], in milliseconds.
    pub slice_ms: f64,
}

/// A number of requests or messages, and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// How many there are.
    pub count: u64,
    /// Their tokens or bytes.
    pub sum: u64,
}

impl Volume {
    pub(super) const fn add(&mut self, amount: u64) {
        self.count += 1;
        self.sum = self.sum.saturating_add(amount);
    }
}

/// How well one limit was kept.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LimitMeasures {
    /// Its name.
    pub name: String,
    /// The rate of keys without an override, in tokens a second. Under a concurrency, the most that its work allows.
    pub rate: f64,
    /// The capacity of keys without an override, in tokens.
    pub capacity: u64,
    /// The most by which one key exceeded the limit, in tokens.
    pub overshoot: f64,
    /// The most by which one key exceeded the limit, in percent of its capacity.
    pub overshoot_percent: f64,
    /// The overshoot with that percentage. `None` if no key has exceeded the limit.
    #[serde(default)]
    pub peak: Option<Peak>,
    /// The denials of keys that one central limiter would never have denied.
    #[serde(default)]
    pub wrong_refusals: WrongDenials,
    /// The most tokens of one key whose grants died with their nodes. The key can exceed the limit by that much.
    #[serde(default)]
    pub forgotten: u64,
    /// Under a concurrency, the most tokens that clients held of one key at a time.
    #[serde(default)]
    pub holders_max: u64,
    /// For how long, and to what part, requests were denied that a central limiter grants.
    #[serde(default)]
    pub refused: Shortfall,
    /// The key that exceeded the limit most, if any did.
    pub worst_key: Option<String>,
    /// The keys with the most denials, the worst first.
    #[serde(default)]
    pub most_refused: Vec<DeniedKey>,
    /// Tokens admitted.
    pub admitted: u64,
    /// Tokens that one central bucket for each key would have admitted.
    pub central: u64,
    /// The highest bound that a node stated, in tokens.
    pub bound_max: f64,
    /// The most by which the limit was exceeded beyond the bounds that all nodes stated at the time, in tokens.
    pub bound_exceeded: f64,
    /// Its keys in two classes: those with requests below the rate, and all others.
    pub classes: Vec<KeyClass>,
    /// Tokens admitted in each whole second since the start of the workload.
    #[serde(default)]
    pub by_second: Vec<u64>,
    /// The limit over time.
    pub slices: Vec<TimeSlice>,
}

/// A key that had requests denied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeniedKey {
    /// Its text, or the end of that if it is secret.
    pub key: String,
    /// All its requests.
    pub requests: u64,
    /// Those that were denied.
    pub refused: u64,
}

/// Keys with a similar demand.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KeyClass {
    /// `below the limit` if clients requested less than the rate over the whole workload, otherwise `above the limit`.
    pub name: String,
    /// How many of the keys were requested.
    pub keys: u64,
    /// How many of them ever exceeded the limit.
    pub keys_over: u64,
    /// The most by which one of them exceeded it, in tokens.
    pub overshoot: f64,
    /// Tokens requested.
    pub offered: u64,
    /// Tokens admitted.
    pub admitted: u64,
    /// Tokens that one central bucket for each key would have admitted.
    pub central: u64,
    /// Requests that were denied although enough tokens were really left.
    pub false_refusals: u64,
}

impl Measures {
    /// The measure with this name, one of [`MEASURES`], or `None` if there is no such measure. If limits differ, the
    /// worst one counts.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<f64> {
        let most = |of: fn(&LimitMeasures) -> f64| self.limits.iter().map(of).fold(0.0, f64::max);
        let part = |count: u64| if self.offered.count == 0 { 0.0 } else { count as f64 / self.offered.count as f64 };

        let value = match name {
            "overshoot" => most(|l| l.overshoot),
            "overshoot_percent" => most(|l| l.overshoot_percent),
            "wrong_refusals" => self.wrong_refusals.requests as f64,
            "wrong_refusals_percent" => self.wrong_refusals.requests_percent(),
            "wrongly_refused_keys" => self.wrong_refusals.keys as f64,
            "wrongly_refused_keys_percent" => self.wrong_refusals.keys_percent(),
            "forgotten" => most(|l| l.forgotten as f64),
            "holders_max" => most(|l| l.holders_max as f64),
            "refused" => most(|l| l.refused.seconds),
            "refused_worst_percent" => most(|l| l.refused.percent),
            "utilisation_percent" => self.utilisation() * 100.0,
            "over_admitted" => self.over_admitted as f64,
            "false_refusals" => self.false_refusals.count as f64,
            "false_refusals_percent" => part(self.false_refusals.count) * 100.0,
            "fairness" => self.fairness,
            "fairness_oracle" => self.fairness_oracle,
            "share_error_percent" => self.share_error * 100.0,
            "convergence_median_ms" => self.convergence.median_ms,
            "convergence_p99_ms" => self.convergence.p99_ms,
            "convergence_max_ms" => self.convergence.max_ms,
            "wait_median_ms" => self.waits.median_ms,
            "wait_p99_ms" => self.waits.p99_ms,
            "wait_max_ms" => self.waits.max_ms,
            "queue_wait_max_ms" => self.queueing.longest_ms,
            "queue_wait_ratio" => self.waits.max_ms / self.queueing.longest_ms.max(1.0),
            "queue_excess_ms" => self.queueing.excess_ms,
            "queue_utilisation_percent" if self.queueing.tokens == 0 => 100.0,
            "queue_utilisation_percent" => self.admitted.sum as f64 / self.queueing.tokens as f64 * 100.0,
            "bytes_per_node_second" => self.per_node_second(self.traffic.sum),
            "frames_per_node_second" => self.per_node_second(self.traffic.count),
            "frames_per_check" => part(self.traffic.count),
            "bound_max" => most(|l| l.bound_max),
            "bound_exceeded" => most(|l| l.bound_exceeded),
            "offered" => self.offered.sum as f64,
            "admitted" => self.admitted.sum as f64,
            "refused_percent" => part(self.offered.count.saturating_sub(self.admitted.count)) * 100.0,
            // the remaining names in MEASURES are reasons
            _ if MEASURES.contains(&name) => self.reason(name) as f64,
            _ => return None,
        };
        Some(value)
    }

    /// How many requests were answered for this reason.
    fn reason(&self, name: &str) -> u64 {
        self.reasons.iter().find(|(reason, _)| reason == name).map_or(0, |(_, count)| *count)
    }

    /// The number of denied requests for each reason that occurred.
    pub fn denials(&self) -> impl Iterator<Item = (&str, u64)> {
        let granted = Reason::Granted.as_str();
        let all = self.reasons.iter().map(|(reason, count)| (reason.as_str(), *count));
        all.filter(move |(reason, count)| *reason != granted && *count > 0)
    }

    /// Admitted tokens divided by what one central bucket would have admitted; 1 if that is 0.
    #[must_use]
    pub fn utilisation(&self) -> f64 {
        if self.central.sum == 0 { 1.0 } else { self.admitted.sum as f64 / self.central.sum as f64 }
    }

    /// Drops what only plots need, to keep the results of many runs.
    #[must_use]
    pub fn without_plots(mut self) -> Self {
        for limit in &mut self.limits {
            limit.slices = Vec::new();
            limit.by_second = Vec::new();
        }
        self.convergence.bars = Vec::new();
        self.waits.bars = Vec::new();
        self
    }

    fn per_node_second(&self, sum: u64) -> f64 {
        if self.node_seconds > 0.0 { sum as f64 / self.node_seconds } else { 0.0 }
    }
}
