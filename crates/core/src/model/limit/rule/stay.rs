//! The numbers that tell a metered key's stays in one period apart. `metering` defines *stay*, *row* and *move*.

use bincode::{Decode, Encode};

use crate::model::time::{Nanos, WallNanos};

/// Says which of a key's stays in one period is meant. A later stay has a higher number.
///
/// The number also places the stay among the key's moves, whose times are in nanoseconds. See `since`.
///
/// | the stay begins | its number | the moves that apply |
/// | --- | --- | --- |
/// | with the period | 0 | all |
/// | with a reset, and the key has never left the period | the reset's time in milliseconds | all |
/// | with a return to the period, or with a reset after one | that time in nanoseconds | the later ones |
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct StayNumber(pub u64);

impl StayNumber {
    /// The stay that begins with the period. Most keys have no other.
    pub(crate) const FIRST: Self = Self(0);

    /// The stay of a key that returns, at that time, to a period whose tokens have moved.
    pub(crate) const fn of_return(at: WallNanos) -> Self {
        Self(at)
    }

    /// The moves after this time apply to the stay's tokens. Unless the key has returned, that is before any change of a
    /// calendar.
    pub(crate) const fn since(self) -> WallNanos {
        self.0
    }

    /// The stay in which a key goes on after a reset has cancelled this one. `mark` is the reset's time in milliseconds.
    ///
    /// The number grows with the mark. So the later of two resets wins, even if its node has not heard of the earlier one.
    /// It must also keep the key on the same side of past moves. For example, with a mark of 5,000:
    ///
    /// | `self` | result | why |
    /// | --- | --- | --- |
    /// | 0, the period's first | 5,000 | below all moves, so those that take the first stay take this one too |
    /// | 3,000,000,000, running | 5,000,000,000 | the key has returned after a move, and must remain above it |
    /// | 3,000,000,000, ended | 3,000,000,001 | the key may have returned again, and that usage can be in another row |
    pub(crate) fn after_reset(self, mark: u64, is_running: bool) -> Self {
        // only a number in nanoseconds is above a time in milliseconds
        let has_returned = self.0 > mark;
        let number = if has_returned && is_running { Nanos::from_millis(mark).0 } else { mark };
        Self(number.max(self.0.saturating_add(1)))
    }
}
