//! Passes events to the membership, and carries out what it returns.

use std::sync::atomic::Ordering::Relaxed;

use parking_lot::MutexGuard;

use super::cluster::{Cluster, Passing, Service};
use super::{Node, Outbox, Standing};
use crate::link::Link;
use crate::membership::{Action, Peer, first_run};
use crate::slice::{Change, Step};
use crate::table::Urgency;
use crate::time::{Instant, Nanos, Now};
use crate::view::ReplicaId;

/// A new peer may take this long to send its first message.
const FIRST_MESSAGE: Nanos = Nanos::from_secs(1);

impl Node {
    /// A peer is alive and has a new connection.
    pub fn peer_up(&self, peer: &ReplicaId, now: Now, outbox: &mut impl Outbox) {
        // first, because the node may grant soon after it has a peer
        let send = |to: Option<&_>, bytes| outbox.send_records(to, bytes);
        self.exchange.peer_up(&self.records, peer, !self.standing().may_grant(), now.at, send);
        let mut cluster = self.cluster.lock();
        let place = cluster.meet(peer, now.at);
        cluster.links[place].is_dead = false;
        cluster.links[place].channel.resend();
        cluster.links[place].channel.hurry();
        self.finish_call(cluster, now, outbox);
    }

    /// The membership protocol considers a peer dead. It may come back.
    pub fn peer_dead(&self, peer: &ReplicaId, now: Now) {
        self.exchange.peer_down(peer);
        let mut cluster = self.cluster.lock();
        if let Some(place) = cluster.place(peer) {
            cluster.links[place].is_dead = true;
            cluster.links[place].channel.probe(now.at);
            cluster.links[place].channel.hurry();
        }
        self.publish(&cluster, now.at);
    }

    /// A peer's process has ended: it has left, or another process has replaced it.
    pub fn peer_ended(&self, peer: &ReplicaId, now: Now, outbox: &mut impl Outbox) {
        self.exchange.peer_down(peer);
        let mut cluster = self.cluster.lock();
        let link = cluster.place(peer).map(|place| cluster.links.remove(place)).or_else(|| cluster.gone.take(peer));
        let run = link.map_or_else(|| first_run(peer.incarnation), |link| link.run);
        cluster.membership.end(&peer.node, run, now.at);
        self.finish_call(cluster, now, outbox);
    }

    /// Sets whether this node still expects to meet other nodes. While it does, no member begins a new cluster.
    pub fn set_meeting(&self, meeting: bool, now: Now, outbox: &mut impl Outbox) {
        let mut cluster = self.cluster.lock();
        cluster.membership.set_meeting(meeting);
        self.finish_call(cluster, now, outbox);
    }

    /// Sets whether the node must not grant anything for now: its peers reject it, or it waits for a central store.
    pub fn set_suspended(&self, suspended: bool, now: Now) {
        let mut cluster = self.cluster.lock();
        if cluster.service != Service::Leaving {
            cluster.service = if suspended { Service::Suspended } else { Service::Serving };
        }
        self.publish(&cluster, now.at);
    }

    /// Stops granting for good. The node's run ends once the peers have all its counts, see [`Self::has_left`].
    pub fn leave(&self, now: Now, outbox: &mut impl Outbox) {
        let mut cluster = self.cluster.lock();
        cluster.service = Service::Leaving;
        self.publish(&cluster, now.at);
        self.report(&mut cluster, Urgency::Regular, now);
        self.finish_call(cluster, now, outbox);
    }

    /// Whether the process may end after [`Self::leave`]: all peers that can be reached have its counts, and know that
    /// its run has ended.
    #[must_use]
    pub fn has_left(&self, now: Instant) -> bool {
        let cluster = self.cluster.lock();
        let awaits = |link: &Link| link.channel.backlog() > 0 && cluster.expects(link, now);
        cluster.membership.has_left() && !cluster.links.iter().any(awaits)
    }

    /// Ends a call: does what has become due, sends all queued messages, and retries the waiting requests if the members
    /// or their slices have changed.
    pub(super) fn finish_call(&self, mut cluster: MutexGuard<'_, Cluster>, now: Now, outbox: &mut impl Outbox) {
        self.advance(&mut cluster, now);
        let has_changed = self.publish(&cluster, now.at) | std::mem::take(&mut cluster.must_retry);
        self.tend_leases(&mut cluster, now);
        let refunded = self.pass_refunds(&mut cluster, now);
        cluster.send_all(now, |to, bytes| outbox.send(to, bytes));
        self.unlock(cluster, now, outbox);
        if has_changed {
            self.retry_all(now, outbox);
        } else {
            self.retry_keys(&refunded, now, outbox);
        }
    }

