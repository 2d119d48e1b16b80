//! The definitions that requests send for the quota `plan`. They differ by node or by request, as during a deploy.

use std::sync::Arc;

use spillgate_core::limit::{Algorithm, Origin, Rule};

use super::{CAPACITIES, spec};
use crate::network::Random;

/// No token comes back under any of these during a test.
const WINDOWS: [(Algorithm, &str); 5] = [
    (Algorithm::TokenBucket, "365d"),
    (Algorithm::SlidingWindow, "365d"),
    (Algorithm::SlidingWindow, "300d"),
    (Algorithm::FixedWindow, "365d"),
    (Algorithm::ExpiringCounter, "365d"),
];

#[derive(Clone, Copy, PartialEq)]
enum Differ {
    Never,
    ByNode,
    ByRequest,
}

pub struct Definitions {
    differ: Differ,
    /// How many of the [`WINDOWS`] are in use.
    windows: usize,
    random: Random,
}

impl Definitions {
    pub const fn new(seed: u64) -> Self {
        let differ = [Differ::Never, Differ::ByNode, Differ::Never, Differ::ByRequest][seed as usize % 4];
        let windows = if seed % 8 < 4 { 1 } else { WINDOWS.len() };
        Self { differ, windows, random: Random(seed) }
    }

    pub fn differ(&self) -> bool {
        self.differ != Differ::Never
    }

    /// The definition for a request at `node`. Its capacity is at most `largest`.
    pub fn at(&mut self, node: usize, largest: u64) -> Arc<Rule> {
        let choice = match self.differ {
            Differ::Never => return super::plan(largest),
            Differ::ByNode => node,
            Differ::ByRequest => self.random.below(15) as usize,
        };

        let capacity = CAPACITIES[choice % CAPACITIES.len()].0.min(largest);
        let (algorithm, period) = WINDOWS[choice % self.windows];
        Arc::new(Rule::new("plan", Origin::Inline, spec(algorithm, &format!("{capacity}/{period}"))).unwrap())
    }
}
