//! What a node knows of the other nodes. It is all behind one lock, which checks never take.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::NodeConfig;
use super::join_state::Joining;
use crate::amount::Amount;
use crate::clock::Clock;
use crate::counts::{Lineage, RunIndex, Runs};
use crate::decision::Decision;
use crate::gossip::Pace;
use crate::key::KeyId;
use crate::lease::{Queue, Registry};
use crate::limit::{LimitId, Rule, TallyId};
use crate::link::wire::{KeyItem, Refund, Reports};
use crate::link::{GoneLinks, Link, Probing};
use crate::membership::{Hearing, Membership, Peer};
use crate::time::{Instant, Nanos, Now, WallClock};
use crate::view::{PeerView, ReplicaId};

/// While a node leaves, it waits this long for a silent peer.
const LEAVING_PATIENCE: Nanos = Nanos::SECOND;
/// In a cluster of up to this many members, all probe each other all the time. So they notice a silence at once.
const WATCHED_MEMBERS_MAX: usize = 5;
/// In a larger cluster, a node at rest sends one probe in this time, to each peer in turn. The membership protocol
/// usually finds a silent peer sooner.
const PROBE_EVERY: Nanos = Nanos::from_millis(200);
/// In a larger cluster, a node announces a list once it has stayed the same for this long for each member. When many
/// nodes start at once, every node would otherwise send every intermediate list to every other.
const CALM_PER_MEMBER: Nanos = Nanos::from_millis(5);

/// The state of a node that is not about single keys.
#[derive(Debug)]
pub(super) struct Cluster {
    pub pace: Pace,
    pub membership: Membership,
    /// The links to processes that have made contact.
    pub links: Vec<Link>,
    /// The links to those that have vanished.
    pub gone: GoneLinks,
    /// What the peers are told of the members that this node does not hear.
    pub hearing: Arc<Hearing>,
    pub clock: Clock,
    pub runs: Runs,
    /// This node's run.
    pub own: RunIndex,
    /// The serial number of its last slot.
    pub serial: u32,
    /// Where the counts in the table come from.
    pub lineage: Lineage,
    /// The way to a table, until the node has one.
    pub joining: Option<Joining>,
    /// The parts of the restored snapshot with counts that the cluster may lack, each with its wall clock.
    pub unsent: Vec<(u64, Vec<u8>)>,
    /// Refunds that have yet to reach the slices.
    pub refunds: Vec<Passing>,
    /// The capacities of limits that searches have noticed, see `small.rs`.
    pub capacities: BTreeMap<LimitId, u64>,
    pub leasing: Leasing,
    pub service: Service,
    /// Whether the slices have changed since the waiting requests were last retried.
    pub must_retry: bool,
    pub timers: Timers,
    /// The report whose time of convergence is being measured: when it was sent, and its number.
    pub measured: Option<(Instant, u64)>,
    /// How long each such report took until all members had confirmed it.
    pub converged: Vec<Nanos>,
}

/// The leases at a node, and the requests that wait for one.
#[derive(Debug, Default)]
pub(super) struct Leasing {
    pub leases: Registry,
    pub queues: BTreeMap<KeyId, Queue>,
    /// The keys whose queues have to be served.
    pub changed: Vec<KeyId>,
    /// The final decisions on requests that have waited, by ticket.
    pub answers: Vec<(u64, Decision)>,
    /// The keys that this node has charged or refunded for a lease, with their rules and texts.
    pub booked: Vec<(KeyId, Arc<Rule>, Arc<str>)>,
    /// After a pause of the process, the peers' renewals may be unread until then.
    pub behind_until: Instant,
    /// How many leases have expired while this node was their keeper.
    pub expired: BTreeMap<TallyId, u64>,
}

/// A refund that is at this node.
#[derive(Debug)]
pub(super) struct Passing {
    pub key: KeyId,
    pub rule: Arc<Rule>,
    pub refund: Refund,
    pub since: Instant,
}

impl Passing {
    /// A recount divides these tokens, because they are counted.
    pub const fn forget_unplaced(&mut self) {
        self.refund.unplaced = Amount::ZERO;
    }
}

/// Whether a node may grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    Serving,
    /// Not for now, because its peers reject it.
    Suspended,
    /// Never again. Its run ends once the peers have its counts.
    Leaving,
}

