//! Reads the machine's clocks for the core.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use spillgate_core::time::{Instant, Nanos, Now};

/// The monotonic clock since the start, including the time for which the machine was suspended, and the wall clock as
/// it was last read.
pub(super) struct Clock {
    monotonic: quanta::Clock,
    /// The raw reading of `monotonic` at the start.
    start: u64,
    /// The wall time at the start in nanoseconds since the epoch, calculated from the last reading of the wall clock.
    wall_at_start: AtomicU64,
    /// How long the machine had been suspended before the start, and since then, in nanoseconds.
    suspended_before: u64,
    suspended: AtomicU64,
}

impl Clock {
    pub(super) fn new() -> Self {
        let monotonic = quanta::Clock::new();
        let clock = Self {
            start: monotonic.raw(),
            monotonic,
            wall_at_start: AtomicU64::new(0),
            suspended_before: suspended(),
            suspended: AtomicU64::new(0),
        };
        clock.look();
        clock
    }

    fn at(&self) -> Nanos {
        let passed = Nanos(self.monotonic.delta_as_nanos(self.start, self.monotonic.raw()));
        passed.plus(Nanos(self.suspended.load(Relaxed)))
    }

    pub(super) fn now(&self) -> Now {
        let at = self.at();
        Now { at: Instant::after_start(at), wall: self.wall_at_start.load(Relaxed).saturating_add(at.0) }
    }

    /// Reads the wall clock and the suspended time. This happens once a tick, so that a check reads only one clock.
    pub(super) fn look(&self) {
        self.suspended.store(suspended().saturating_sub(self.suspended_before), Relaxed);
        let wall = Nanos::from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO));
        self.wall_at_start.store(wall.since(self.at()).0, Relaxed);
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
