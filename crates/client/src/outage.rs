//! Counts the requests that are decided without the daemon, and says when to warn of them.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::error::Error;

/// The time between two warnings of one outage.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(60);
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
    /// The count when the end of an outage was last reported.
    reported: AtomicU64,
    last: Mutex<Option<Last>>,
}

#[derive(Clone, Copy, Debug)]
struct Last {
    failure: Instant,
    warning: Instant,
    /// Whether no end has been reported since the warning.
    awaits_end: bool,
}

impl Outages {
    pub fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// Records a request that the daemon has decided. If that ends an outage, returns how many requests it has missed.
    pub fn responded(&self, now: impl FnOnce() -> Instant) -> Option<u64> {
        self.has_responded.store(true, Relaxed);
        if self.count() == self.reported.load(Relaxed) {
            return None;
        }

        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let last = last.as_mut().filter(|last| last.awaits_end || now() - last.failure >= RECOVERY_TIME)?;
        last.awaits_end = false;
        let count = self.count();
        Some(count - self.reported.swap(count, Relaxed)).filter(|missed| *missed > 0)
    }

    /// Records a request that the daemon has not decided. Returns whether a warning is due.
    pub fn missed(&self, now: Instant) -> bool {
        self.count.fetch_add(1, Relaxed);
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let has_responded = self.has_responded.swap(false, Relaxed);
        let same_outage = last.filter(|last| !has_responded || now - last.failure < RECOVERY_TIME);
        let recent_warning = same_outage.map(|last| last.warning).filter(|at| now - *at < WARNING_INTERVAL);
        let awaits_end = recent_warning.is_none() || last.is_some_and(|last| last.awaits_end);
        *last = Some(Last { failure: now, warning: recent_warning.unwrap_or(now), awaits_end });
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
        let responded = |ms| outages.responded(|| start + Duration::from_millis(ms));
        for (flapping, reported) in [(60_500, Some(5)), (61_000, None), (61_500, None)] {
            assert_eq!(responded(flapping), reported);
            assert!(!missed(flapping));
        }
        assert_eq!([62_500, 62_600].map(responded), [Some(3), None]);
        assert_eq!([63_000, 65_000].map(missed), [true, false]);
        assert_eq!(outages.count(), 10);
    }
}