/// When periodic work was last done.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timers {
    pub tick: Option<Now>,
    pub slow_report: Instant,
    pub full_report: Instant,
    pub returned: Instant,
    pub hearing: Instant,
    /// When the last sweep began.
    pub swept: Instant,
    /// The shard that a sweep under way has reached, and how many of its entries are left.
    pub sweep: Option<(usize, Option<usize>)>,
}

impl Cluster {
    /// For a node that has met no other.
    pub fn new(config: &NodeConfig) -> Self {
        let ReplicaId { node, incarnation } = config.replica.clone();
        let membership = Membership::new(node, incarnation, config.pace.forget_after);
        let mut runs = Runs::default();
        Self {
            pace: config.pace,
            own: runs.index(&membership.run_id()),
            membership,
            links: Vec::new(),
            gone: GoneLinks::default(),
            hearing: Arc::default(),
            clock: Clock::default(),
            runs,
            serial: 0,
            lineage: Lineage::default(),
            joining: config.clustered.then(Joining::default),
            unsent: Vec::new(),
            refunds: Vec::new(),
            capacities: BTreeMap::new(),
            leasing: Leasing::default(),
            service: Service::Serving,
            must_retry: false,
            timers: Timers::default(),
            measured: None,
            converged: Vec::new(),
        }
    }

    /// The index of the link to that process.
    pub fn place(&self, replica: &ReplicaId) -> Option<usize> {
        self.links.iter().position(|link| link.replica == *replica)
    }

    /// The index of the link to a process that has made contact. Makes the link if there is none, and removes links to
    /// earlier processes of that node.
    pub fn meet(&mut self, replica: &ReplicaId, now: Instant) -> usize {
        self.place(replica).unwrap_or_else(|| {
            self.links
                .retain(|link| link.replica.node != replica.node || link.replica.incarnation > replica.incarnation);
            self.links.push(self.gone.take(replica).unwrap_or_else(|| Link::new(replica.clone(), now)));
            self.links.len() - 1
        })
    }

    pub fn is_live(&self, link: &Link, now: Instant) -> bool {
        link.channel.is_live(now, self.pace.stale_after)
    }

    /// Whether the peer may still respond. A short silence does not rule that out.
    pub fn expects(&self, link: &Link, now: Instant) -> bool {
        let since = link.channel.awaited().unwrap_or(now);
        self.is_live(link, now) || !link.is_dead && now.since(since) < LEAVING_PATIENCE
    }

    /// The members that are not silent, with the indices of their links.
    pub fn live_members(&self, now: Instant) -> impl Iterator<Item = (usize, &Peer)> {
        let live = self.links.iter().enumerate().filter(move |(_, link)| self.is_live(link, now));
        live.filter_map(|(place, link)| Some((place, link.peer(&self.membership)?)))
    }

    /// Members that can exchange pieces with this node now, as indices of links.
    pub fn partners(&self, now: Instant) -> Vec<usize> {
        let partners = self.live_members(now).filter(|(_, peer)| self.membership.shares_division_with(peer));
        // a peer that confirms nothing would make its queue grow
        let has_room = |place: &usize| self.links[*place].channel.backlog() < 2 * self.backlog_max();
        partners.map(|(place, _)| place).filter(has_room).collect()
    }

    /// The next of these links in the order of names, as in a ring.
    pub fn next_of(&self, places: &[usize]) -> Option<usize> {
        let (me, name) = (self.membership.run_id().node, |place: usize| &self.links[place].replica.node);
        places.iter().copied().min_by_key(|place| (*name(*place) <= me, name(*place)))
    }

    /// The longest round trip of these links.
    pub fn longest_trip(&self, places: impl Iterator<Item = usize>) -> Nanos {
        places.filter_map(|place| self.links[place].channel.trip()).max().unwrap_or_default()
    }

    /// Whether the peer behind the link and this node take each other's counts.
    pub fn shares_counts(&self, link: &Link) -> bool {
        link.peer(&self.membership).is_some_and(|peer| self.membership.shares_table_with(peer))
    }

    /// How long a node remembers a reset before it begins to forget it. By then, every member has heard of it.
    pub const fn reset_stage(&self) -> Nanos {
        self.pace.forget_after.times(2)
    }

    /// Queues an item about a key.
    pub fn queue(&mut self, place: usize, key: KeyId, rule: &Arc<Rule>, about: KeyItem) {
        self.links[place].queue_for_key(key, rule, about, &self.runs);
    }

