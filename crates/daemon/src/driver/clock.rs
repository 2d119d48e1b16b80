//! Reads the machine's clocks for the core.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, Timespec, clock_gettime};
use spillgate_core::time::{Instant, Nanos, Now};

/// The longest time between the readings of two clocks that belong together.
const READING_MAX: Nanos = Nanos::from_millis(10);

/// The monotonic clock since the start, including the time for which the machine was suspended.
///
/// Each reading comes from the kernel. The CPU's own counter is a few nanoseconds cheaper, but its speed must be
/// measured at the start. A pause during that measurement would let all buckets refill too fast for the life of the process.
pub(super) struct Clock {
    start: Nanos,
}

impl Clock {
    pub(super) fn new() -> Self {
        Self { start: since_boot() }
    }

    #[inline]
    pub(super) fn at(&self) -> Instant {
        Instant::after_start(since_boot().since(self.start))
    }

    /// Reads the wall clock too. This happens once a tick, so that a check reads only one clock.
    pub(super) fn look(&self) -> Now {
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

fn since_boot() -> Nanos {
    #[cfg(target_os = "linux")]
    const CLOCK: ClockId = ClockId::Boottime;
    // on macOS, this clock includes the time of a suspension
    #[cfg(not(target_os = "linux"))]
    const CLOCK: ClockId = ClockId::Monotonic;
    let Timespec { tv_sec, tv_nsec } = clock_gettime(CLOCK);
    Nanos::from_secs(tv_sec.unsigned_abs()).plus(Nanos(tv_nsec.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs clocks with nanoseconds")]
    fn the_clock_runs_exactly_as_fast_as_that_of_the_kernel() {
        let (clock, read) = (Clock::new(), std::time::Instant::now);
        let first = (read(), clock.look().at, read());
        for _ in 0..100_000 {
            let (before, at, after) = (read(), clock.look().at, read());
            let possible = Nanos::from(before - first.2)..=Nanos::from(after - first.0);
            assert!(possible.contains(&at.since(first.1)), "{} is not within {possible:?}", at.since(first.1));
        }
    }
}
