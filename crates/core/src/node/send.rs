//! The last step of a call that has locked the cluster: its messages and responses go to the [`Outbox`].

use parking_lot::MutexGuard;

use super::cluster::Cluster;
use super::{Knowledge, Node, Outbox};
use crate::model::time::Now;
use crate::requests::leases::Outcomes;

impl Node {
    /// Ends a call: does what has become due, tries the waiting requests that may have tokens now, and sends all queued
    /// messages.
    pub(super) fn advance_and_send(&self, mut guard: MutexGuard<'_, Cluster>, now: Now, outbox: &mut impl Outbox) {
        let cluster = &mut *guard;
        let limiter = &self.limiter;
        cluster.advance(limiter, now);
        cluster.startup.advance(&cluster.peers, now.at);
        if cluster.startup.knowledge() >= Knowledge::Records {
            self.exchange.note_started();
        }

        let has_standing_changed = cluster.publish(limiter, now.at);
        let have_slices_changed = std::mem::take(&mut cluster.must_retry);
        let has_resumed = cluster.peers.advance_resuming(now.at);
        if has_resumed {
            cluster.extend_summary(limiter);
        }

        if has_standing_changed || have_slices_changed || has_resumed {
            cluster.queues.wake_all();
        }
        let refunded = cluster.refunds.pass_on(limiter, &mut cluster.peers, &mut cluster.replication, now);
        cluster.queues.wake(refunded);

        let outcomes = cluster.serve(limiter, now);
        cluster.send(false, now, outbox);
        self.unlock(guard, outcomes, outbox);
    }

    /// Ends a call that can't have changed the members. Only the messages that can't wait for the next tick are sent.
    /// If refunds are pending, this does the same as `advance_and_send`.
    pub(super) fn send_urgent(&self, mut cluster: MutexGuard<'_, Cluster>, now: Now, outbox: &mut impl Outbox) {
        if !cluster.refunds.is_empty() {
            return self.advance_and_send(cluster, now, outbox);
        }

        let outcomes = cluster.serve(&self.limiter, now);
        cluster.send(true, now, outbox);
        self.unlock(cluster, outcomes, outbox);
    }

    /// Unlocks the cluster. Then passes the decisions on waiting requests to `outbox`, and tells it of new settlements
    /// for the central store.
    pub(super) fn unlock(&self, mut cluster: MutexGuard<'_, Cluster>, outcomes: Outcomes, outbox: &mut impl Outbox) {
        let answers = cluster.queues.take_answers();
        let events = cluster.peers.membership_mut().take_events();
        self.note_next_due(&cluster);
        drop(cluster);

        for event in events {
            outbox.note_event(event);
        }
        if outcomes.has_settlements {
            outbox.note_settlements();
        }
        for (ticket, decisions) in answers {
            outbox.answer(ticket, decisions);
        }
    }
}
