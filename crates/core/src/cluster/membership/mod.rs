//! Tracks who the members are, and decides when their slices are made anew.
//!
//! Each node has a [`List`] of members. The list is a CRDT, so two versions of it merge without a vote. Every new list
//! begins a *recount* (`recount.rs`), which divides each key's remaining tokens among the members. That is so whether a
//! node has joined, left or crashed, or a partition has healed.
//!
//! While a member is dead, the others divide only the limits that continue, in a *takeover* (`takeover.rs`).
//!
//! A member is a *run*: one membership of a node, which ends when the node leaves, restarts or is forgotten. A node
//! has a table once it has copied the cluster's keys or has begun a cluster. The slices that one recount has made are
//! a *division*. See also the terms in `internals.rs`.
//!
//! This module knows nothing about keys or connections. It takes the [`MemberStatus`] of peers and the time, and returns what
//! the node has to do.

mod list;
mod meeting;
mod members;
mod recount;
mod silence;
mod status;
mod steadiness;
mod takeover;

use std::sync::Arc;

pub use self::list::{List, Listed, Listing, Run, RunState, first_run, process_of, run_after};
pub(crate) use self::meeting::Verdict;
pub(crate) use self::members::CachedPosition;
use self::members::Members;
pub(crate) use self::recount::Action;
pub use self::silence::Hearing;
pub use self::status::{Continuing, Lack, MemberStatus, Stage, TableId, TakeoverStatus};
use self::takeover::Takeover;
use crate::cluster::events::{EndCause, Event};
use crate::crdt::RunId;
use crate::escrow::portion::Portion;
use crate::model::limit::OnPartition;
use crate::model::time::{Instant, Nanos};

/// How far this node has come in joining and in the recount for the current list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The node has no table.
    Joining,
    /// The list has changed, and the node has yet to begin the recount with [`Membership::prepare`].
    Changed,
    /// The node waits until all members have the table and the list, and sends them the counts that they lack.
    Prepared,
    /// The node has sent each member the counts that it lacked. Since the given instant, the node waits until all
    /// members have done the same.
    Synced(Instant),
    /// The node has closed its slices, and waits until all members have closed theirs.
    Closed,
    /// The node has made its new slices, and waits until all members have made theirs.
    Divided,
    /// All members have divided.
    Settled,
    /// The node has left the cluster, so its run has ended.
    Left,
    /// The node has ended its run because a link is broken, see `silence.rs`.
    Out,
}

/// The state of a node's slices. A new list of members does not by itself change this state.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Slices {
    /// The node has no slices.
    None,
    /// The slices belong to the given division. They can exchange pieces with the slices of peers in the same division.
    Open(u64),
    /// The slices are closed for a recount, so they exchange no pieces.
    ///
    /// The recount will give the node `portion` in `division`. If it is still under way at the instant `widen`, the
    /// slices are widened, see `recount.rs`. `may_be_divided` is set once some member may have divided that recount.
    Closed { recount: u32, division: u64, portion: Arc<Portion>, widen: Instant, may_be_divided: bool },
}

/// A node's run, table and divisions. A peer needs these to interpret the node's messages, so a change of them is sent
/// without delay.
pub(crate) type Essentials = (u64, Option<TableId>, Option<u64>, Continuing);

/// Another member.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    /// The last status that the member's run has sent.
    pub status: MemberStatus,
    list: Arc<List>,
    /// Whether the member has the same list as this node.
    pub agrees: bool,
    /// When the member's run last sent a message. Before its first message, when it became a member.
    heard: Instant,
    /// Which members this member does not hear. `None` before its first status.
    hearing: Option<Arc<Hearing>>,
}

/// A node's membership.
#[derive(Debug)]
pub(crate) struct Membership {
    me: Arc<str>,
    list: Arc<List>,
    peers: Members,
    phase: Phase,
    slices: Slices,
    takeover: Takeover,
    /// The cluster's setting, if it has one.
    on_partition: Option<OnPartition>,
    /// The status that this node sends to its peers. [`Self::status`] fills in the stage, the division and the takeover.
    own: MemberStatus,
    /// When this run last got its slices from a recount. `None` if it has not yet.
    divided: Option<Instant>,
    /// Whether the node has divided, and has not settled a recount since.
    is_division_unsettled: bool,
    /// When a peer's process last ended, or the node became the only member.
    lost_peer: Option<Instant>,
    /// When the list last changed.
    listed: Instant,
    /// How long a silent member keeps its share.
    forget_after: Nanos,
    /// Since when a recount has been due. If a run has ended, the recount counts as due since that run's last message.
    recount_due: Option<Instant>,
    /// Since when this node has not heard some member that another node still hears.
    link_broken: Option<Instant>,
    /// The earliest time at which this node may rejoin after it has stepped out, see `silence.rs`.
    out_until: Instant,
    /// Set if this node may be on the smaller side of a partition.
    ///
    /// That is so after it has ended half of the members or more at once, or has begun a cluster without its last
    /// members. The values are the earlier number of members, and the time until which the others may come back with
    /// their counts.
    outnumbered: Option<(usize, Instant)>,
    /// Whether a recount has been requested, because some tokens are in no slice.
    wants_recount: bool,
    /// From when all members count as steady, see `steadiness.rs`.
    steady_from: Instant,
    /// From when this node counts as steady, after a pause of its own.
    own_steady_from: Instant,
    /// Changes with every change of the list or the status.
    version: u64,
    /// What the driver has yet to log.
    events: Vec<Event>,
}

