//! The other nodes: who they are, who is silent, and the links to them.
//!
//! [`Peers`] has the [`Membership`], and a [`Link`] to each process that has made contact. A *link* is an ordered
//! stream of messages to one process, which outlasts broken connections. A message consists of items, see
//! [`crate::cluster::wire`]. Not every link leads to a member, and not every member has a link.
//!
//! Other parts of the core queue items on the links, and each call into the node ends by sending them. This module
//! knows nothing about the table of keys.
//!
//! Two things can show that a peer is gone. The peer is *silent* if it leaves a message unanswered. It is *dead* if the
//! driver's failure detector says so. For other words, see the terms in `internals.rs`.

mod channel;
mod feed;
mod gone;
mod link;
mod names;
mod resuming;
mod sharers;
mod silence;
#[cfg(test)]
pub mod tests;
mod traffic;

use std::ops::{Index, IndexMut};
use std::sync::Arc;

use self::channel::Probing;
pub use self::feed::{Flow, Gap, Wanted};
use self::gone::GoneLinks;
pub use self::link::Link;
use self::resuming::Resuming;
pub use self::sharers::Sharers;
use crate::cluster::clock::Votes;
use crate::cluster::events::{Event, Transfer};
use crate::cluster::membership::{Hearing, Membership, Peer, first_run, process_of};
use crate::cluster::summary::{ClusterSummary, Knowledge};
use crate::cluster::view::{PeerView, ReplicaId};
use crate::cluster::wire::Piece;
use crate::crdt::RunId;
use crate::model::limit::RuledKey;
use crate::model::pace::Pace;
use crate::model::time::{Instant, Nanos, WallClock};

/// While a node leaves, it waits this long for a silent peer.
const LEAVING_TIMEOUT: Nanos = Nanos::SECOND;
/// In a cluster of up to this many members, all probe each other all the time. So they notice a silence at once.
const WATCHED_MEMBERS_MAX: usize = 5;
/// In a larger cluster, an idle node sends one probe in this time, to each peer in turn. The failure detector usually
/// finds a silent peer sooner.
const PROBE_EVERY: Nanos = Nanos::from_millis(200);
/// A new peer may take this long to send its first message.
const FIRST_MESSAGE: Nanos = Nanos::from_secs(1);
/// The unconfirmed bytes that all links together may hold. A peer that exceeds its equal part of them gets no more
/// reports, and catches up from the table later.
const BACKLOGS_MAX: usize = 32 << 20;
/// Each peer may leave this many bytes unconfirmed, however large the cluster is.
const BACKLOG_MIN: usize = 2 << 20;

/// The position of a link in [`Peers`]. The index is valid until the current call into the node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIndex(usize);

/// One of the peers, with its link.
#[derive(Clone, Copy, Debug)]
pub struct PeerRef<'p> {
    pub peers: &'p Peers,
    pub index: PeerIndex,
}

/// The members, and the links to other processes.
#[derive(Debug)]
pub struct Peers {
    me: Arc<str>,
    pace: Pace,
    membership: Membership,
    links: Vec<Link>,
    /// The message numbers and other state that are kept of the links to vanished processes.
    gone: GoneLinks,
    /// The unheard members that this node names to its peers, and when they were last updated.
    hearing: Arc<Hearing>,
    hearing_updated: Instant,
    /// How many milliseconds this node adds to its wall clock to get the cluster's time. The peers are told this value.
    correction: i64,
    /// Set while this node is back from a pause, and waits for its peers.
    resuming: Option<Resuming>,
}

impl Index<PeerIndex> for Peers {
    type Output = Link;

    fn index(&self, peer: PeerIndex) -> &Link {
        &self.links[peer.0]
    }
}

impl IndexMut<PeerIndex> for Peers {
    fn index_mut(&mut self, peer: PeerIndex) -> &mut Link {
        &mut self.links[peer.0]
    }
}

impl Peers {
    /// Creates the state of a process that has not met any other process.
    pub fn new(me: &ReplicaId, pace: Pace) -> Self {
        Self {
            me: Arc::clone(&me.node),
            pace,
            membership: Membership::new(Arc::clone(&me.node), me.incarnation, pace.forget_after),
            links: Vec::new(),
            gone: GoneLinks::default(),
            hearing: Arc::default(),
            hearing_updated: Instant::START,
            correction: 0,
            resuming: None,
        }
    }

    /// The id of this node.
    pub fn me(&self) -> &str {
        &self.me
    }