    /// Queues this node's status for the peers that lack it. A silent peer that is not a member may be gone for good,
    /// so it only receives the last one, when it is heard again.
    pub fn tell(&mut self, now: Instant) {
        let (membership, members) = (&self.membership, self.membership.members());
        let is_calm = |time| members <= WATCHED_MEMBERS_MAX || time >= CALM_PER_MEMBER.times(members as u64);
        let may_wait = !membership.announcing_for(now).is_none_or(is_calm);
        let is_due = |link: &&mut Link| !(link.is_told(membership) || may_wait && link.is_told_essentials(membership));
        for link in self.links.iter_mut().filter(|link| link.channel.is_live(now, self.pace.stale_after)) {
            // first, because a peer that joins needs the cluster's time before it asks for the table
            link.tell_health(&self.hearing, self.clock.correction_millis());
        }
        for link in self.links.iter_mut().filter(is_due) {
            let is_live = link.channel.is_live(now, self.pace.stale_after);
            if is_live || !link.has_told() || link.peer(&self.membership).is_some() {
                link.tell(&self.membership, now);
            }
        }
    }

    /// Passes all queued messages and the probes that are due to `send`.
    pub fn send_all(&mut self, now: Now, send: impl FnMut(&ReplicaId, Vec<u8>)) {
        self.send(|_| true, now, send);
    }

    /// Passes the messages that can't wait for the next tick to `send`. Counts can wait.
    pub fn send_due(&mut self, now: Now, send: impl FnMut(&ReplicaId, Vec<u8>)) {
        self.send(|link| link.channel.is_due(), now, send);
    }

    fn send(&mut self, is_wanted: impl Fn(&Link) -> bool, now: Now, mut send: impl FnMut(&ReplicaId, Vec<u8>)) {
        let (probing, now) = (self.probing(), self.clock.machine_time(now));
        for place in 0..self.links.len() {
            if !is_wanted(&self.links[place]) {
                continue;
            }
            while self.links[place].channel.has_next(now.at, probing) {
                let reports = self.reports_for(&self.links[place]);
                let link = &mut self.links[place];
                send(&link.replica, link.channel.next(reports, probing, now));
            }
        }
    }

    /// How often peers are probed.
    pub fn probing(&self) -> Probing {
        let (waiting, members) = (Nanos(self.pace.stale_after.0 / 4), self.membership.members());
        let in_turn = PROBE_EVERY.times(members as u64).max(waiting.times(2));
        Probing { waiting, resting: if members <= WATCHED_MEMBERS_MAX { waiting } else { in_turn } }
    }

    /// Counts the members as heard that owe this node no response, unless all are probed all the time.
    pub fn hear_resting(&mut self, now: Instant) {
        if !self.probing().is_constant() {
            let is_answered = |link: &&Link| link.channel.heard().is_some() && link.channel.awaited().is_none();
            for link in self.links.iter().filter(is_answered) {
                self.membership.hear(&link.replica.node, link.run, now);
            }
        }
    }

    fn reports_for(&self, link: &Link) -> Reports {
        let confirmed = self.shares_counts(link).then(|| (link.run, self.runs.complete_of(&link.run_id())));
        Reports { run: self.membership.run(), stable: self.runs.stable(self.own), confirmed }
    }

    /// The peers as this node sees them, without those that have ended.
    pub fn views(&self, now: Instant) -> Vec<PeerView> {
        let (list, stale_after) = (self.membership.list(), self.pace.stale_after);
        let own = self.timers.tick.map(|tick| WallClock::of(self.clock.machine_time(tick)));
        // the list drops an ended run after a day, but its process may still run
        let is_there = |link: &&Link| match link.peer(&self.membership) {
            Some(_) => true,
            None => !list.has_ended(&link.replica.node, link.run) && self.expects(link, now),
        };
        let view = |link: &Link| PeerView {
            item_kinds: link.item_kinds,
            clock_offset: link.channel.wall().zip(own).map(|(theirs, own)| theirs.ahead_of(own) as f64 / 1e9),
            ..link.channel.view(link.replica.clone(), now, stale_after, self.probing())
        };
        let mut views: Vec<PeerView> = self.links.iter().filter(is_there).map(view).collect();
        let me = self.membership.run_id().node;
        for (node, run) in list.members().filter(|(node, _)| **node != me) {
            if views.iter().all(|view| view.replica.node != *node) {
                // only other nodes have met this member
                let replica = ReplicaId { node: Arc::clone(node), incarnation: crate::membership::process_of(run) };
                views.push(view(&Link::new(replica, now)));
            }
        }
        views
    }
}
