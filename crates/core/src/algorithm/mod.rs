//! The four algorithms.
//!
//! A [`Meter`] counts the tokens in one slice, which is a node's share of a limit for one key. The slice's capacity is
//! passed with every call, because it changes when shares move between nodes. However a limit is divided, all its
//! meters together never grant more than one meter for the whole limit.
//!
//! Amounts are in millionths of a token, see [`TOKEN`].

mod bucket;
#[cfg(test)]
mod tests;
pub mod usage;
mod window;

pub use bucket::Bucket;
pub use window::{CLOCK_TOLERANCE, Parts, Window};

pub use crate::fill::TOKEN;
use crate::limit::{Algorithm, Rule};
use crate::time::{Nanos, Now};

/// The deepest debt that [`Meter::level`] returns, so that sums and differences of amounts never overflow.
const DEBT_MAX: i64 = 1 << 61;

/// Counts the tokens in a slice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Meter {
    /// Token bucket and leaky bucket.
    Bucket(Bucket),
    /// Fixed window: one part as long as the window.
    Fixed(Window<[i64; 1]>),
    /// Sliding window: the current tenth of it and the ten before.
    Sliding(Window<Parts>),
}

impl Meter {
    /// The meter of a full slice.
    #[must_use]
    pub fn full(rule: &Rule, capacity: i64, now: Now) -> Self {
        match rule.algorithm() {
            Algorithm::TokenBucket | Algorithm::LeakyBucket => Self::Bucket(Bucket::new(capacity, now.at)),
            Algorithm::FixedWindow => Self::Fixed(Window::new([0], now.wall / rule.part())),
            Algorithm::SlidingWindow => Self::Sliding(Window::new(Parts::default(), now.wall / rule.part())),
        }
    }

    /// The tokens in a slice of `capacity` now. Negative if the slice is in debt.
    #[must_use]
    #[inline(always)]
    pub fn level(&self, rule: &Rule, capacity: i64, now: Now) -> i64 {
        let level = match self {
            Self::Bucket(m) => m.level(rule.fill(), capacity, now.at),
            Self::Fixed(m) => capacity - m.used(rule, now),
            Self::Sliding(m) => capacity - m.used(rule, now),
        };
        level.max(-DEBT_MAX)
    }

    /// Follows the wall clock after it was set back, see [`CLOCK_TOLERANCE`]. Used tokens stay used for one window from
    /// now on. Without this call, an empty slice would stay empty until the clock reaches its old time again.
    pub fn follow_clock(&mut self, rule: &Rule, now: Now) {
        match self {
            Self::Bucket(_) => {}
            Self::Fixed(m) => m.roll(rule, now),
            Self::Sliding(m) => m.roll(rule, now),
        }
    }

    /// Takes `amount`, even if the slice holds less. `level` must be what [`Self::level`] returns for `now`.
    #[inline(always)]
    pub fn spend(&mut self, rule: &Rule, capacity: i64, now: Now, level: i64, amount: i64) {
        match self {
            Self::Bucket(m) => m.spend(rule.fill(), capacity, now.at, level, amount),
            Self::Fixed(m) => m.spend(rule, now, amount),
            Self::Sliding(m) => m.spend(rule, now, amount),
        }
    }

    /// Gives `amount` back to the slice, at most up to its capacity, and returns how much of it fits.
    pub fn give_back(&mut self, rule: &Rule, capacity: i64, now: Now, amount: i64) -> i64 {
        let level = self.level(rule, capacity, now);
        let given = amount.clamp(0, (capacity - level).max(0));
        self.set(rule, capacity, now, level + given);
        given
    }

    /// Sets the level, at most to the capacity. In a window, a lower level counts as tokens taken now, and a higher one
    /// cancels the newest uses first.
    pub fn set(&mut self, rule: &Rule, capacity: i64, now: Now, level: i64) {
        let level = level.min(capacity);
        match self {
            Self::Bucket(m) => *m = Bucket::new(level, now.at),
            Self::Fixed(m) => m.set(rule, now, capacity.saturating_sub(level)),
            Self::Sliding(m) => m.set(rule, now, capacity.saturating_sub(level)),
        }
    }

    /// Changes the slice's capacity `from` one value `to` another and adds `amount`, which may be negative. Tokens that
    /// exceed the new capacity are lost.
    pub fn resize(&mut self, rule: &Rule, from: i64, to: i64, now: Now, amount: i64) {
        let level = self.level(rule, from, now).saturating_add(amount);
        self.set(rule, to, now, level);
    }

    /// The time until the slice holds `amount` if no tokens are taken, or [`Nanos::MAX`] if that exceeds its capacity.
    /// It is exact to the nanosecond. For a window it is wall time.
    #[must_use]
    #[inline(always)]
    pub fn wait_for(&self, rule: &Rule, capacity: i64, now: Now, amount: i64) -> Nanos {
        match self {
            _ if amount > capacity => Nanos::MAX,
            Self::Bucket(m) => m.wait_for(rule.fill(), capacity, now.at, amount),
            Self::Fixed(m) => m.wait_for(rule, now, capacity - amount),
            Self::Sliding(m) => m.wait_for(rule, now, capacity - amount),
        }
    }

    /// The number of the window, counted from the Unix epoch; `None` for a bucket.
    #[must_use]
    pub fn window(&self, rule: &Rule, now: Now) -> Option<u64> {
        let windowed = !matches!(self, Self::Bucket(_));
        windowed.then(|| self.stamp(rule, now).saturating_mul(rule.part()) / rule.rate().period().0)
    }

    /// The number of the window's current part. A piece carries it, so that a receiver whose clock is behind doesn't
    /// use the tokens before that part begins. 0 for a bucket.
    #[must_use]
    pub fn stamp(&self, rule: &Rule, now: Now) -> u64 {
        match self {
            Self::Bucket(_) => 0,
            Self::Fixed(m) => m.present(rule, now),
            Self::Sliding(m) => m.present(rule, now),
        }
    }

    /// Whether the part of the window with that number has expired.
    #[must_use]
    pub fn is_over(&self, rule: &Rule, now: Now, stamp: u64) -> bool {
        let parts = match self {
            Self::Bucket(_) => return false,
            Self::Fixed(_) => 1,
            Self::Sliding(_) => window::SLIDING_PARTS as u64,
        };
        self.stamp(rule, now).saturating_sub(stamp) >= parts
    }

    /// Holds back `amount`, which [`Self::resize`] has just added, if the part of the window with that number has not
    /// begun by this node's clock. The tokens count as used until then.
    pub fn keep_for(&mut self, rule: &Rule, now: Now, stamp: u64, amount: i64) {
        match self {
            Self::Bucket(_) => {}
            Self::Fixed(m) => m.keep_for(rule, now, stamp, amount),
            Self::Sliding(m) => m.keep_for(rule, now, stamp, amount),
        }
    }
}
