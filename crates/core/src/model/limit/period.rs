//! A period of a fixed or calendar window.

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
    /// The period with that number, see [`Self::part_at`].
    #[must_use]
    pub fn period(&self, number: u64) -> Period {
        Period { starts: self.part_start(number), ends: self.part_start(number.saturating_add(1)) }
    }
}