    pub const fn pace(&self) -> Pace {
        self.pace
    }

    pub const fn membership(&self) -> &Membership {
        &self.membership
    }

    pub const fn membership_mut(&mut self) -> &mut Membership {
        &mut self.membership
    }

    /// Notes a piece for the driver's log. `direction` is [`Event::Lent`] or [`Event::Borrowed`].
    pub fn note_piece(&mut self, direction: fn(Transfer) -> Event, peer: PeerIndex, of: RuledKey<'_>, piece: &Piece) {
        let peer = self[peer].replica.clone();
        let transfer =
            Transfer { peer, key: of.key, rule: Arc::clone(of.rule), share: piece.share, tokens: piece.amount };
        self.membership.note_event(direction(transfer));
    }

    /// The indices of all links.
    pub fn all(&self) -> impl Iterator<Item = PeerIndex> + use<> {
        (0..self.links.len()).map(PeerIndex)
    }

    /// The link to that run.
    pub fn find_run(&self, run: &RunId) -> Option<PeerIndex> {
        self.links.iter().position(|link| link.is_run(&run.node, run.number)).map(PeerIndex)
    }

    /// The process that a run belongs to. Without a link to the run, the result is only a guess.
    pub fn process_of(&self, run: &RunId) -> ReplicaId {
        let guess = || ReplicaId { node: Arc::clone(&run.node), incarnation: process_of(run.number) };
        self.find_run(run).map_or_else(guess, |peer| self[peer].replica.clone())
    }

    fn find(&self, replica: &ReplicaId) -> Option<PeerIndex> {
        self.links.iter().position(|link| link.replica == *replica).map(PeerIndex)
    }

    /// Whether that process has sent a revision that this node has accepted.
    pub fn has_accepted(&self, replica: &ReplicaId) -> bool {
        self.find(replica).is_some_and(|peer| self[peer].revision.is_some())
    }

    /// The link to a process that has made contact. Makes the link if there is none, and removes the links to earlier
    /// processes of that node.
    pub fn meet(&mut self, replica: &ReplicaId, now: Instant) -> PeerIndex {
        if let Some(peer) = self.find(replica) {
            return peer;
        }
        let is_replaced = |other: &ReplicaId| other.node == replica.node && other.incarnation <= replica.incarnation;
        self.links.retain(|link| !is_replaced(&link.replica));
        self.links.push(self.gone.take(replica).unwrap_or_else(|| Link::new(replica.clone(), now)));
        PeerIndex(self.links.len() - 1)
    }

    /// Notes that a process has a new connection. Messages on the old one may be lost, so they are sent again.
    pub fn note_up(&mut self, replica: &ReplicaId, now: Instant) {
        let peer = self.meet(replica, now);
        if self[peer].is_dead {
            self[peer].is_dead = false;
            self[peer].returned = Some(now);
        }

        self[peer].channel.resend();
        self[peer].flush_soon();
    }

    /// Notes that the failure detector considers a process dead, and probes the process.
    pub fn note_dead(&mut self, replica: &ReplicaId, now: Instant) {
        if let Some(peer) = self.find(replica) {
            self[peer].is_dead = true;
            self[peer].channel.probe(now);
            self[peer].flush_soon();
        }
    }

    /// Removes the link to a process that has ended, and ends its run.
    pub fn note_ended(&mut self, replica: &ReplicaId, now: Instant) {
        let link = match self.find(replica) {
            Some(peer) => Some(self.links.remove(peer.0)),
            None => self.gone.take(replica),
        };
        let run = link.map_or_else(|| first_run(replica.incarnation), |link| link.run);
        self.membership.end(&replica.node, run, now);
    }

    /// The member at the other end of a link, if the peer is one.
    pub fn member(&self, peer: PeerIndex) -> Option<&Peer> {
        self[peer].peer(&self.membership)
    }

    /// Whether the peer has been heard, and is not silent. See `Channel::is_live`.
    pub fn is_live(&self, peer: PeerIndex, now: Instant) -> bool {
        self[peer].channel.is_live(now, self.pace.stale_after)
    }

    /// The time after which each live member has either responded to a message, or counts as silent.
    pub fn longest_response_timeout(&self, now: Instant) -> Nanos {
        let of_members =
            self.live_members(now).map(|(peer, _)| self[peer].channel.response_timeout(self.pace.stale_after));
        of_members.max().unwrap_or(self.pace.stale_after)
    }

