//! Durations and instants. The core reads no clock: its callers pass the time in.

use std::fmt;
use std::time::Duration;

/// A time of the wall clock, like [`Now::wall`]: nanoseconds since the Unix epoch.
pub(crate) type WallNanos = u64;

/// A duration in nanoseconds.
///
/// Arithmetic saturates; 2^64 ns are 584 years.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Nanos(pub u64);

impl Nanos {
    /// No time at all.
    pub const ZERO: Self = Self(0);
    /// The longest duration there is; stands for "never".
    pub const MAX: Self = Self(u64::MAX);
    /// One second.
    pub const SECOND: Self = Self(1_000_000_000);

    /// `ms` milliseconds.
    #[must_use]
    pub const fn from_millis(ms: u64) -> Self {
        Self(ms.saturating_mul(1_000_000))
    }

    /// `s` seconds.
    #[must_use]
    pub const fn from_secs(s: u64) -> Self {
        Self(s.saturating_mul(1_000_000_000))
    }

    /// Whole milliseconds, rounded up, so that a caller who waits that long is never too early.
    #[must_use]
    pub const fn as_millis_ceil(self) -> u64 {
        self.0.div_ceil(1_000_000)
    }

    /// Whole seconds, rounded up.
    #[must_use]
    pub const fn as_secs_ceil(self) -> u64 {
        self.0.div_ceil(1_000_000_000)
    }

    /// Seconds, for reports and for estimates, never for a bucket's arithmetic.
    #[must_use]
    pub fn as_secs_f64(self) -> f64 {
        self.0 as f64 / 1e9
    }

    /// `self - earlier`, or zero if that is negative.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Self {
        Self(self.0.saturating_sub(earlier.0))
    }

    /// `self + other`, at most [`Nanos::MAX`].
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    /// `self * factor`, at most [`Nanos::MAX`].
    #[must_use]
    pub const fn times(self, factor: u64) -> Self {
        Self(self.0.saturating_mul(factor))
    }
}

impl From<Duration> for Nanos {
    fn from(d: Duration) -> Self {
        Self(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX))
    }
}

impl From<Nanos> for Duration {
    fn from(n: Nanos) -> Self {
        Self::from_nanos(n.0)
    }
}

impl fmt::Display for Nanos {
    /// The largest unit that divides it: `1500ms`, `10s`, `2m`, `1d`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 7] = [
            (86_400_000_000_000, "d"),
            (3_600_000_000_000, "h"),
            (60_000_000_000, "m"),
            (1_000_000_000, "s"),
            (1_000_000, "ms"),
            (1_000, "us"),
            (1, "ns"),
        ];
        if self.0 == 0 {
            return f.write_str("0s");
        }
        let (size, unit) = UNITS.into_iter().find(|(size, _)| self.0.is_multiple_of(*size)).unwrap_or((1, "ns"));
        write!(f, "{}{unit}", self.0 / size)
    }
}

/// An instant of a node's monotonic clock. Instants of different nodes can't be compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    /// The node's start.
    pub const START: Self = Self(0);
    /// An instant that never comes.
    pub const NEVER: Self = Self(u64::MAX);

    /// The instant that long after the node's start.
    #[must_use]
    pub const fn after_start(time: Nanos) -> Self {
        Self(time.0)
    }

    /// The time since the node's start.
    #[must_use]
    pub const fn since_start(self) -> Nanos {
        Nanos(self.0)
    }

    /// The time since `earlier`, or zero if that is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Nanos {
        Nanos(self.0.saturating_sub(earlier.0))
    }

    /// The instant that much later, at most [`Self::NEVER`].
    #[must_use]
    pub const fn plus(self, time: Nanos) -> Self {
        Self(self.0.saturating_add(time.0))
    }

    /// The instant that much earlier, at least [`Self::START`].
    #[must_use]
    pub const fn minus(self, time: Nanos) -> Self {
        Self(self.0.saturating_sub(time.0))
    }
}

/// The current time, which the caller passes with every call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock. All buckets and timers use it.
    pub at: Instant,
    /// The wall clock, in nanoseconds since the Unix epoch. It may jump. Windows, resets and snapshots use it.
    pub wall: u64,
}

impl Now {
    /// Returns the time at which both clocks show `time`, as if the node had started at the Unix epoch.
    ///
    /// This is meant for tests, and for limits without windows.
    #[must_use]
    pub const fn at(time: Nanos) -> Self {
        Self { at: Instant::after_start(time), wall: time.0 }
    }

    /// The wall clock in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn wall_millis(self) -> u64 {
        self.wall / 1_000_000
    }
}

/// A wall clock, stored as its offset from this node's monotonic clock in nanoseconds.
///
/// The offset is the time that the wall clock would have shown at the node's start. It stays the same until the wall
/// clock jumps or drifts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WallClock(pub i64);

impl WallClock {
    /// The wall clock that shows `now.wall` at the instant `now.at`.
    pub fn of(now: Now) -> Self {
        Self(i64::try_from(now.wall).unwrap_or(i64::MAX).saturating_sub_unsigned(now.at.0))
    }

    /// Returns the time that this clock shows at the instant `at`.
    #[inline]
    pub const fn read(self, at: Instant) -> Now {
        Now { at, wall: at.0.saturating_add_signed(self.0) }
    }

    /// By how many nanoseconds it is ahead of `other`. Negative if it is behind.
    pub const fn ahead_of(self, other: Self) -> i64 {
        self.0.saturating_sub(other.0)
    }

    /// The absolute difference between this clock and `other`.
    pub const fn distance(self, other: Self) -> Nanos {
        Nanos(self.0.abs_diff(other.0))
    }
}

#[cfg(test)]
mod tests;
