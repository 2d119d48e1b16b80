//! What a node's response says of a key.

use serde::Deserialize;

use super::policy::{CONCURRENCY, Policy, UNLIMITED};
use crate::Check;

/// A node's decision, or a batch of them.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Seen {
    pub allowed: bool,
    pub reason: Option<String>,
    pub capacity: u64,
    remaining: i64,
    pub used: Option<u64>,
    pub retry_after_ms: Option<u64>,
    pub reset_after_ms: u64,
    window_ms: Option<u64>,
    pub dry_run: bool,
    pub results: Vec<Self>,
}

impl Seen {
    /// What follows the key's capacity in `policies`, which is the header `RateLimit-Policy`.
    pub fn parameter<'a>(&self, check: &Check, policies: &'a str) -> Option<&'a str> {
        policies.split(',').find_map(|item| {
            let rest = item.trim().strip_prefix('"')?.strip_prefix(check.limit.name())?.strip_prefix("\";q=")?;
            let mut parameters = rest.split(';');
            (parameters.next()?.parse() == Ok(self.capacity)).then(|| parameters.next())?
        })
    }

    /// The key's slots under a limit on concurrency, unless it is unlimited or blocked.
    pub fn slots(&self, parameter: Option<&str>) -> Option<u64> {
        (parameter == Some(CONCURRENCY) && (1.0..UNLIMITED).contains(&(self.capacity as f64))).then_some(self.capacity)
    }

    /// The key's policy under a rate, unless it is unlimited or blocked.
    pub fn policy(&self, parameter: Option<&str>) -> Option<Policy> {
        let window = self.window(parameter)?;
        let capacity = self.capacity as f64;
        (1.0..UNLIMITED).contains(&capacity).then_some(Policy { capacity, window, is_bucket: true })
    }

    /// The milliseconds in which the key gets all its tokens back.
    pub fn window(&self, parameter: Option<&str>) -> Option<f64> {
        let of_header = || parameter?.strip_prefix("w=")?.parse::<u64>().ok()?.checked_mul(1000);
        self.window_ms.or_else(of_header).filter(|window| *window > 0).map(|window| window as f64)
    }

    /// The key's count, unless the decision does not show it.
    pub fn count(&self) -> Option<f64> {
        let is_shown =
            self.capacity > 0 && !self.dry_run && !matches!(self.reason.as_deref(), Some("banned" | "unavailable"));
        is_shown.then(|| (self.capacity as f64 - self.remaining as f64).max(self.used.unwrap_or(0) as f64))
    }
}
