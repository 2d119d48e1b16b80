//! Sends the queued messages, and takes in the headers and statuses of those that arrive.

use std::sync::Arc;

use super::feed::Feed;
use super::{PeerIndex, Peers, WATCHED_MEMBERS_MAX};
use crate::cluster::membership::{List, Listing, MemberStatus, Verdict};
use crate::cluster::view::ReplicaId;
use crate::cluster::wire::{Header, Item, Reports};
use crate::model::time::{Instant, Nanos, Now, WallNanos};

/// In a large cluster, a node announces a list once the list has stayed the same for this time multiplied by the number
/// of members. When many nodes start at once, every node would otherwise send every intermediate list to every other
/// node. Without that wait, 60 nodes on two cores are ready after 16 s instead of 13 s.
const CALM_PER_MEMBER: Nanos = Nanos::from_millis(5);

impl Peers {
    /// Sets how many milliseconds this node adds to its wall clock. [`Self::tell`] passes that on.
    pub const fn set_correction(&mut self, millis: i64) {
        self.correction = millis;
    }

    /// Queues whether this node bypasses its central store, for the peers that don't know it.
    pub fn tell_bypass(&mut self, is_bypassing: bool) {
        for link in &mut self.links {
            if link.told_bypass.replace(is_bypassing) != Some(is_bypassing) {
                link.queue(&Item::Bypass(is_bypassing));
            }
        }
    }

    /// Whether a live member bypasses its central store.
    pub fn has_bypass(&self, now: Instant) -> bool {
        self.live_members(now).any(|(peer, _)| self[peer].is_bypassing)
    }

    /// Queues this node's status for the peers that lack it. A silent peer that is not a member may be gone for good,
    /// so it only gets the latest status when it is heard again.
    pub fn tell(&mut self, now: Instant) {
        let membership = &self.membership;
        let members = self.membership.members();
        let is_calm = |time| members <= WATCHED_MEMBERS_MAX || time >= CALM_PER_MEMBER.times(members as u64);
        let may_wait = !membership.announcing_for(now).is_none_or(is_calm);
        for link in self.links.iter_mut().filter(|link| link.channel.is_live(now, self.pace.stale_after)) {
            // the clock correction goes first, because a joining peer needs the cluster's time before it asks for the
            // table
            link.tell_health(&self.hearing, self.correction);
        }
        for link in &mut self.links {
            if link.is_told(membership) {
                continue;
            }
            if may_wait && link.is_told_essentials(membership) {
                continue;
            }
            let is_live = link.channel.is_live(now, self.pace.stale_after);
            let may_be_gone = !is_live && link.has_told() && link.peer(membership).is_none();
            if !may_be_gone {
                link.tell(&self.membership, now);
            }
        }
    }

    /// Passes the queued messages and the probes that are due to `send`. With `only_urgent`, links that have only
    /// counts wait for the next tick. `now` has the wall clock of this machine.
    pub fn send(
        &mut self,
        only_urgent: bool,
        now: Now,
        reports: impl Fn(&Self, PeerIndex) -> Reports,
        mut send: impl FnMut(&ReplicaId, Vec<u8>),
    ) {
        let probing = self.probing();
        for peer in self.all() {
            if only_urgent && !self[peer].channel.is_due() {
                continue;
            }
            while self[peer].channel.has_next(now.at, probing) {
                let reports = reports(self, peer);
                let link = &mut self[peer];
                send(&link.replica, link.channel.next(reports, probing, now));
            }
        }
    }

    /// Processes the header of a message. Returns whether the message's items are the next ones to be processed. `now`
    /// has the wall clock of this machine.
    pub fn begin_message(&mut self, peer: PeerIndex, header: &Header, now: Now) -> bool {
        self[peer].channel.receive(header, now)
    }

    /// Notes that a message has been processed. Returns whether it comes from the run of the peer's last status.
    pub fn end_message(&mut self, peer: PeerIndex, header: &Header, now: Instant) -> bool {
        let probing = self.probing();
        let link = &mut self.links[peer.0];
        link.channel.respond_if_idle(now, probing);
        self.membership.hear(&link.replica.node, &link.place, header.reports.run, now);
        header.reports.run == link.run
    }

    /// Processes a peer's status, and its list of members if the list has changed. If the verdict requires this node's
    /// run to end, the caller must end the run, and then pass the status in again.
    pub fn handle_status(
        &mut self,
        peer: PeerIndex,
        listing: Option<Listing>,
        status: &MemberStatus,
        now: Instant,
    ) -> Verdict {
        let link = &mut self.links[peer.0];
        if link.run != status.run {
            link.run = status.run;
            link.feed = Feed::default();
        }
        if let Some(listing) = listing {
            link.list = Arc::new(List::of(listing, now));
        }
        link.is_out = link.list.has_ended(link.node(), link.run);
        let verdict = self.membership.receive(&link.replica.node, status, &link.list, now);
        match verdict {
            Verdict::Taken => self.membership.set_hearing(&link.replica.node, status.run, &link.hearing),
            Verdict::Outdated => link.tell(&self.membership, now),
            Verdict::Rejoin | Verdict::StepOut => {}
        }
        verdict
    }

    /// Begins a new run under `list`, see [`crate::cluster::membership::Membership::rejoin`]. Each link's [`Feed`] starts over,
    /// because the peers have no counts of the new run.
    pub fn rejoin(&mut self, list: &List, saved: WallNanos, now: Instant) {
        self.membership.rejoin(list, saved, now);
        for link in &mut self.links {
            link.feed = Feed::default();
        }
    }

    /// Whether all peers that may still respond have confirmed all items.
    pub fn have_confirmed(&self, now: Instant) -> bool {
        self.all().all(|peer| self[peer].backlog() == 0 || !self.expects(peer, now))
    }
}
