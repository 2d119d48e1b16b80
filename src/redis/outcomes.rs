//! A circuit breaker for Redis, and counters of how requests to Redis ended.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use super::RedisError;

/// After this many failures in a row, the node stops asking Redis until enough heartbeats have succeeded.
const FAILURES_MAX: u32 = 3;
/// The number of heartbeats in a row that must succeed before the node asks Redis again. They take about 300 ms. In
/// that time, every node tells Redis what it has granted without it. Otherwise, the first node that asks would get
/// tokens that others have spent.
const BEATS_LEAST: u32 = 6;
/// The node waits for this many heartbeats at most, about 2 s, if it has much to tell.
const BEATS_MOST: u32 = 40;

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
    /// Redis was down and not asked, so the node decided.
    Skipped,
    /// The reply came after the node had decided. The node gave back what Redis had counted too much.
    Late,
    /// A batch with several keys, which a Redis Cluster can't decide together.
    Split,
}

impl Outcome {
    /// Every outcome, in the order of its discriminant.
    pub const ALL: [Self; 7] =
        [Self::Allowed, Self::Denied, Self::Timeout, Self::Error, Self::Skipped, Self::Late, Self::Split];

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
        }
    }
}

/// How well Redis has answered.
#[derive(Debug, Default)]
pub(super) struct Health {
    up: AtomicBool,
    failures: AtomicU32,
    beats: AtomicU32,
    outcomes: [AtomicU64; Outcome::ALL.len()],
    last_error: Mutex<Option<String>>,
}

impl Health {
    /// Whether the node should ask Redis.
    pub(super) fn is_up(&self) -> bool {
        self.up.load(Relaxed)
    }

    /// Whether Redis answers heartbeats, so that the node can tell it what was granted without it.
    pub(super) fn is_reachable(&self) -> bool {
        self.beats.load(Relaxed) > 0
    }

    pub(super) fn count(&self, outcome: Outcome) {
        self.outcomes[outcome as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn counts(&self) -> [(Outcome, u64); Outcome::ALL.len()] {
        Outcome::ALL.map(|o| (o, self.outcomes[o as usize].load(Relaxed)))
    }

    pub(super) fn last_error(&self) -> Option<String> {
        self.last_error.lock().clone()
    }

    /// Notes that Redis answered a request.
    pub(super) fn request_well(&self) {
        self.failures.store(0, Relaxed);
    }

    /// Notes that a request or a heartbeat failed.
    pub(super) fn failed(&self, error: &RedisError) {
        self.beats.store(0, Relaxed);
        let failures = self.failures.fetch_add(1, Relaxed) + 1;
        let text = error.to_string();
        let before = self.last_error.lock().replace(text.clone());
        if failures >= FAILURES_MAX && self.up.swap(false, Relaxed) {
            tracing::warn!(error = text, "Redis fails: not asked until it answers again");
        } else if !self.up.load(Relaxed) && before.as_ref() != Some(&text) {
            tracing::warn!(error = text, "Redis is not available");
        }
    }

    /// Stops the requests until enough heartbeats have succeeded, because the next server may be another one.
    pub(super) fn begin_again(&self) {
        self.up.store(false, Relaxed);
        self.beats.store(0, Relaxed);
    }

    /// Notes that a heartbeat succeeded. `has_reported` says whether the node has told Redis what it did without it.
    pub(super) fn beat_well(&self, has_reported: bool) {
        let beats = self.beats.load(Relaxed).saturating_add(1);
        self.beats.store(beats, Relaxed);
        if beats >= if has_reported { BEATS_LEAST } else { BEATS_MOST } && !self.up.swap(true, Relaxed) {
            self.failures.store(0, Relaxed);
            *self.last_error.lock() = None;
            tracing::info!("Redis is available");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn it_opens_after_some_failures_and_closes_after_some_beats() {
        let health = Health::default();
        let error = RedisError::Timeout(Duration::from_millis(1));
        assert!(!health.is_up(), "not before it has been seen");
        let beats = |n: u32| (0..n).for_each(|_| health.beat_well(true));
        beats(BEATS_LEAST - 1);
        assert!(!health.is_up() && health.is_reachable());
        beats(1);
        assert!(health.is_up());
        for _ in 1..FAILURES_MAX {
            health.failed(&error);
            assert!(health.is_up());
        }
        health.request_well();
        for _ in 0..FAILURES_MAX {
            assert!(health.is_up(), "a success in between resets the count");
            health.failed(&error);
        }
        assert!(!health.is_up());
        health.request_well();
        assert!(!health.is_up(), "a late reply does not close it");
        beats(BEATS_LEAST - 1);
        health.failed(&error);
        assert!(!health.is_reachable());
        beats(BEATS_LEAST - 1);
        assert!(!health.is_up(), "in a row");
        beats(1);
        assert!(health.is_up());
    }
}
