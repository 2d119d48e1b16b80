//! The refunds and resets that a process leaves to the next one, because it stops while its central store is down.
//!
//! A debt comes with the [`Receipt`](crate::store::Receipt) of its process, for a later server than that process has met. The store
//! compares a receipt only once for each server. So no harm is done if it has got the debt before, from either process.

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
    /// The [`Receipt::sum`](crate::store::Receipt::sum).
    pub sum: Option<i64>,
    /// See [`StoreQuery::owed`](crate::store::StoreQuery::owed).
    pub owed: i64,
    /// The wall-clock time at which the debt was first saved. A later reset makes its refunds void.
    pub saved: u64,
    /// See [`StoreQuery::reset`](crate::store::StoreQuery::reset).
    pub reset: u64,
}
