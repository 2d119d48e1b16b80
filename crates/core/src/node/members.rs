//! The calls that tell a node of its peers.

use super::{Lack, Node, Outbox, Suspension};
use crate::cluster::view::ReplicaId;
use crate::model::limit::OnPartition;
use crate::model::records::PulledFrom;
use crate::model::time::{Instant, Nanos, Now};
use crate::table::Urgency;

impl Node {
    /// Notes that a peer is alive and has a new connection.
    pub fn peer_up(&self, peer: &ReplicaId, now: Now, outbox: &mut impl Outbox) {
        // The peer's records are requested first. The node may be able to grant soon after it has a peer, and must know
        // the limits, settings and bans by then.
        let send = |to: Option<&_>, bytes| outbox.send_records(to, bytes);
        let is_pulling = self.exchange.peer_up(&self.records, peer, now.at, send);
        let mut cluster = self.lock();
        if !is_pulling {
            // the driver carries no records, so there are none to wait for
            cluster.startup.note_pulled(&peer.node, PulledFrom::Running);
        }
        cluster.peers.note_up(peer, now.at);
        self.advance_and_send(cluster, now, outbox);
    }

    /// Whether the peer has sent its revision of the protocol, and this node has accepted it. Until then, the caller
    /// must hold back the peer's [messages about records](Self::receive_records).
    #[must_use]
    #[doc(hidden)]
    pub fn has_accepted(&self, peer: &ReplicaId) -> bool {
        self.lock().peers.has_accepted(peer)
    }

    /// Notes that the failure detector considers a peer dead. The peer may come back.
    pub fn peer_dead(&self, peer: &ReplicaId, now: Now) {
        self.exchange.peer_down(peer);
        let mut cluster = self.lock();
        cluster.peers.note_dead(peer, now.at);
        cluster.publish(&self.limiter, now.at);
    }

    /// Notes that a peer's process has ended: it has left, or another process has replaced it.
    ///
    /// If the new process has a lower incarnation, the caller must pass in no further message of the old one. The node
    /// would take the old process for the newer of the two.
    pub fn peer_ended(&self, peer: &ReplicaId, now: Now, outbox: &mut impl Outbox) {
        self.exchange.peer_down(peer);
        let mut cluster = self.lock();
        cluster.peers.note_ended(peer, now.at);
        self.advance_and_send(cluster, now, outbox);
    }

    /// Sets whether this node still expects to meet other nodes. While it does, no member begins a new cluster.
    pub fn set_discovering(&self, is_discovering: bool, now: Now, outbox: &mut impl Outbox) {
        let mut cluster = self.lock();
        cluster.peers.membership_mut().set_discovering(is_discovering);
        self.advance_and_send(cluster, now, outbox);
    }

    /// Sets why this starting node may only join a running cluster. Its peers then begin one without it. That ends when
    /// the node has a table.
    pub fn set_only_joining(&self, lack: Option<Lack>) {
        self.lock().peers.membership_mut().set_only_joining(lack);
    }

    /// The node ids of the members that have [`Lack::UsableFiles`].
    #[must_use]
    pub fn peers_with_unusable_files(&self) -> Vec<String> {
        self.lock().peers.membership().with_unusable_files()
    }

    /// See [`Self::set_only_joining`].
    #[must_use]
    pub fn only_joins(&self) -> bool {
        !self.lock().peers.membership().may_begin()
    }

    /// Whether this node has rows, records or files that it can't use, or belongs to a cluster that is not new. A cluster is
    /// new for a quarter of an hour after its first start. This call may read the whole table.
    #[must_use]
    #[doc(hidden)]
    pub fn has_cluster_data(&self, now: Now) -> bool {
        const NEW_FOR: Nanos = Nanos::from_secs(900);
        // A cluster's number is the time at which it began. That of a single node's table has only 32 bits.
        let is_old = |cluster: u64| cluster > u32::MAX.into() && Nanos(now.wall).since(Nanos(cluster)) > NEW_FOR;

        let cluster = self.lock();
        let lineage = cluster.replication.lineage();
        let is_established = is_old(lineage.cluster) || lineage.ancestors.iter().any(|earlier| is_old(earlier.cluster));
        let has_unusable_files =
            !cluster.replication.has_table() && cluster.peers.membership().lack() == Some(Lack::UsableFiles);
        drop(cluster);

        is_established || has_unusable_files || self.records().has_data() || self.table().room_of_rows() > 0
    }

    /// Whether this node has restored or written a snapshot that lists members.
    #[must_use]
    #[doc(hidden)]
    pub fn has_saved_members(&self) -> bool {
        !self.lock().saved_members.is_empty()
    }

    /// Whether a starting node may stop waiting for nodes that don't respond.
    ///
    /// It may if the nodes that it hears are a majority of the members in its snapshot. It also may if one of those
    /// nodes has a newer snapshot, because that node then does the waiting.
    #[must_use]
    #[doc(hidden)]
    pub fn has_met_enough(&self, now: Instant) -> bool {
        let cluster = self.lock();
        let peers = &cluster.peers;
        let last = &cluster.saved_members;
        let heard = peers.live_members(now).map(|(peer, _)| peers[peer].node()).chain([peers.me()]);
        let returned = heard.filter(|node| last.iter().any(|name| **name == **node)).count();
        let saved = peers.membership().status().saved;
        let hears_majority = 2 * returned > last.len();
        hears_majority || peers.live_members(now).any(|(_, member)| member.status.saved > saved)
    }

    /// Sets whether `reason` holds. The node grants nothing while any reason does.
    #[doc(hidden)]
    pub fn set_suspended(&self, reason: Suspension, holds: bool, now: Now) {
        let mut cluster = self.lock();
        cluster.suspensions.set(reason, holds);
        cluster.publish(&self.limiter, now.at);
    }

    /// Sets the cluster's default, see [`Rule::on_partition`](crate::model::limit::Rule::on_partition).
    pub fn set_on_partition(&self, default: OnPartition, now: Now) {
        let mut cluster = self.lock();
        cluster.peers.membership_mut().set_on_partition(default);
        cluster.publish(&self.limiter, now.at);
    }

    /// Stops granting for good. The node's run ends once the peers have all its counts, see [`Self::has_left`].
    pub fn leave(&self, now: Now, outbox: &mut impl Outbox) {
        let mut guard = self.lock();
        let cluster = &mut *guard;
        cluster.is_leaving = true;
        cluster.publish(&self.limiter, now.at);
        cluster.replication.report(&mut cluster.peers, self.table(), Urgency::All, now);
        self.advance_and_send(guard, now, outbox);
    }

    /// Whether the process may end after [`Self::leave`]: all peers that can be reached have its counts, and know that
    /// its run has ended.
    #[must_use]
    pub fn has_left(&self, now: Instant) -> bool {
        let cluster = self.lock();
        cluster.peers.membership().has_left() && cluster.peers.have_confirmed(now)
    }
}
