//! Removes tokens from a bucket's slice that a peer has already granted under `on_partition = "continue"`.
//!
//! Such a peer grants by the level, and no slice pays. Once the silent node is back, the slices grant again without
//! regard to the level. So under `continue`, a slice must never hold more than the level.
//!
//! A recount would be exact, but it would stop the borrowing of all limits if that node fell silent again.

use super::Entry;
use crate::model::amount::Amount;
use crate::model::limit::OnPartition;
use crate::model::time::{Nanos, Now};

/// What trimming needs to know of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Trim {
    /// The cluster's default.
    pub on_partition: Option<OnPartition>,
    /// A slice may exceed the level by the refill of this time, because updates arrive late.
    pub lag: Nanos,
}

impl Entry {
    /// Must follow the update of a peer whose level lacks `missing` tokens.
    ///
    /// The higher of the two levels counts. This node's own is too low if it has just read a backlog of updates.
    #[inline]
    pub fn trim_after_update(&mut self, missing: Amount, trim: Trim, now: Now) {
        if self.may_continue(trim) {
            self.trim_to(self.most_in_slice(missing.min(self.missing(now)), trim), now);
        }
    }

    /// Must follow a piece, before which the slice held `before`. If that was above the level already, the level is too low
    /// to be used.
    pub fn trim_after_piece(&mut self, before: Amount, trim: Trim, now: Now) {
        let most = self.most_in_slice(self.missing(now), trim);
        if self.may_continue(trim) && before <= most {
            self.trim_to(most, now);
        }
    }

    /// Whether the key is a bucket whose nodes continue without a dead member. A window always keeps to its level.
    #[inline]
    fn may_continue(&self, trim: Trim) -> bool {
        let is_sliced_bucket = self.rule.is_sliced() && !self.rule.algorithm().windowed();
        self.rule.on_partition(trim.on_partition) == OnPartition::Continue && is_sliced_bucket
    }

    /// The most that the slice may hold beside a level that lacks `missing` tokens.
    fn most_in_slice(&self, missing: Amount, trim: Trim) -> Amount {
        let whole = self.rule.whole();
        (whole - missing).max(Amount::ZERO) + self.rule.fill().refilled(whole, trim.lag)
    }

    fn trim_to(&mut self, most: Amount, now: Now) {
        if self.slice.level(&self.rule, now) > most {
            self.slice.set_level(&self.rule, now, most);
        }
    }
}
