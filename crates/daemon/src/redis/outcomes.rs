//! Counts how requests to Redis have ended.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Redis granted it, or carried it out.
    Allowed,
    /// Redis denied it.
    Denied,
    /// Redis did not reply in time, so the node decided.
    Timeout,
    /// Redis returned an error, so the node decided.
    Error,
    /// Redis was not asked, because it was down or too many requests waited for it. The node decided.
    Skipped,
    /// The reply came after the node had decided. The node gave back what Redis had counted too much.
    Late,
    /// A batch with several keys, which a sharded Redis can't decide together.
    Split,
    /// Redis was not asked, because the key was used up and a part of a flood.
    Spared,
}

impl Outcome {
    /// Every outcome, in the order of its discriminant.
    pub const ALL: [Self; 8] =
        [Self::Allowed, Self::Denied, Self::Timeout, Self::Error, Self::Skipped, Self::Late, Self::Split, Self::Spared];

    /// The name in metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allowed => "allowed",
            Self::Denied => "denied",
            Self::Timeout => "timeout",
            Self::Error => "error",
            Self::Skipped => "skipped",
            Self::Late => "late",
            Self::Split => "split",
            Self::Spared => "spared",
        }
    }
}

/// The number of requests for each outcome.
#[derive(Debug, Default)]
pub(super) struct Outcomes([AtomicU64; Outcome::ALL.len()]);

impl Outcomes {
    pub(super) fn count(&self, outcome: Outcome) {
        self.0[outcome as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn counts(&self) -> [(Outcome, u64); Outcome::ALL.len()] {
        Outcome::ALL.map(|outcome| (outcome, self.0[outcome as usize].load(Relaxed)))
    }
}
