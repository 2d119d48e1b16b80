//! The links and the membership of a node.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::counter::Slot;
use crate::gossip::Pace;
use crate::link::{Link, PATIENCE};
use crate::members::{List, Run, first_run, process_of};
use crate::share::{Share, WHOLE};
use crate::time::Nanos;
use crate::untouched::{KINDS, Untouched};
use crate::view::{PeerView, ReplicaId};
use crate::wire::{Item, MEMBERS_MAX};

/// The links and the membership of a node.
#[derive(Debug)]
pub struct Links {
    /// This node.
    pub me: ReplicaId,
    /// Its current run. It is later than the first run of its process if the node has rejoined.
    pub run: u64,
    /// Intervals and timeouts.
    pub pace: Pace,
    /// The current list of members.
    pub list: Arc<List>,
    /// Whether all members have confirmed the list, so that every share is as the list says.
    pub is_confirmed: bool,
    /// Whether the node has a share.
    pub has_share: bool,
    /// Whether it had one before the current list.
    pub had_share: bool,
    /// What it holds of keys without an entry.
    pub untouched: Untouched,
    /// Tokens of those keys that have no share. They fill the growth of its share or are handed over.
    pub gifts: [Share; KINDS],
    /// When the members last began to change.
    pub changed: Nanos,
    /// How many members there were when the share last grew.
    pub sharers: usize,
    /// Whether the node still expects to meet other nodes.
    pub meeting: bool,
    /// Since when the node has held back its confirmation of the list, see `handover.rs`. `None` once it is sent.
    pub withheld: Option<Nanos>,
    /// Whether it has told its peers its room under the current list.
    pub has_sent_room: bool,
    /// The list under which tokens were last handed over.
    pub served: Arc<List>,
    /// When this node last became the only member of its list. Without a share, it first has to look for other nodes.
    pub deserted: Option<Nanos>,
    /// Whether the node must not grant anything for now.
    pub is_suspended: bool,
    /// Whether it is leaving.
    pub leaving: bool,
    /// The links.
    pub all: Vec<Link>,
    slots: u32,
    /// When `Node::tick` was last called.
    pub ticked: Nanos,
    /// When all grants were last reported to peers.
    pub told_all: Nanos,
    /// When borrowed shares were last returned.
    pub returned: Nanos,
    /// Which shard is swept next, and when one was last swept.
    pub sweep: (usize, Nanos),
    /// Reports that not all peers have confirmed: when each was sent, and its last message to each peer.
    reports: VecDeque<(Nanos, Vec<(Slot, u64)>)>,
    /// How long each report took until all peers had confirmed it.
    pub converged: Vec<Nanos>,
}

impl Links {
    /// For a node that has met no other.
    pub fn new(me: ReplicaId, pace: Pace, clustered: bool) -> Self {
        let run = first_run(me.incarnation);
        let list = List::default().with(&me.node, Run { number: run, ended: false }, Nanos::ZERO);
        Self {
            run,
            me,
            pace,
            list: Arc::new(list),
            is_confirmed: !clustered,
            has_share: !clustered,
            had_share: !clustered,
            untouched: if clustered { Untouched::none() } else { Untouched::full(WHOLE) },
            gifts: [0; KINDS],
            changed: Nanos::ZERO,
            sharers: 1,
            withheld: None,
            has_sent_room: false,
            served: Arc::default(),
            meeting: clustered,
            deserted: None,
            is_suspended: false,
            leaving: false,
            all: Vec::new(),
            slots: 0,
            ticked: Nanos::ZERO,
            told_all: Nanos::ZERO,
            returned: Nanos::ZERO,
            sweep: (0, Nanos::ZERO),
            reports: VecDeque::new(),
            converged: Vec::new(),
        }
    }

    /// The index of the link to that process.
    pub fn place(&self, replica: &ReplicaId) -> Option<usize> {
        self.all.iter().position(|link| link.replica == *replica)
    }

    /// The same for a process that has made contact. Makes the link if there is none, and removes links to earlier
    /// processes of that node.
    pub fn meet(&mut self, replica: &ReplicaId, now: Nanos) -> usize {
        let place = self.place(replica).unwrap_or_else(|| {
            self.all.retain(|link| link.replica.node != replica.node || link.replica.incarnation > replica.incarnation);
            self.add(replica.clone(), first_run(replica.incarnation), now)
        });
        self.all[place].is_met = true;
        place
    }

    /// Makes links to members that only other nodes have met. Their messages wait for a connection.
    pub fn meet_members(&mut self, now: Nanos) {
        let (list, me) = (Arc::clone(&self.list), Arc::clone(&self.me.node));
        for (name, run) in list.members().filter(|(name, _)| **name != me) {
            let replica = ReplicaId { node: Arc::clone(name), incarnation: process_of(run) };
            // a later run may belong to any process of the node
            let is_first = run == first_run(replica.incarnation);
            if !self.all.iter().any(|link| link.replica == replica || !is_first && link.replica.node == *name) {
                self.all.retain(|link| link.is_met || link.replica.node != *name);
                self.add(replica, run, now);
            }
        }
    }