impl Membership {
    /// Creates the membership of a process that has not met any other process.
    pub fn new(me: Arc<str>, incarnation: u64, forget_after: Nanos) -> Self {
        let run = first_run(incarnation);
        Self {
            list: Arc::new(List::default().with(&me, Run::member(run), Instant::START)),
            me,
            peers: Members::default(),
            phase: Phase::Joining,
            slices: Slices::None,
            takeover: Takeover::default(),
            on_partition: None,
            own: MemberStatus {
                run,
                is_discovering: true,
                closing_timeout: recount::CLOSING_TIMEOUT.as_millis_ceil(),
                ..MemberStatus::default()
            },
            divided: None,
            is_division_unsettled: false,
            lost_peer: None,
            listed: Instant::START,
            forget_after,
            recount_due: None,
            link_broken: None,
            out_until: Instant::START,
            outnumbered: None,
            wants_recount: false,
            steady_from: Instant::START,
            own_steady_from: Instant::START,
            version: 1,
            events: Vec::new(),
        }
    }

    pub const fn list(&self) -> &Arc<List> {
        &self.list
    }

    pub const fn run(&self) -> u64 {
        self.own.run
    }

    pub fn run_id(&self) -> RunId {
        RunId { node: Arc::clone(&self.me), number: self.own.run }
    }

    /// The number of members, this node included.
    pub fn members(&self) -> usize {
        self.peers.len() + 1
    }

    /// The node ids of the members, this node's first.
    pub fn names(&self) -> Vec<Arc<str>> {
        std::iter::once(&self.me).chain(self.peers.iter().map(|(node, _)| node)).cloned().collect()
    }

    /// Returns the other member with that node id and run number, if there is one. `place` caches the lookup.
    pub fn peer(&self, node: &str, place: &CachedPosition, run: u64) -> Option<&Peer> {
        self.peers.get_at(node, place).filter(|peer| peer.status.run == run)
    }

    /// Changes whenever [`Self::list`] or [`Self::status`] does.
    pub const fn version(&self) -> u64 {
        self.version
    }

    pub fn status(&self) -> MemberStatus {
        let stage = match self.phase {
            Phase::Joining | Phase::Changed | Phase::Left | Phase::Out => Stage::Absent,
            Phase::Prepared => Stage::Prepared,
            Phase::Synced(_) => Stage::Synced,
            Phase::Closed => Stage::Closed,
            Phase::Divided | Phase::Settled => Stage::Divided,
        };
        let takeover = Some(self.takeover.status);
        MemberStatus { stage, saved: self.announced_saved(), division: self.division(), takeover, ..self.own.clone() }
    }

    /// The part of this node's status that a peer must know to interpret this node's further messages.
    pub const fn essentials(&self) -> Essentials {
        (self.own.run, self.own.table, self.division(), self.continuing())
    }

    /// Returns the time since the list last changed, or `None` once the recount has gone beyond the prepare step.
    ///
    /// The caller uses this to put off announcing a list that is still changing. That is safe up to the prepare step,
    /// because it only delays the recount.
    pub fn announcing_for(&self, now: Instant) -> Option<Nanos> {
        matches!(self.phase, Phase::Joining | Phase::Changed | Phase::Prepared).then(|| now.since(self.listed))
    }

    /// The id of this node's table. `None` until the node has a table.
    pub const fn table(&self) -> Option<TableId> {
        self.own.table
    }

    /// Whether the peer has the same cluster's table as this node.
    pub fn shares_table_with(&self, peer: &Peer) -> bool {
        self.own.table.is_some_and(|own| peer.status.table.is_some_and(|theirs| theirs.cluster == own.cluster))
    }

    /// The division that this node's slices belong to, unless they are closed.
    pub const fn division(&self) -> Option<u64> {
        match self.slices {
            Slices::Open(division) => Some(division),
            Slices::None | Slices::Closed { .. } => None,
        }
    }

    /// The division whose slices pay for what this node grants now. While the slices are closed, this is the division
    /// that the recount will make.
    pub const fn paying_division(&self) -> Option<u64> {
        match self.slices {
            Slices::Open(division) | Slices::Closed { division, .. } => Some(division),
            Slices::None => None,
        }
    }

    /// Whether this node and the peer can exchange pieces.
    pub fn shares_division_with(&self, peer: &Peer) -> bool {
        self.division().is_some() && peer.status.division == self.division()
    }

    /// Whether a recount has given this run a share.
    pub const fn has_share(&self) -> bool {
        self.divided.is_some()
    }

    pub const fn is_closed(&self) -> bool {
        matches!(self.slices, Slices::Closed { .. })
    }