    /// Whether the peer may still respond: it is live, or it is not considered dead and has owed a response for less
    /// than `LEAVING_TIMEOUT`.
    pub fn expects(&self, peer: PeerIndex, now: Instant) -> bool {
        let since = self[peer].channel.awaited().unwrap_or(now);
        let may_be_late = !self[peer].is_dead && now.since(since) < LEAVING_TIMEOUT;
        self.is_live(peer, now) || may_be_late
    }

    /// Whether some peer that may still respond has yet to send its list of members.
    pub fn awaits_a_list(&self, now: Instant) -> bool {
        self.all().any(|peer| self[peer].list.members().next().is_none() && self.expects(peer, now))
    }

    /// The members that are not silent.
    pub fn live_members(&self, now: Instant) -> impl Iterator<Item = (PeerIndex, &Peer)> {
        self.all().filter(move |peer| self.is_live(*peer, now)).filter_map(|peer| Some((peer, self.member(peer)?)))
    }

    /// Whether the peer is a member with the same cluster's table as this node. Only then do the two accept each
    /// other's counts.
    pub fn shares_counts(&self, peer: PeerIndex) -> bool {
        self.member(peer).is_some_and(|member| self.membership.shares_table_with(member))
    }

    /// Whether the peer's backlog has room for requests for tokens. Without this bound, the queue to a peer that
    /// confirms nothing would grow forever.
    pub fn has_room(&self, peer: PeerIndex) -> bool {
        self[peer].backlog() < 2 * self.backlog_max()
    }

    /// The number of unconfirmed bytes up to which a peer gets reports.
    pub fn backlog_max(&self) -> usize {
        (BACKLOGS_MAX / self.membership.members()).max(BACKLOG_MIN)
    }

    /// The peer in `peers` that follows this node when all names are sorted into a ring.
    pub fn next_of(&self, peers: &[PeerIndex]) -> Option<PeerIndex> {
        peers.iter().copied().min_by_key(|peer| (self[*peer].node() <= self.me(), self[*peer].node()))
    }

    /// The peers in `peers` whose node ids are in `names`.
    pub fn among(&self, peers: &[PeerIndex], names: &[&str]) -> Vec<PeerIndex> {
        peers.iter().copied().filter(|peer| names.contains(&self[*peer].node())).collect()
    }

    /// The longest round trip to one of these peers.
    pub fn longest_trip(&self, peers: impl Iterator<Item = PeerIndex>) -> Nanos {
        peers.filter_map(|peer| self[peer].trip()).max().unwrap_or_default()
    }

    /// Whether only silent members hold up the recount, and all other members have this node's list. False while a link
    /// is younger than `FIRST_MESSAGE`, and its peer is neither heard yet nor considered dead.
    pub fn is_recount_delayed(&self, now: Instant) -> bool {
        // a new peer may be far away rather than silent
        let is_new =
            |link: &Link| link.channel.heard().is_none() && !link.is_dead && now.since(link.made) < FIRST_MESSAGE;
        let has_silent_member = self.live_members(now).count() + 1 < self.membership.members();
        has_silent_member && self.live_members(now).all(|(_, member)| member.agrees) && !self.links.iter().any(is_new)
    }

    /// The time between two probes of a peer.
    fn probing(&self) -> Probing {
        let waiting = Nanos(self.pace.stale_after.0 / 4);
        let members = self.membership.members();
        let in_turn = PROBE_EVERY.times(members as u64).max(waiting.times(2));
        Probing { waiting, resting: if members <= WATCHED_MEMBERS_MAX { waiting } else { in_turn } }
    }

    /// Whether the cluster is so small that all members probe each other all the time.
    pub fn are_watched(&self) -> bool {
        self.probing().is_constant()
    }

    /// If nothing waits to be sent, returns the shortest interval between two probes. The next tick can wait for that
    /// long.
    pub fn idle_for(&self) -> Option<Nanos> {
        let is_idle = self.links.iter().all(|link| !link.channel.has_items() && !link.feed.has_walks());
        is_idle.then(|| self.probing().waiting)
    }

    /// Whether all links are [quiet](channel::Channel::is_quiet).
    pub fn are_quiet(&self, last_tick: Instant) -> bool {
        self.links.iter().all(|link| link.channel.is_quiet(last_tick))
    }

    /// Returns the number of nodes that may have granted more than their slices held, as the accuracy `bounded` allows.
    ///
    /// This is the number of members now or at the last division, whichever is larger.
    pub fn debtors(&self) -> u16 {
        let members = u16::try_from(self.membership.members()).unwrap_or(u16::MAX);
        members.max(self.membership.table().map_or(0, |table| table.members))
    }

