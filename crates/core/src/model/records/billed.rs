//! The records that remember which batches of provisional grants are billed.
//!
//! A backup may bring such a batch again, long after the cluster has forgotten the leases that stand for its sums.

use super::{Kind, Record, Records, Subject, decode, encode};
use crate::model::time::{Nanos, Now};

/// For how many milliseconds a batch is remembered: longer than a yearly period.
const BATCH_REMEMBERED: u64 = 400 * 86_400_000;

const fn subject(batch: &str) -> Subject<'_> {
    Subject { kind: Kind::BilledBatch, limit: "", key: batch }
}

impl Records {
    /// Makes the record that says that `tokens` of a batch are billed.
    pub(crate) fn note_billed(&self, batch: u64, tokens: u64, now: Now) -> Record {
        self.make(subject(&batch.to_string()), encode(&tokens), Some(now.wall_millis() + BATCH_REMEMBERED), now)
    }

    /// How many tokens of a batch a node has billed, and how long ago.
    pub(crate) fn billed(&self, batch: u64, now: Now) -> Option<(u64, Nanos)> {
        let value = self.get(subject(&batch.to_string()), now)?;
        let age = Nanos(now.wall).since(Nanos::from_millis(value.version));
        Some((decode(&value.content).ok()?, age))
    }
}
