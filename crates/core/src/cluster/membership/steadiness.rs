//! Keeps a recount from relying on a member that has only just returned.
//!
//! A member may stutter: under heavy swapping, it runs for a moment every few seconds. If it stalls in the middle of a
//! recount, all other members are left with closed slices. So a recount that can wait does so until all members are
//! *steady*: none has been dead or unheard for [`STEADY_AFTER`].

use super::{Membership, Peer};
use crate::crdt::RunId;
use crate::model::time::{Instant, Nanos};

/// Twice the silence after which a member is unheard. So a member that stalls again within a second is never steady.
const STEADY_AFTER: Nanos = Nanos::from_secs(2);

impl Membership {
    /// Notes whether a member is unheard, or one of the `dead`. Must be called on each tick.
    pub(super) fn watch_steadiness(&mut self, dead: &[RunId], now: Instant) {
        if !dead.is_empty() || !self.peers.values().all(|peer| self.is_heard(peer, now)) {
            self.steady_from = now.plus(STEADY_AFTER);
        }
    }

    /// Notes that this node is back from a pause.
    pub const fn note_own_pause(&mut self, now: Instant) {
        self.own_steady_from = now.plus(STEADY_AFTER);
    }

    pub(super) fn are_all_steady(&self, now: Instant) -> bool {
        now >= self.steady_from
    }

    /// Whether this node keeps the current recount from closing any slice.
    ///
    /// A recount can't wait if a share is missing: the members have changed, or one has closed already. And none waits for
    /// longer than `forget_after`, because it also brings back the tokens that are in no slice.
    ///
    /// After a partition, each side may hold the whole limit, so the recount should not wait either. But a node that
    /// stutters can lose its connections, and take over alone. Its peers can't tell that from a partition. So the node that
    /// was paused puts the recount off itself.
    pub(super) fn puts_off_recount(&self, now: Instant) -> bool {
        let is_safe = if self.has_rival_takeovers() { now >= self.own_steady_from } else { self.are_all_steady(now) };
        if is_safe || self.is_recount_overdue(now) {
            return false;
        }

        let has_same_members = self.own.table.is_some_and(|table| usize::from(table.members) == self.members());
        let holds_share = |peer: &Peer| peer.has_open_share() && self.shares_division_with(peer);
        self.has_share() && has_same_members && self.peers.values().all(holds_share)
    }
}