    /// Whether the recount for the current list has finished at all members.
    pub fn is_settled(&self) -> bool {
        self.phase == Phase::Settled
    }

    /// Whether this node's run has ended, because the node leaves or has stepped out.
    pub const fn has_left(&self) -> bool {
        matches!(self.phase, Phase::Left | Phase::Out)
    }

    /// Notes that a message has arrived from the run `run` of `node`.
    pub fn hear(&mut self, node: &str, place: &CachedPosition, run: u64, now: Instant) {
        if let Some(peer) = self.peers.get_mut_at(node, place).filter(|peer| peer.status.run == run) {
            peer.heard = now;
        }
    }

    /// Notes that this node has waited for a response from the run `run` of `node` only since `since`. The run's
    /// silence counts from then, even if its last message is older.
    pub fn await_response(&mut self, node: &str, place: &CachedPosition, run: u64, since: Instant) {
        if let Some(peer) = self.peers.get_mut_at(node, place).filter(|peer| peer.status.run == run) {
            peer.heard = peer.heard.max(since);
        }
    }

    /// When the member that has been silent the longest sent its last message. `Instant::NEVER` if there is no other
    /// member.
    pub fn heard_all(&self) -> Instant {
        self.peers.values().map(|peer| peer.heard).min().unwrap_or(Instant::NEVER)
    }

    /// Excludes `pause` from the peers' silence. This process was paused for that long, so it could not hear them.
    pub fn excuse_silence(&mut self, pause: Nanos) {
        for peer in self.peers.values_mut() {
            peer.heard = peer.heard.plus(pause);
        }
    }

    /// Ends the run of a process that has stopped without leaving the cluster.
    ///
    /// The run gets the state [`RunState::Silent`], because the node's next process may bring more of the run's counts
    /// in a snapshot.
    pub fn end(&mut self, node: &Arc<str>, number: u64, now: Instant) {
        if self.list.has(node, number) {
            self.note_event(Event::ended(node, number, EndCause::Gone));
        }
        self.end_as(node, Run { number, state: RunState::Silent }, now);
    }

    /// Lists `run` as [`RunState::Silent`], because its node may return with more counts of that run. Does nothing if
    /// the list already has a run of that node.
    pub fn note_absent(&mut self, run: &RunId, now: Instant) {
        if self.list.run(&run.node).is_none() {
            self.adopt(&List::default().with(&run.node, Run { number: run.number, state: RunState::Silent }, now), now);
        }
    }

    fn end_as(&mut self, node: &Arc<str>, run: Run, now: Instant) {
        self.lost_peer = Some(now);
        if self.list.has(node, run.number) {
            self.adopt(&List::default().with(node, run, now), now);
        }
    }

    /// Ends this node's run.
    ///
    /// The run is listed as [`RunState::Silent`] if the node `has_undelivered` reports, or is still joining and has saved
    /// counts that the cluster lacks. The node may then bring those counts later, like one that has crashed.
    pub fn leave(&mut self, has_undelivered: bool, now: Instant) {
        let has_counts_to_bring = has_undelivered || self.phase == Phase::Joining && self.own.saved > 0;
        let state = if has_counts_to_bring { RunState::Silent } else { RunState::Ended };
        self.phase = Phase::Left;
        self.drop_slices();
        self.end_as(&Arc::clone(&self.me), Run { number: self.own.run, state }, now);
    }

    /// Notes that this run has ended, and so has no share of any limit.
    fn drop_slices(&mut self) {
        self.slices = Slices::None;
        self.divided = None;
        self.takeover.end();
    }

    pub fn note_event(&mut self, event: Event) {
        self.events.push(event);
    }

    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Merges another list into this node's list. If the list changes, a recount begins.
    fn adopt(&mut self, other: &List, now: Instant) {
        if self.list.is_same(other, now) {
            return;
        }
        let list = self.list.merged(other, now);
        if !list.is_same(&self.list, now) {
            self.replace_list(list, now);
        }
    }

    fn replace_list(&mut self, list: List, now: Instant) {
        let ended = self.peers.remove(|node, peer| !list.has(node, peer.status.run));
        self.recount_due = ended.iter().map(|peer| peer.heard).chain([self.recount_due.unwrap_or(now)]).min();
        if let Slices::Closed { may_be_divided, .. } = &mut self.slices {
            // a run that has ended may have divided without a word to this node
            *may_be_divided |= !ended.is_empty();
        }

        for (node, run) in list.members().filter(|(node, _)| **node != self.me) {
            let peer = self.peers.get_or_add(node, || {
                let status = MemberStatus { run, is_discovering: true, ..MemberStatus::default() };
                Peer { status, list: Arc::default(), agrees: false, heard: now, hearing: None }
            });
            peer.agrees = peer.list.is_same(&list, now);
        }
        if self.members() == 1 {
            self.lost_peer = Some(now);
        }
        self.list = Arc::new(list);
        self.listed = now;
        if self.phase != Phase::Joining && !self.has_left() {
            self.phase = Phase::Changed;
        }
        self.version += 1;
    }
}
