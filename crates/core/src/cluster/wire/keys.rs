//! The state of a key, as the copy of a table holds it.

use bincode::{Decode, Encode};

use super::CELLS_MAX;
use crate::crdt::Cell;
use crate::model::algorithm::usage::Reading;
use crate::model::amount::Amount;
use crate::model::limit::{Period, StayNumber};

/// The most moved periods in a [`Name`].
pub const MOVES_MAX: usize = 16;
/// The most moves that one count of a key keeps. Beyond that, it merges the stays of each row, and forgets older moves.
pub const MOVES_KEPT: usize = 128;
/// The most [cancellations](Cancellation) that a key keeps. The resets of one period usually need only one.
pub const CANCELLATIONS_MAX: usize = 64;

/// A key's counts, for a node that joins.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Copied {
    /// The key's level.
    pub level: Reading,
    /// The mark of a recent reset, and the milliseconds until its last stage ends.
    pub reset: Option<(u64, u64)>,
    /// The cells that the level includes.
    pub cells: Vec<Cell>,
}

/// An ended period, for a node that joins.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CopiedPeriod {
    /// The number of the period under the item's rule.
    pub part: u64,
    /// The period's usage.
    pub used: Amount,
    /// The cells that the usage includes.
    pub cells: Vec<Cell>,
}

/// Says that resets have cancelled the tokens of some stays of a metered key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Cancellation {
    /// The period of the stays.
    pub period: Period,
    /// The numbers of the stays.
    pub stays: std::ops::Range<StayNumber>,
    /// The [mark](super::LastReset::mark) of the last of these resets.
    pub mark: u64,
    /// The wall-clock time until which the tokens would have been kept.
    pub kept_until: u64,
}

/// The text of a metered key, and when its plan was chosen. A peer needs these beside the counts to list the key's usage.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Name {
    /// The key's text.
    pub text: String,
    /// The wall-clock time at which a request last changed the key's plan. 0 if none has. If two nodes have different
    /// plans for the key, the one with the later time wins.
    pub named_at: u64,
    /// Where the key's tokens have ended up. Only usage that is stored in format 1 has any. A message has an empty list,
    /// and its sender sends [`super::KeyItem::Move`] instead.
    pub moves: Vec<MovedPeriod>,
}

/// A move without a time: the usage of one period has become usage of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MovedPeriod {
    /// The period under the old rule.
    pub from: Period,
    /// The period under the new rule.
    pub into: Period,
}

/// Metered usage that a full table has evicted from the rows of some periods. All times are wall-clock times.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Loss {
    /// The limit's name.
    pub limit: String,
    /// The dropped tokens. A row with only a top-up counts as one.
    pub tokens: u64,
    /// The ends of the periods.
    pub ends: std::ops::RangeInclusive<u64>,
    /// Until when one of the rows would have been its key's previous one.
    pub previous_until: u64,
    /// Until when one of the rows would have been kept.
    pub kept_until: u64,
}

/// Splits cells into lists that fit into an item. There is always at least one list.
pub(crate) fn in_items(mut cells: Vec<Cell>) -> impl Iterator<Item = Vec<Cell>> {
    (0..cells.len().div_ceil(CELLS_MAX).max(1)).map(move |_| cells.split_off(cells.len().saturating_sub(CELLS_MAX)))
}
