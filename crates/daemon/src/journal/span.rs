//! The span of time in which an operator looks for rows.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use spillgate_core::time::Now;

/// A span of time. It is relative to the present, so that a peer with another clock reads it the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// How long ago it has begun.
    pub within_ms: u64,
    /// How long ago it has ended. `None` if it has no end.
    pub ended_ms: Option<u64>,
}

impl Span {
    /// Has all rows.
    pub const ALL: Self = Self { within_ms: u64::MAX, ended_ms: None };

    /// Its part from the time `earliest` on. All times are milliseconds since the Unix epoch.
    pub(super) fn times(self, earliest: u64, now: Now) -> RangeInclusive<u64> {
        let ago = |millis| now.wall_millis().saturating_sub(millis);
        ago(self.within_ms).max(earliest)..=self.ended_ms.map_or(u64::MAX, ago)
    }
}