    /// Takes all steps of joining, recounting and leaving that are due.
    pub(super) fn advance(&self, cluster: &mut Cluster, now: Now) {
        if !self.config.clustered {
            return;
        }
        self.join(cluster, now);
        loop {
            let is_synced = cluster.membership.preparation().is_some() && self.feed_all(cluster, now);
            match cluster.membership.advance(is_synced, now) {
                Some(Action::Prepare) => self.prepare(cluster, now.at),
                Some(Action::Step(step)) => self.take_step(cluster, &step),
                Some(Action::Settle) => {
                    let list = cluster.membership.list();
                    // a run that was ended for its silence may come back, and needs all slots to tell what is new
                    cluster.runs.settle(|run| list.has(&run.node, run.number), !list.has_silent(now.at), now.at);
                }
                Some(Action::Announce) => {}
                None => break,
            }
            // the counts that follow belong to the new status
            cluster.tell(now.at);
        }
        if cluster.membership.preparation().is_none() {
            self.feed_all(cluster, now);
        } else if !cluster.membership.has_share() && is_delayed(cluster, now.at) {
            cluster.membership.become_guest();
        }
        if cluster.service == Service::Leaving && !cluster.membership.has_left() && may_leave(cluster, now.at) {
            cluster.membership.leave(now.at);
        }
        cluster.tell(now.at);
    }

    /// Applies a step of a recount to all shards.
    pub(super) fn take_step(&self, cluster: &mut Cluster, step: &Step) {
        cluster.must_retry = true;
        let is_closing = step.change == Change::Close;
        if is_closing {
            // a closed slice has a smaller overdraft
            self.publish(cluster, step.at.at);
        }
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            if is_closing {
                // under the same lock, so that every grant is either reported now or made from a closed slice
                cluster.report_shard(&mut shard, Urgency::Regular, step.at);
                shard.needs_recount = false;
            }
            shard.take_step(step.clone());
        }
        if is_closing {
            cluster.end_report();
            cluster.refunds.iter_mut().for_each(Passing::forget_unplaced);
        } else if step.change == Change::Divide {
            self.divide_slots(cluster, step.at);
        }
    }

    /// Updates the state that decisions read. Returns whether a refused request may now get another decision.
    pub(super) fn publish(&self, cluster: &Cluster, now: Instant) -> bool {
        if !self.config.clustered {
            let standing = Standing { has_share: cluster.service != Service::Suspended, ..self.standing() };
            self.standing.store(standing.pack(), Relaxed);
            return false;
        }
        let (membership, count) = (&cluster.membership, |n: usize| u16::try_from(n).unwrap_or(u16::MAX));
        let live: Vec<usize> = cluster.live_members(now).map(|(place, _)| place).collect();
        let is_serving = cluster.service == Service::Serving && !self.exchange.holds_node();
        let is_guest = is_serving && !membership.has_share() && membership.division().is_some();
        let can_lend = |(_, peer): (_, &Peer)| membership.shares_division_with(peer) && peer.has_open_share();
        let standing = Standing {
            members: count(membership.members()).max(membership.table().map_or(0, |table| table.members)),
            silent: count((membership.members() - 1).saturating_sub(live.len())),
            has_dead: cluster.links.iter().any(|link| link.is_dead && link.peer(membership).is_some()),
            has_share: is_serving && membership.has_share(),
            is_guest,
            has_lender: is_guest && cluster.live_members(now).any(can_lend),
            is_recounting: !membership.is_settled(),
            is_closed: membership.is_closed(),
            trip_ms: cluster.longest_trip(live.into_iter()).as_millis_ceil().min(Standing::TRIP_MS_MAX) as u16,
        };
        let before = Standing::unpack(self.standing.swap(standing.pack(), Relaxed));
        self.heard_all.store(membership.heard_all().since_start().0, Relaxed);
        (before.is_guest, before.is_recounting) != (standing.is_guest, standing.is_recounting)
    }

    /// Announces the current list, with the digest of the ended runs that not all members may have.
    fn prepare(&self, cluster: &mut Cluster, now: Instant) {
        let list = cluster.membership.list();
        cluster.leasing.leases.adopt(|run| !list.has(&run.node, run.number));
        cluster.leasing.leases.pass_on(&cluster.hearing.unheard);
        let open = cluster.runs.progress(now).filter(|of| of.forgotten_in.is_none());
        let ended = open.filter(|of| !list.has(&of.run.node, of.run.number)).collect();
        let capacities = cluster.announced_capacities(&self.catalog.read());
        cluster.membership.prepare(ended, cluster.lineage.ancestors.clone(), capacities);
    }
}

/// Whether only silent members hold up the recount, and all others know of this node.
fn is_delayed(cluster: &Cluster, now: Instant) -> bool {
    // a new peer may be far away rather than silent
    let is_new = |link: &Link| link.channel.heard().is_none() && !link.is_dead && now.since(link.made) < FIRST_MESSAGE;
    cluster.live_members(now).count() + 1 < cluster.membership.members()
        && cluster.live_members(now).all(|(_, peer)| peer.agrees)
        && !cluster.links.iter().any(is_new)
}

/// Whether all members that can be reached have the counts of this node.
fn may_leave(cluster: &Cluster, now: Instant) -> bool {
    let is_awaited = |link: &&Link| link.peer(&cluster.membership).is_some() && cluster.expects(link, now);
    let has_all = |link: &Link| {
        let is_compared = cluster.membership.preparation().is_none_or(|(recount, _)| link.feed.compared == recount);
        let has_leases = cluster.leasing.leases.is_sent(link.feed.leases);
        is_compared && link.feed.is_complete() && has_leases && link.channel.backlog() == 0
    };
    cluster.membership.table().is_none() || cluster.links.iter().filter(is_awaited).all(has_all)
}
