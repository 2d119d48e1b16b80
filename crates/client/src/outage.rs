//! Counts the requests that are decided without the daemon, and says when to warn of them.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::error::Error;

/// The time between two warnings of one outage.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Failures that are closer than this belong to one outage, even if other requests succeed between them.
const RECOVERY_TIME: Duration = Duration::from_secs(1);

/// The application's function that hears of each such request.
#[derive(Clone)]
pub(crate) struct Callback(pub Arc<dyn Fn(&Error) + Send + Sync>);

impl fmt::Debug for Callback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Callback")
    }
}

/// What a client and its clones know of outages.
#[derive(Debug, Default)]
pub(crate) struct Outages {
    count: AtomicU64,
    /// Whether the daemon has decided a request since the last failure.
    has_responded: AtomicBool,
    last: Mutex<Option<Last>>,
}

#[derive(Clone, Copy, Debug)]
struct Last {
    failure: Instant,
    warning: Instant,
}

impl Outages {
    pub fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// Records a request that the daemon has decided.
    pub fn responded(&self) {
        self.has_responded.store(true, Relaxed);
    }

    /// Records a request that the daemon has not decided. Returns whether a warning is due.
    pub fn missed(&self, now: Instant) -> bool {
        self.count.fetch_add(1, Relaxed);
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let has_responded = self.has_responded.swap(false, Relaxed);
        let same_outage = last.filter(|last| !has_responded || now - last.failure < RECOVERY_TIME);
        let recent_warning = same_outage.map(|last| last.warning).filter(|at| now - *at < WARNING_INTERVAL);
        *last = Some(Last { failure: now, warning: recent_warning.unwrap_or(now) });
        recent_warning.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_due_when_an_outage_begins_and_then_once_a_minute() {
        let (outages, start) = (Outages::default(), Instant::now());
        let missed = |ms| outages.missed(start + Duration::from_millis(ms));
        assert_eq!([0, 1, 59_999, 60_000, 60_001].map(missed), [true, false, false, true, false]);
        for flapping in [60_500, 61_000, 61_500] {
            outages.responded();
            assert!(!missed(flapping));
        }
        outages.responded();
        assert_eq!([63_000, 65_000].map(missed), [true, false]);
        assert_eq!(outages.count(), 10);
    }
}
