//! A period of a fixed or calendar window.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::rule::Rule;

/// The wall-clock times at which a period begins and ends, in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Period {
    /// The first nanosecond of the period.
    pub starts: u64,
    /// The first nanosecond after the period.
    pub ends: u64,
}

impl Period {
    /// Whether the time `wall` is in the period.
    #[must_use]
    pub const fn includes(self, wall: u64) -> bool {
        self.starts <= wall && wall < self.ends
    }
}

impl Rule {
    /// Whether this rule is metered, and `other` has shorter periods or is not metered. Under `other`, the usage of this
    /// rule's period would be dropped too early.
    pub(crate) fn outlasts(&self, other: &Self) -> bool {
        self.is_metered() && (!other.is_metered() || other.window() < self.window())
    }

    /// What a row shows of this rule, and for how long it is kept.
    pub(crate) fn row_terms(&self) -> (Option<&Arc<str>>, bool, u64, u8) {
        (self.plan(), self.rate().is_unlimited(), self.capacity() - self.extra(), self.history())
    }

    /// The period with that number, see [`Self::part_at`].
    #[must_use]
    pub fn period(&self, number: u64) -> Period {
        Period { starts: self.part_start(number), ends: self.part_start(number.saturating_add(1)) }
    }
}
