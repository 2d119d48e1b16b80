//! The response to `GET /v1/history`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What the limits granted and denied in the last minutes. Lists of intervals begin with the oldest.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct History {
    pub interval_ms: u64,
    /// How many nodes the figures for the cluster cover, in each interval.
    pub reporting: Vec<usize>,
    /// The nodes that the last interval covers.
    pub nodes: Vec<NodeRates>,
    /// The limits that had a request.
    pub limits: Vec<LimitHistory>,
}

/// Tokens or requests a second at one node, in the last interval.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct NodeRates {
    pub node: String,
    pub granted: f32,
    pub allowed: f32,
    pub denied: f32,
}

/// The rates of one limit, in the cluster and at this node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LimitHistory {
    pub name: String,
    /// Keys in this node's table at present.
    pub keys: u64,
    pub cluster: Rates,
    pub node: Rates,
}

/// Tokens or requests a second, one number for each interval. A list is empty if all its numbers are 0.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Rates {
    pub granted: Vec<f32>,
    pub allowed: Vec<f32>,
    pub would_deny: Vec<f32>,
    pub denied: BTreeMap<String, Vec<f32>>,
}

impl Rates {
    /// Adds up the last `intervals` numbers of one list.
    pub fn sum_of_last(rates: &[f32], intervals: usize) -> f64 {
        rates.iter().rev().take(intervals).copied().map(f64::from).sum()
    }
}
