//! The calls that tell a node of its peers, and the work that ends every call.

use parking_lot::MutexGuard;

use super::cluster::Cluster;
use super::{Node, Outbox, Suspension};
use crate::table::Urgency;
use crate::time::{Instant, Now};
use crate::view::ReplicaId;

impl Node {
    /// Notes that a peer is alive and has a new connection.
    pub fn peer_up(&self, peer: &ReplicaId, now: Now, outbox: &mut impl Outbox) {
        // the records come first, because the node may grant soon after it has a peer
        let send = |to: Option<&_>, bytes| outbox.send_records(to, bytes);
        self.exchange.peer_up(&self.records, peer, !self.summary().may_grant(), now.at, send);
        let mut cluster = self.lock();
        cluster.peers.note_up(peer, now.at);
        self.finish_call(cluster, now, outbox);
    }

    /// Notes that the membership protocol considers a peer dead. The peer may come back.
    pub fn peer_dead(&self, peer: &ReplicaId, now: Now) {
        self.exchange.peer_down(peer);
        let mut cluster = self.lock();
        cluster.peers.note_dead(peer, now.at);
        cluster.publish(&self.limiter, now.at);
    }

    /// Notes that a peer's process has ended: it has left, or another process has replaced it.
    pub fn peer_ended(&self, peer: &ReplicaId, now: Now, outbox: &mut impl Outbox) {
        self.exchange.peer_down(peer);
        let mut cluster = self.lock();
        cluster.peers.note_ended(peer, now.at);
        self.finish_call(cluster, now, outbox);
    }

    /// Sets whether this node still expects to meet other nodes. While it does, no member begins a new cluster.
    pub fn set_discovering(&self, is_discovering: bool, now: Now, outbox: &mut impl Outbox) {
        let mut cluster = self.lock();
        cluster.peers.membership_mut().set_discovering(is_discovering);
        self.finish_call(cluster, now, outbox);
    }

    /// Sets whether `reason` holds. The node grants nothing while any reason does.
    pub fn set_suspended(&self, reason: Suspension, holds: bool, now: Now) {
        let mut cluster = self.lock();
        cluster.suspensions.set(reason, holds);
        cluster.publish(&self.limiter, now.at);
    }

    /// Stops granting for good. The node's run ends once the peers have all its counts, see [`Self::has_left`].
    pub fn leave(&self, now: Now, outbox: &mut impl Outbox) {
        let mut guard = self.lock();
        let cluster = &mut *guard;
        cluster.is_leaving = true;
        cluster.publish(&self.limiter, now.at);
        cluster.replication.report(&mut cluster.peers, self.table(), Urgency::Regular, now);
        self.finish_call(guard, now, outbox);
    }

    /// Whether the process may end after [`Self::leave`]: all peers that can be reached have its counts, and know that
    /// its run has ended.
    #[must_use]
    pub fn has_left(&self, now: Instant) -> bool {
        let cluster = self.lock();
        cluster.peers.membership().has_left() && cluster.peers.have_confirmed(now)
    }

    /// Ends a call: does what has become due, sends all queued messages, and retries the waiting requests if the members
    /// or their slices have changed.
    pub(super) fn finish_call(&self, mut guard: MutexGuard<'_, Cluster>, now: Now, outbox: &mut impl Outbox) {
        let (cluster, limiter) = (&mut *guard, &self.limiter);
        cluster.advance(limiter, now);
        let has_changed = cluster.publish(limiter, now.at) | std::mem::take(&mut cluster.must_retry);
        cluster.with_leases(limiter, |leases, cx| leases.serve_and_send(cx, now));
        let refunded = cluster.refunds.pass_on(limiter, &mut cluster.peers, now);
        cluster.send(false, now, outbox);
        self.unlock(guard, now, outbox);
        if has_changed {
            self.retries.retry_all(limiter, now, outbox);
        } else {
            self.retries.retry_keys(limiter, &refunded, now, outbox);
        }
    }

    /// Ends a call that can't have changed the members. Only the messages that can't wait for the next tick are sent.
    pub(super) fn finish_quickly(&self, mut cluster: MutexGuard<'_, Cluster>, now: Now, outbox: &mut impl Outbox) {
        if !cluster.refunds.is_empty() {
            return self.finish_call(cluster, now, outbox);
        }
        cluster.with_leases(&self.limiter, |leases, cx| leases.serve_and_send(cx, now));
        cluster.send(true, now, outbox);
        self.unlock(cluster, now, outbox);
    }

    /// Unlocks the cluster, and then tells `outbox` what has become of leases.
    fn unlock(&self, mut cluster: MutexGuard<'_, Cluster>, now: Now, outbox: &mut impl Outbox) {
        let outcomes = cluster.leases.take_outcomes();
        drop(cluster);
        outcomes.answers.into_iter().for_each(|(ticket, decision)| outbox.answer(ticket, vec![decision]));
        if outcomes.has_settlements {
            outbox.note_settlements();
        }
        outcomes.booked.into_iter().for_each(|id| self.retries.retry_keys(&self.limiter, &[id], now, outbox));
    }
}