    fn add(&mut self, replica: ReplicaId, run: u64, now: Nanos) -> usize {
        self.slots += 1;
        self.all.push(Link::new(Slot(self.slots), replica, run, now));
        self.all.len() - 1
    }

    /// The process at `place` has begun another run. Removes a link that took another process for the owner of that
    /// run, and returns the new index of the process's own link.
    pub fn begin_run(&mut self, place: usize, run: u64) -> usize {
        self.all[place].begin_run(run);
        let (node, slot) = (Arc::clone(&self.all[place].replica.node), self.all[place].slot);
        self.all.retain(|link| link.is_met || link.replica.node != node || link.run > run);
        // the links are in the order of their slots
        self.all.partition_point(|link| link.slot < slot)
    }

    /// Sends the current list to each peer that lacks it and is not silent, and confirms it if that is due.
    pub fn send_missed_lists(&mut self, now: Nanos) {
        for link in self.all.iter_mut().filter(|link| !link.has_list && link.is_live(now, self.pace.stale_after)) {
            link.queue_list(&self.list, now);
            if self.withheld.is_none() {
                link.queue(&Item::Said { has_share: self.had_share, untouched: Vec::new() });
            }
        }
    }

    /// The share that the list gives this node.
    pub fn due_share(&self) -> Share {
        self.list.due_share(&self.me.node, self.run)
    }

    /// Whether the peer behind the link is a member.
    pub fn is_member(&self, link: &Link) -> bool {
        self.list.has(&link.replica.node, link.run)
    }

    /// The links to members.
    pub fn members_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.all.iter_mut().filter(|link| self.list.has(&link.replica.node, link.run))
    }

    /// Members that can exchange tokens with this node now, as indices of links.
    pub fn partners(&self, now: Nanos) -> Vec<usize> {
        let fits = |link: &Link| link.agrees && self.is_member(link) && link.is_live(now, self.pace.stale_after);
        (0..self.all.len()).filter(|place| fits(&self.all[*place])).collect()
    }

    /// Whether tokens may still move to or from the peer. A short silence does not rule that out.
    pub fn expects(&self, link: &Link, now: Nanos) -> bool {
        link.is_live(now, self.pace.stale_after) || !link.dead && now.since(link.heard) < PATIENCE
    }

    /// How many nodes may pass on tokens that no slice has room for. These are two rounds, because a node may have room
    /// only after the tokens have passed it.
    pub fn hops(&self) -> u16 {
        2 * self.list.members().count().min(MEMBERS_MAX) as u16
    }

    /// When the member that has been silent the longest sent its last message.
    pub fn heard_all(&self) -> Nanos {
        let heard = self.all.iter().filter(|link| self.is_member(link)).map(|link| link.heard);
        heard.min().unwrap_or(Nanos::MAX)
    }

    /// The next member in the order of names, as in a ring.
    pub fn next(&self, now: Nanos) -> Option<usize> {
        let name = |place: &usize| &self.all[*place].replica.node;
        let is_there = |place: &usize| self.is_member(&self.all[*place]) && self.expects(&self.all[*place], now);
        (0..self.all.len()).filter(is_there).min_by_key(|place| (name(place) <= &self.me.node, name(place)))
    }

    /// The number of members without a link or without a recent message.
    pub fn silent(&self, now: Nanos) -> usize {
        let others = self.list.members().filter(|(name, _)| **name != self.me.node);
        let is_heard = |name: &str, run: u64| {
            let link = self.all.iter().find(|link| *link.replica.node == *name && link.run == run);
            link.is_some_and(|link| link.is_live(now, self.pace.stale_after))
        };
        others.filter(|(name, run)| !is_heard(name, *run)).count()
    }

    /// Records that all counters were sent, and which messages the peers have to confirm.
    pub fn note_told(&mut self, now: Nanos) {
        let sent = self.all.iter().filter(|link| self.is_member(link)).map(|link| (link.slot, link.last())).collect();
        self.reports.push_back((now, sent));
        // a silent peer confirms nothing, so the list needs a limit
        self.reports.truncate(1000);
    }

    /// Removes the reports that all peers have confirmed, and records how long they took.
    pub fn note_confirmed(&mut self, now: Nanos) {
        while let Some((at, reports)) = self.reports.front() {
            let awaits = |(slot, number): &(Slot, u64)| {
                self.all.iter().any(|link| link.slot == *slot && self.is_member(link) && link.awaits(*number))
            };
            if reports.iter().any(awaits) {
                return;
            }
            self.converged.push(now.since(*at));
            self.reports.pop_front();
        }
    }

    /// The peers as this node sees them, without those that have ended.
    pub fn views(&self, now: Nanos) -> Vec<PeerView> {
        // the list drops an ended run after a day, but the link stays, because the process may still come back
        let is_there = |link: &&Link| {
            !self.list.has_ended(&link.replica.node, link.run) && !link.is_gone(&self.list, now, self.pace.stale_after)
        };
        self.all.iter().filter(is_there).map(|link| link.view(now, self.pace.stale_after)).collect()
    }
}