    /// What a check needs to know of the cluster. Unless `is_serving` is true, the summary says that this node has no
    /// share and is no guest.
    pub fn summary(&self, is_serving: bool, knowledge: Knowledge, now: Instant) -> ClusterSummary {
        let membership = &self.membership;
        let live: Vec<PeerIndex> = self.live_members(now).map(|(peer, _)| peer).collect();
        let is_guest = is_serving && !membership.has_share() && membership.division().is_some();
        let can_lend = |(_, member): (_, &Peer)| membership.shares_division_with(member) && member.has_open_share();
        ClusterSummary {
            members: self.debtors(),
            silent: u16::try_from((membership.members() - 1).saturating_sub(live.len())).unwrap_or(u16::MAX),
            is_connecting: live.len() + 1 < membership.members() && self.are_silent_members_new(now),
            has_dead: self.has_dead_member(now),
            has_share: is_serving && membership.has_share(),
            is_guest,
            knowledge,
            has_lender: is_guest && self.live_members(now).any(can_lend),
            is_recounting: !membership.is_settled(),
            is_closed: membership.is_closed(),
            stale_after: ClusterSummary::time_units(self.pace.stale_after),
            gossip_interval: ClusterSummary::time_units(self.pace.interval),
            trip_ms: u16::try_from(self.longest_trip(live.into_iter()).as_millis_ceil()).unwrap_or(u16::MAX),
            on_partition: membership.on_partition(),
            ..ClusterSummary::default()
        }
    }

    /// Whether each silent member has just become known to this node, and has yet to send its first message.
    fn are_silent_members_new(&self, now: Instant) -> bool {
        let has_fallen_silent = |peer: PeerIndex| {
            let is_known = self[peer].is_dead || self[peer].channel.heard().is_some();
            is_known && self.member(peer).is_some() && !self.is_live(peer, now)
        };
        now.since(self.membership.heard_all()) < FIRST_MESSAGE && !self.all().any(has_fallen_silent)
    }

    /// The clocks of the other members, from which the cluster's time is derived. A silent member's clock is assumed to
    /// run on as before.
    pub fn votes(&self) -> Votes {
        let members = self.links.iter().filter_map(|link| Some((link, link.peer(&self.membership)?)));
        let mut hosts = members.clone().filter(|(_, member)| member.status.table.is_some()).peekable();
        if self.membership.table().is_some() || hosts.peek().is_none() {
            return Votes::Members(members.filter_map(|(link, _)| link.channel.wall()).collect());
        }
        let time = |link: &Link| Some(link.channel.wall()?.0.saturating_add(link.correction.saturating_mul(1_000_000)));
        Votes::Hosts(hosts.filter_map(|(link, _)| time(link)).map(WallClock).collect())
    }

    /// The peers as this node sees them, without the peers that have ended. `own` is the wall clock of this machine.
    pub fn views(&self, own: Option<WallClock>, now: Instant) -> Vec<PeerView> {
        let list = self.membership.list();
        // The list forgets an ended run after a day, but the run's process may still have a link. So a peer that is no
        // member is shown only while it may still respond.
        let may_join = |peer: PeerIndex| !list.has_ended(self[peer].node(), self[peer].run) && self.expects(peer, now);
        let is_there = |peer: &PeerIndex| self.member(*peer).is_some() || may_join(*peer);
        let view = |link: &Link| PeerView {
            revision: link.revision,
            clock_offset: link.channel.wall().zip(own).map(|(theirs, own)| theirs.ahead_of(own) as f64 / 1e9),
            ..link.channel.view(link.replica.clone(), now, self.pace.stale_after, self.probing())
        };
        let mut views: Vec<PeerView> = self.all().filter(is_there).map(|peer| view(&self[peer])).collect();
        let all_met = self.all().filter(|peer| self.member(*peer).is_some()).count() + 1 == self.membership.members();
        if all_met {
            return views;
        }
        for (node, run) in list.members().filter(|(node, _)| **node != self.me) {
            if views.iter().all(|view| view.replica.node != *node) {
                // This node has no link to the member, and knows it only from other nodes' lists.
                let replica = ReplicaId { node: Arc::clone(node), incarnation: process_of(run) };
                views.push(view(&Link::new(replica, now)));
            }
        }
        views
    }
}
