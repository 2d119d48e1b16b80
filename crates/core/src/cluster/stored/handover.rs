//! The refunds and resets that a process leaves to the next one, because it stops while its central store is down.
//!
//! Such a *handover* comes with the [`Receipt`](crate::store::Receipt) of the process that made it. The receipt has a
//! higher server number than that process has used, and the store applies a receipt only once for each server number.
//! So a handover counts once, even if both processes report it.

use bincode::Decode;

/// What a process owes the store for one key. Snapshots contain it.
#[derive(Clone, Debug, PartialEq, Eq, Decode)]
pub struct Handover {
    /// The key's text.
    pub key: String,
    /// The period that the handover belongs to. 0 for a rule without periods.
    pub part: u64,
    /// The name and incarnation of the process that the receipt belongs to.
    pub owner: String,
    /// The [`Receipt::id`](crate::store::Receipt::id).
    pub id: u64,
    /// The [`Episode::server`](crate::store::Episode::server) that the owner would have used when the store came back.
    pub server: u32,
    /// The [`Receipt::sum`](crate::store::Receipt::sum).
    pub sum: Option<i64>,
    /// See [`StoreQuery::owed`](crate::store::StoreQuery::owed).
    pub owed: i64,
    /// The wall-clock time at which the handover was first saved. A reset of the key after this time cancels the handover's
    /// refunds.
    pub saved: u64,
    /// See [`StoreQuery::reset`](crate::store::StoreQuery::reset).
    pub reset: u64,
}
