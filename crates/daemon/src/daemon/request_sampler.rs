//! Chooses the requests of gateways at which the node takes a closer look.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

/// The most requests that are sampled in a second.
const PER_SECOND: u64 = 100;

pub(super) struct RequestSampler {
    started: Instant,
    /// The number of the next request to sample. Each second since the start has [`PER_SECOND`] numbers.
    next: AtomicU64,
}

impl RequestSampler {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), next: AtomicU64::new(0) }
    }

    pub(super) fn takes_next(&self) -> bool {
        let first = self.started.elapsed().as_secs() * PER_SECOND;
        let advance = |next: u64| (next < first + PER_SECOND).then(|| next.max(first) + 1);
        self.next.try_update(Relaxed, Relaxed, advance).is_ok()
    }
}
