//! The keys of a `[[workload]]` that make its requests come together.

use spillgate_core::time::Nanos;
use spillgate_toml::Table;

use super::lasting;

/// The most requests in a burst, and the most checks in a batch.
const SIZE_MAX: u64 = 1000;
const WITHIN_DEFAULT: Nanos = Nanos::from_millis(20);

/// How a user's requests come together, like those of a browser that loads a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Burst {
    /// The number of requests. All have the same key, and each goes to a node of its own choice.
    pub requests: u32,
    /// The time in which they arrive.
    pub within: Nanos,
    /// The number of consecutive keys that each request checks, all or none. Each check is measured as a request.
    pub batch: u32,
}

impl Burst {
    /// Single checks that come one at a time.
    pub const NONE: Self = Self { requests: 1, within: Nanos::ZERO, batch: 1 };
}

/// Reads `burst`, `burst_within` and `batch` of a workload that has that many `keys`.
pub(super) fn read_burst(table: &Table<'_>, keys: u32, has_redis: bool) -> Burst {
    let requests = table.count("burst", 1, SIZE_MAX).unwrap_or(1) as u32;
    let within = lasting(table, "burst_within");
    if within.is_some() && !table.has("burst") {
        table.report("burst_within", "burst_within has no meaning without burst, the number of requests");
    }
    let batch = table.count("batch", 1, SIZE_MAX).unwrap_or(1) as u32;
    if !keys.is_multiple_of(batch) {
        table.report("batch", &format!("each user has {batch} keys, so keys must be a multiple of {batch}"));
    }
    let needs_single_checks = has_redis || table.has("retry") || table.has("lasts");
    if batch > 1 && needs_single_checks {
        table.report("batch", "batch can't be simulated together with retry, a concurrency or [redis]");
    }
    Burst { requests, within: within.unwrap_or(WITHIN_DEFAULT), batch }
}
