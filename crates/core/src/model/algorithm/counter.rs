//! The expiring counter: a window that begins with the first token taken, and ends one period later.
//!
//! Several nodes may begin a window before they hear of each other. They then merge their windows, and the earliest end
//! wins. But the end never moves so far back that the window would overlap one that has already ended at any of the
//! nodes. Otherwise that node could grant its share of the limit twice within one period.

use super::CLOCK_TOLERANCE;
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now};

const MILLISECOND: u64 = 1_000_000;
/// A merge moves the end of a window back by at most this many milliseconds.
///
/// So once the last window has been over for this long, no merge can make the next one overlap it, and the node may
/// forget its end.
const LEEWAY_MAX: u64 = 60_000;
/// The bits that say how far the end of a running window may still move back.
const LEEWAY_BITS: u32 = 16;
const END_MAX: u64 = (1 << 45) - 1;

/// The running window of an expiring counter, or else the end of its last window.
///
/// Times are whole milliseconds of the wall clock. From the highest bit to the lowest, the number holds the end, how
/// far a merge may move the end back, and whether the window is running. Messages and snapshots carry this number where
/// other algorithms have the number of a window's part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WindowSpan(pub u64);

const fn millis(now: Now) -> u64 {
    now.wall / MILLISECOND
}

const fn period(rule: &Rule) -> u64 {
    rule.window().as_millis_ceil()
}

impl WindowSpan {
    fn running(end: u64, earliest: u64) -> Self {
        let end = end.max(earliest);
        Self((end.min(END_MAX) << LEEWAY_BITS | (end - earliest).min(LEEWAY_MAX)) << 1 | 1)
    }

    const fn ended(end: u64) -> Self {
        Self(end << (LEEWAY_BITS + 1))
    }

    /// A window that ends in `left` milliseconds.
    #[must_use]
    pub fn ending_in(left: u64, now: Now) -> Self {
        Self::running(millis(now).saturating_add(left), 0)
    }

    /// Whether the window is running.
    #[must_use]
    #[inline]
    pub const fn is_running(self) -> bool {
        self.0 & 1 == 1
    }

    /// The end, in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn end(self) -> u64 {
        self.0 >> (LEEWAY_BITS + 1)
    }

    /// The earliest end that a merge may give the running window. If none is running, the earliest end of the next
    /// window, which is one period after the end of the last.
    const fn earliest(self, rule: &Rule) -> u64 {
        let leeway = (self.0 >> 1) % (1 << LEEWAY_BITS);
        if self.is_running() { self.end().saturating_sub(leeway) } else { self.end() + period(rule) }
    }

    /// The time until the window ends. Zero if none is running.
    #[must_use]
    pub const fn left(self, now: Now) -> Nanos {
        if self.is_running() { Nanos::from_millis(self.end()).since(Nanos(now.wall)) } else { Nanos::ZERO }
    }

    /// Whether the window lies too far ahead. This happens if a clock is wrong or was set back, or if the period has
    /// become much shorter.
    ///
    /// The test uses the start of a running window, or the end of one that has ended. That time must be ahead of the
    /// clock by more than both one period and `CLOCK_TOLERANCE`.
    #[must_use]
    #[inline]
    pub fn is_too_far(self, rule: &Rule, now: Now) -> bool {
        let ahead = period(rule).max(CLOCK_TOLERANCE.as_millis_ceil());
        let length = if self.is_running() { period(rule) } else { 0 };
        self.end() > millis(now) + ahead + length
    }

    /// The state of the window at `now`. A running window that lies too far ahead ends one period from now.
    #[must_use]
    #[inline]
    pub fn at(self, rule: &Rule, now: Now) -> Self {
        if self.is_too_far(rule, now) {
            return if self.is_running() { Self::ending_in(period(rule), now) } else { Self::default() };
        }
        let has_expired = self.is_running() && self.end() <= millis(now);
        if has_expired { Self::ended(self.end()) } else { self }
    }

    /// The running window, or else one that begins now.
    #[must_use]
    pub fn begun(self, rule: &Rule, now: Now) -> Self {
        if self.is_running() { self } else { Self::running(millis(now) + period(rule), self.earliest(rule)) }
    }

    /// The same window, ended.
    #[must_use]
    pub const fn to_ended(self) -> Self {
        Self::ended(self.end())
    }

    /// Whether the node that has the span `other` is already past this window.
    ///
    /// That is so if this window ends no later than the other node's running window began, or than its last window
    /// ended. It can happen while this window still runs here, because the other node's clock may be ahead.
    #[must_use]
    pub const fn precedes(self, other: Self, rule: &Rule) -> bool {
        let length = if other.is_running() { period(rule) } else { 0 };
        self.end() + length <= other.end()
    }

    /// Merges the spans of two nodes into the span that both agree on. Neither span may be a running window that
    /// [`Self::precedes`] the other.
    #[must_use]
    pub fn merge(self, other: Self, rule: &Rule) -> Self {
        match [self, other].into_iter().filter(|span| span.is_running()).map(Self::end).min() {
            Some(end) => Self::running(end, self.earliest(rule).max(other.earliest(rule))),
            None => Self::ended(self.end().max(other.end())),
        }
    }

    /// Whether the window ended so long ago that it can be forgotten, because no merge can make the next window overlap
    /// it.
    #[must_use]
    pub fn is_past(self, rule: &Rule, now: Now) -> bool {
        !self.is_running() && self.past_in(rule, now) == Nanos::ZERO
    }

    /// The time until [`Self::is_past`].
    #[must_use]
    pub fn past_in(self, rule: &Rule, now: Now) -> Nanos {
        Nanos::from_millis((self.end() + period(rule).min(LEEWAY_MAX)).saturating_sub(millis(now)))
    }
}

/// The tokens used in the running window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expiring {
    pub(super) span: WindowSpan,
    /// Zero unless a window is running.
    pub(super) used: Amount,
}

impl Expiring {
    pub(super) fn new(span: WindowSpan, used: Amount) -> Self {
        Self { span, used: if span.is_running() { used } else { Amount::ZERO } }
    }

    #[inline]
    pub(super) fn used(self, now: Now) -> Amount {
        // `used` is negative if a peer's refund has arrived before the grant that it refunds.
        if millis(now) < self.span.end() { self.used.max(Amount::ZERO) } else { Amount::ZERO }
    }

    #[inline]
    pub(super) fn roll(&mut self, rule: &Rule, now: Now) {
        *self = Self::new(self.span.at(rule, now), self.used);
    }

    #[inline]
    pub(super) fn spend(&mut self, rule: &Rule, now: Now, amount: Amount) {
        self.roll(rule, now);
        if amount > Amount::ZERO {
            self.span = self.span.begun(rule, now);
        }
        *self = Self::new(self.span, self.used + amount);
    }

    /// Sets the used tokens, without beginning a window.
    pub(super) fn set(&mut self, rule: &Rule, now: Now, used: Amount) {
        *self = Self::new(self.span.at(rule, now), used);
    }

    /// The time until no more than `room` tokens are used, if none are taken meanwhile.
    pub(super) fn wait_for(self, rule: &Rule, now: Now, room: Amount) -> Nanos {
        if self.used(now) <= room { Nanos::ZERO } else { self.span.at(rule, now).left(now) }
    }
}
