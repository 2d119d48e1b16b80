//! How long a rule's window is, and where its parts begin.

use super::{Origin, Rule};
use crate::model::limit::anchor::Anchor;
use crate::model::limit::rate::Rate;
use crate::model::limit::spec::{Algorithm, RuleSpec};
use crate::model::time::Nanos;

/// If a key's requests define several windows, it keeps the usage of this many beside the current one. Any further window
/// begins with the key's usage, as if all of it were new.
pub(crate) const PARKED_MAX: usize = 7;
/// The key keeps such a window for this long after its own tokens are back, because its requests may be rare.
pub(crate) const PARKED_FOR: Nanos = Nanos::from_secs(3600);

impl Rule {
    /// The time in which the whole capacity comes back: a window's length, or an empty bucket's time to fill.
    #[must_use]
    pub const fn window(&self) -> Nanos {
        self.window
    }

    /// Whether the limit takes a minute or more to refill. Peers hear of grants under such a limit sooner.
    #[must_use]
    pub const fn is_slow(&self) -> bool {
        self.window.0 >= Nanos::from_secs(60).0
    }

    /// Whether the rule is configured, and counts in periods that begin and end at times which all nodes can compute.
    pub(crate) const fn has_periods(&self) -> bool {
        matches!(self.origin, Origin::Configured)
            && matches!(self.spec.algorithm, Algorithm::FixedWindow | Algorithm::CalendarWindow)
    }

    /// Where the periods of a calendar window begin. `None` for other algorithms.
    #[must_use]
    pub fn anchor(&self) -> Option<&Anchor> {
        self.calendar.is_some().then_some(&self.spec.anchor)
    }

    /// The length of a *part* of a window, in nanoseconds.
    ///
    /// Tokens that are taken in the same part expire together. A part is a whole fixed window, or a tenth of a sliding
    /// one. For a calendar window, the length is only approximate.
    #[must_use]
    pub const fn part(&self) -> u64 {
        self.part
    }

    /// The number of the window's part that includes the wall-clock time `wall`.
    #[must_use]
    #[inline]
    pub fn part_at(&self, wall: u64) -> u64 {
        self.calendar.as_ref().map_or_else(|| wall / self.part, |calendar| calendar.number_at(wall))
    }

    /// The wall-clock time at which the part `number` begins, at most `u64::MAX`.
    #[must_use]
    #[inline]
    pub fn part_start(&self, number: u64) -> u64 {
        self.calendar.as_ref().map_or_else(|| number.saturating_mul(self.part), |calendar| calendar.start(number))
    }

    /// Like [`Self::window`], but for a calendar window returns the true length of the period that includes `wall`.
    #[must_use]
    #[inline]
    pub fn window_at(&self, wall: u64) -> Nanos {
        let Some(calendar) = &self.calendar else { return self.window };
        let number = calendar.number_at(wall);
        Nanos(calendar.start(number + 1) - calendar.start(number))
    }

    /// Whether usage under one rule can be read as usage under the other without converting its times.
    ///
    /// That is so if both are buckets, if both are expiring counters, or if both are windows with the same boundaries.
    #[must_use]
    pub fn has_same_parts(&self, other: &Self) -> bool {
        let are_buckets = !self.algorithm().windowed() && !other.algorithm().windowed();
        if are_buckets {
            return true;
        }
        if self.algorithm() != other.algorithm() {
            return false;
        }
        if self.algorithm() == Algorithm::ExpiringCounter {
            return true;
        }
        self.part == other.part && self.calendar == other.calendar
    }

    /// Whether both rules give a key the same tokens at the same times.
    pub(crate) fn counts_like(&self, other: &Self) -> bool {
        let has_same_tokens = self.capacity == other.capacity && self.rate() == other.rate();
        has_same_tokens && self.has_same_parts(other) && self.is_sliced() == other.is_sliced()
    }

    /// This rule with the period of `other`. `None` unless both are inline counters, and their periods differ.
    pub(crate) fn with_period_of(&self, other: &Self) -> Option<Self> {
        let is_inline_counter =
            |rule: &Self| rule.origin == Origin::Inline && rule.algorithm() == Algorithm::ExpiringCounter;
        let are_inline_counters = is_inline_counter(self) && is_inline_counter(other);
        if self.window == other.window || !are_inline_counters {
            return None;
        }
        let rate = Rate::new(self.capacity, other.window).ok()?;
        Self::new(&self.limit, self.origin, RuleSpec { rate, ..self.spec.clone() }).ok()
    }
}
