//! Sends leases to the peers.
//!
//! Most leases that a node knows have ended, or stand for idempotency keys. No check depends on these. So when many are
//! due at once, because a peer is new or a run has ended, they are deferred: no recount waits for them, and they take
//! only the room that other items leave.

use super::Leases;
use crate::cluster::wire::{Item, KeyItem};
use crate::crdt::lease_state::LeaseId;
use crate::gossip::peers::{Link, PeerIndex, Peers};
use crate::model::time::Instant;

/// Leases are not queued for a peer that has left this many bytes unconfirmed. The peer gets their latest states once
/// its backlog has shrunk.
pub(super) const BACKLOG_MAX: usize = 2 << 20;
/// The same for deferred leases, which must not hold up requests for tokens.
const DEFERRED_BACKLOG_MAX: usize = 256 << 10;
/// The same while the peer waits for its share. A new connection carries about this much in its first round trip.
const JOINING_BACKLOG_MAX: usize = 8 << 10;
/// The number of times between two ticks that changes are sent immediately. Further changes wait for the next tick, and
/// are sent together.
const SENT_AT_ONCE_MAX: u8 = 8;

/// Which changes of leases wait for the next tick.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The number of the last entry in the log that does not wait.
    sent: u64,
    /// How often changes were sent since the last tick.
    pub sent_at_once: u8,
    /// Whether the latest change must be sent immediately, because a peer could deny a request without it.
    ///
    /// That is so if the lease has at least a twentieth of its key's slots, or if at least half of the slots are held.
    pub is_urgent: bool,
}

impl Leases {
    /// Queues the changes of leases for the peers. If they `may_wait`, a busy node leaves them for the next tick.
    pub fn send(&mut self, peers: &mut Peers, may_wait: bool, now: Instant) {
        let is_urgent = std::mem::take(&mut self.batch.is_urgent) || !may_wait;
        let is_busy = self.batch.sent_at_once >= SENT_AT_ONCE_MAX;
        let waits = self.has_batch() && is_busy && !is_urgent;
        if self.has_batch() && !waits {
            self.batch.sent = self.registry.log.last();
            self.batch.sent_at_once = self.batch.sent_at_once.saturating_add(u8::from(may_wait));
        }
        // A peer that gets a message anyway also gets the batched leases. Otherwise the message could carry a refund
        // without the booking of it, and after a crash another node would make the refund again.
        for peer in peers.all() {
            if !waits || peers[peer].is_due() {
                self.send_to(peers, peer, now);
            }
        }
    }

    /// Whether changes wait for the next tick.
    pub const fn has_batch(&self) -> bool {
        self.batch.sent != self.registry.log.last()
    }

    /// Whether all leases that a peer needs for a recount have been queued for it.
    pub fn has_sent_current(&self, peers: &Peers, peer: PeerIndex) -> bool {
        self.registry.log.ends_by(peers[peer].feed().leases.queued)
    }

    /// Whether the deferred leases have been queued too.
    pub fn has_sent_all(&self, peers: &Peers, peer: PeerIndex) -> bool {
        self.registry.log.ends_by(peers[peer].feed().leases.deferred)
    }

    /// Queues the leases that a peer lacks, until the link's backlog is full.
    pub fn send_to(&self, peers: &mut Peers, peer: PeerIndex, now: Instant) {
        if peers[peer].feed().leases.has_sent_all && self.has_sent_all(peers, peer) {
            return;
        }
        // Nothing is queued that can't be delivered soon. An item has the lease's remaining time, so any time that it
        // spends in a queue prolongs the lease at the peer.
        let takes_reports = peers[peer].feed().confirmed().is_some() && peers.shares_counts(peer);
        if !takes_reports || !peers.expects(peer, now) {
            return;
        }

        let has_joined = peers.member(peer).is_some_and(|member| member.status.division.is_some());
        let room = if has_joined { DEFERRED_BACKLOG_MAX } else { JOINING_BACKLOG_MAX };
        let link = &mut peers[peer];
        let log = &self.registry.log;
        let began = *link.feed_mut().leases.began.get_or_insert(log.last());
        let is_deferred = |number: u64, id: LeaseId| {
            let is_catching_up = number <= began || log.is_relayed(number);
            // a packed lease has ended
            is_catching_up && self.registry.get(id).is_none_or(|lease| lease.record.end.is_some())
        };

        for (number, id) in log.after(link.feed().leases.queued) {
            if link.backlog() >= BACKLOG_MAX {
                return;
            }
            // the peer may have to book the lease
            if !is_deferred(number, id) || self.registry.get(id).is_some_and(|lease| !lease.is_booked(now)) {
                self.queue(link, id, now);
            }
            link.feed_mut().leases.queued = number;
        }

        for (number, id) in log.after(link.feed().leases.deferred) {
            if is_deferred(number, id) {
                if link.backlog() >= room {
                    return;
                }
                self.queue(link, id, now);
            }
            link.feed_mut().leases.deferred = number;
        }

        if !link.feed().leases.has_sent_all {
            link.feed_mut().leases.has_sent_all = true;
            link.queue(&Item::LeasesSent);
        }
    }

    /// Takes over sending the leases whose last change came from a run that has ended or is silent. That run may not
    /// have reached all peers, and does not reach the peers that join later.
    pub fn pass_on_orphans(&mut self, peers: &Peers) {
        self.registry.relay(|run| !peers.membership().list().has(&run.node, run.number), peers.unheard());
    }

    fn queue(&self, link: &mut Link, id: LeaseId, now: Instant) {
        let Some(lease) = self.registry.read(id) else { return };
        let item = KeyItem::Lease(Box::new(lease.record.clone()), lease.until.since(now).0);
        link.queue_for_key(lease.key, &lease.rule, item);
    }
}
