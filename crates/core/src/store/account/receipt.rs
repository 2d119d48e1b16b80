//! The node's copy of a key's [`Receipt`].

use super::Account;
use crate::model::limit::{Algorithm, Rule};
use crate::model::time::{Instant, Nanos};
use crate::store::{Episode, Receipt, StoreReply};

/// A node begins a new receipt this long before the store's copy of the old one expires. The store keeps a receipt for
/// a minute longer than its count.
const RECEIPT_MARGIN: Nanos = Nanos::from_secs(30);

/// The receipt that the node keeps for a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OwnReceipt {
    /// See [`Receipt::id`].
    id: u64,
    /// See [`Receipt::sum`].
    sum: i64,
    /// The period that the receipt belongs to. 0 for a rule without periods.
    part: u64,
    /// When the store's copy is about to expire.
    ends: Instant,
}

impl OwnReceipt {
    pub fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    /// Takes the sum in the response to a query that had the receipt `sent`, unless a new receipt has begun since.
    pub const fn note_response(&mut self, sent: Receipt, reply: &StoreReply, now: Instant) {
        if sent.id == self.id {
            self.sum = reply.receipt;
            self.ends = now.plus(reply.receipt_life.since(RECEIPT_MARGIN));
        }
    }
}

impl Account {
    /// Whether the key's receipt includes a refund or a reset, and has not expired. Only this node can repeat those
    /// changes if the store loses them.
    pub fn holds_receipt(&self, now: Instant) -> bool {
        self.has_lowered && self.receipt.sum != 0 && now < self.receipt.ends
    }

    /// The receipt for the next query. `part` is the running period.
    pub(super) fn next_receipt(&mut self, episode: &Episode, part: u64, now: Instant) -> Receipt {
        if now >= self.receipt.ends || part != self.receipt.part {
            // The store drops a receipt when its count expires. The node begins a new receipt, so that the missing one
            // does not look like a lost write.
            self.receipt = OwnReceipt { id: self.receipt.id + 1, sum: 0, part, ends: Instant::NEVER };
        }
        let sum = self.has_valid_receipt(episode).then_some(self.receipt.sum);
        Receipt { id: self.receipt.id, server: episode.server, sum }
    }

    /// Whether the store has kept its data since its last response for this key.
    pub(super) const fn has_valid_receipt(&self, episode: &Episode) -> bool {
        self.answered_by >= episode.first_server
    }
}

/// The period that a receipt belongs to while the window is in that `part`. 0 for a rule without periods.
pub fn receipt_part(rule: &Rule, part: u64) -> u64 {
    if matches!(rule.algorithm(), Algorithm::FixedWindow | Algorithm::CalendarWindow) { part } else { 0 }
}
