//! The changes other than grants that the store has yet to hear of: refunds, resets and merged counts.

use super::Account;
use super::imports::Imports;
use crate::store::{Handover, StoreReply};

/// What the store has yet to hear of, apart from the owed tokens and the [`Imports`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Unsynced {
    /// See [`crate::store::StoreQuery::reset`].
    pub reset: u64,
    /// See [`crate::store::StoreQuery::merged`].
    pub merged: Vec<u64>,
    /// What an earlier process has left for this one to sync.
    pub inherited: Option<Box<Handover>>,
    /// Whether this node has made a refund, a reset or an import without the store. The key's entry must be kept until
    /// the store has heard of it.
    pub is_urgent: bool,
    /// Whether the store has made a grant that this node may have denied. The key's entry must be kept until those
    /// tokens are returned to the store.
    pub may_withdraw: bool,
}

impl Account {
    /// Whether the store has yet to hear of a refund, a reset or an import.
    pub const fn is_urgent(&self) -> bool {
        self.unsynced.is_urgent
    }

    /// Whether this node knows of a reset that the store had not made yet when it gave `reply`.
    pub const fn is_reset_after(&self, reply: &StoreReply) -> bool {
        self.unsynced.reset > reply.mark
    }

    /// Notes that the store has granted a request on which the node decides by itself. The tokens may have to be
    /// returned.
    pub const fn note_unapplied_grant(&mut self) {
        self.unsynced.may_withdraw = true;
    }

    /// Notes that the key has been reset with this mark. The grants before it are no longer owed.
    pub fn note_reset(&mut self, mark: u64, granted: i64) {
        self.counted = granted.wrapping_sub(self.queries.under_way);
        self.unsynced.reset = mark;
        self.unsynced.inherited = None;
        self.imports = Imports::default();
    }

    /// Notes that this node has refunded `tokens` without the store, or has reset the key.
    pub fn note_given_back(&mut self, tokens: u64, granted: i64) {
        self.imports.note_refund(tokens, granted);
        self.counted = self.counted.wrapping_add_unsigned(tokens);
        self.unsynced.is_urgent = true;
        self.has_lowered = true;
    }

    /// Notes that `tokens` were moved into this count from another count of the key, and are now a part of `granted`.
    /// They are not owed, because the store gets the new total.
    pub const fn note_taken_over(&mut self, tokens: u64) {
        self.counted = self.counted.wrapping_add_unsigned(tokens);
    }

    /// Notes that another count of the key has been merged into this one, so that the store has to delete the other
    /// count.
    ///
    /// `other` and `tag` are the account and the tag of the other count. `own_tag` is the tag of this one.
    pub fn note_merged(&mut self, other: Option<&Self>, tag: u64, own_tag: u64) {
        if let Some(other) = other {
            self.unsynced.merged.extend(&other.unsynced.merged);
        }
        self.unsynced.merged.push(tag);
        self.unsynced.merged.retain(|merged| *merged != own_tag);
        self.unsynced.merged.sort_unstable();
        self.unsynced.merged.dedup();
        self.unsynced.is_urgent = true;
    }

    /// Allows the key's entry to be dropped, although the store has not heard of its refunds, resets, imports and
    /// returned grants.
    pub const fn forget_urgency(&mut self) {
        self.unsynced.is_urgent = false;
        self.unsynced.may_withdraw = false;
    }
}
