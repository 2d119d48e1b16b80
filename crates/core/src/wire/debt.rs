//! The refunds and resets that a process leaves to the next one, because it stops while its central store is down.
//!
//! A debt is the [`Receipt`](crate::store::Receipt) that the store would have if it had heard of everything. The store makes up for
//! the difference to its own copy, once. So no harm is done if the store has got these changes after the snapshot was written.

use bincode::{Decode, Encode};

/// What a process owes the store for one key. Snapshots contain it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Debt {
    /// The key's text.
    pub key: String,
    /// The period that the debt belongs to. 0 for a rule without periods.
    pub part: u64,
    /// The process that has begun the receipt.
    pub owner: String,
    /// The [`Receipt::id`](crate::store::Receipt::id).
    pub id: u64,
    /// The [`Episode::server`](crate::store::Episode::server) that the owner would have met next.
    pub server: u32,
    /// The sum of all changes. `None` after a reset, because the key's restored usage has all that was counted since.
    pub sum: Option<i64>,
    /// See [`StoreQuery::reset`](crate::store::StoreQuery::reset).
    pub reset: u64,
}
