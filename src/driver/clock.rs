//! Reads the machine's clocks for the core.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use spillgate_core::time::{Instant, Nanos, Now};

/// The longest time between the readings of two clocks that belong together.
const READING_MAX: Nanos = Nanos::from_millis(10);

/// The monotonic clock since the start, including the time for which the machine was suspended.
pub(super) struct Clock {
    monotonic: quanta::Clock,
    /// The raw reading of `monotonic` at the start.
    start: u64,
    /// How long the machine had been suspended before the start, and since then, in nanoseconds.
    suspended_before: u64,
    suspended: AtomicU64,
}

impl Clock {
    pub(super) fn new() -> Self {
        let monotonic = quanta::Clock::new();
        Self { start: monotonic.raw(), monotonic, suspended_before: suspended(), suspended: AtomicU64::new(0) }
    }

    pub(super) fn at(&self) -> Instant {
        let passed = Nanos(self.monotonic.delta_as_nanos(self.start, self.monotonic.raw()));
        Instant::after_start(passed.plus(Nanos(self.suspended.load(Relaxed))))
    }

    /// Reads the wall clock and the suspended time. This happens once a tick, so that a check reads only one clock.
    pub(super) fn look(&self) -> Now {
        self.suspended.store(suspended().saturating_sub(self.suspended_before), Relaxed);
        loop {
            let before = self.at();
            let wall = Nanos::from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO));
            let now = Now { at: self.at(), wall: wall.0 };
            // a pause between the readings would look like a jump of the wall clock
            if now.at.since(before) < READING_MAX {
                return now;
            }
        }
    }
}

/// How long this machine has been suspended since it booted, in nanoseconds. It is exact to a millisecond, because the
/// two clocks can't be read at the same moment.
fn suspended() -> u64 {
    let read = |clock| {
        let time = clock_gettime(clock);
        (time.tv_sec * 1000 + time.tv_nsec / 1_000_000).unsigned_abs()
    };
    let running = read(ClockId::Monotonic);
    read(ClockId::Boottime).saturating_sub(running).saturating_sub(1) * 1_000_000
}
