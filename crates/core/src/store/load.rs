//! How busy a node keeps the store.

use crate::model::time::Nanos;

/// The part of the timeout for each open query. Redis runs one script after another, each in up to 100 µs, and the rest is
/// for the network and for other nodes.
const TIME_PER_QUERY: Nanos = Nanos(500_000);

/// How many open queries of one node the store can serve within `timeout`.
#[must_use]
pub const fn queries_in_time(timeout: Nanos) -> usize {
    (timeout.0 / TIME_PER_QUERY.0) as usize
}

/// How many queries of a node wait for the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// None, or very few.
    Light,
    /// Enough that they queue.
    Queued,
    /// As many as the store can serve within the timeout.
    Full,
}

impl Load {
    /// From this many queries on, the load is [`Self::Queued`].
    const QUEUED_FROM: usize = 4;

    /// The load of so many `open` queries, if the store can serve the `most` in time.
    #[must_use]
    pub const fn of(open: usize, most: usize) -> Self {
        match open {
            0..Self::QUEUED_FROM => Self::Light,
            _ if open < most => Self::Queued,
            _ => Self::Full,
        }
    }
}
