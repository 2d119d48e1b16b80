//! The recount, which makes all slices anew from the counts. With `n` members, it has three steps:
//!
//! 1. **Prepare.** A node that has the table announces the list. It keeps granting, and sends each member the counts
//!    that the member lacks. It is then synced. A silent member only delays this step.
//! 2. **Close.** Once all members have done so, the node keeps `1/n` of each slice, and sends its unreported counts.
//! 3. **Divide.** Once all members have closed, each slice becomes `1/n` of the key's level, less what the node has
//!    granted since it closed. The recount is *settled* once all have divided.
//!
//! Every member closes before any member divides. So all members divide a level that includes every grant of the old
//! slices. A closed slice grants at most `1/n` of the tokens that are really left, which is no more than the division
//! will give it.
//!
//! A limit with fewer tokens than members is divided among only a few of them. For such a limit, a node's share of the
//! key takes the place of `1/n`, see [`Portion`].
//!
//! If a member fails between steps 2 and 3, the others would stay closed until that member is forgotten. So each node
//! has a timeout for closing, `MemberStatus::closing_timeout`. A node that exceeds it does not close, but begins another
//! round of the recount. Once the longest timeout has passed, no member can still close. The closed slices are then
//! widened: each gets its share back, up to the share that the recount would give it.
//!
//! A new round can follow a close, so that a node closes twice without a division. If no other member has divided either,
//! the slices still hold at most `1/n` of the tokens that are really left. The second close then cuts nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{MemberStatus, Membership, Peer, Phase, Slices, Stage};
use crate::cluster::events::Event;
use crate::crdt::{Ancestor, Progress};
use crate::escrow::portion::Portion;
use crate::escrow::{Reopened, Scope, Step, StepKind};
use crate::model::key::fnv;
use crate::model::limit::LimitId;
use crate::model::time::{Instant, Nanos, Now};

/// A node's initial timeout for closing, see [`MemberStatus::closing_timeout`]. The node doubles it after each
/// round in which it could not close in time.
pub(super) const CLOSING_TIMEOUT: Nanos = Nanos::SECOND;
const CLOSING_TIMEOUT_MAX: Nanos = Nanos::from_secs(64);
/// The shortest time from the end of a recount to one that [`Membership::request_recount`] has asked for.
pub(super) const RECOUNT_PAUSE: Nanos = Nanos::from_secs(2);

/// What a node has to do.
#[derive(Clone, Debug)]
pub enum Action {
    /// Call [`Membership::prepare`].
    Prepare,
    /// Apply this step to all slices. If it closes them, report all counts before the step.
    Step(Step),
    /// Note that the recount has finished, so that all members have all reports of the runs that have ended.
    Settle,
    /// Send the node's new status to the peers. Nothing else has changed.
    Announce,
}

impl Membership {
    /// Takes the next step that is due. `is_synced` says whether every member has been sent all that it lacked.
    pub fn advance(&mut self, is_synced: bool, now: Now) -> Option<Action> {
        let action = match self.phase {
            Phase::Changed => Action::Prepare,
            Phase::Prepared if is_synced && self.have_all(Stage::Prepared) && !self.puts_off_recount(now.at) => {
                self.phase = Phase::Synced(now.at);
                self.note_step("counts sent");
                Action::Announce
            }
            Phase::Synced(since) if is_synced && self.have_all(Stage::Synced) => self.close(since, now),
            Phase::Closed if self.have_all(Stage::Closed) => self.divide(now),
            Phase::Divided if self.have_all(Stage::Divided) => {
                self.phase = Phase::Settled;
                self.note_step("settled");
                self.is_division_unsettled = false;
                return Some(Action::Settle);
            }
            Phase::Settled if self.is_requested_recount_due(now.at) => self.begin_round(now.at),
            _ => return self.widen(now),
        };
        self.version += 1;
        Some(action)
    }

    fn note_step(&mut self, step: &'static str) {
        self.note_event(Event::Recount { step, number: self.own.recount, members: self.members() });
    }

    fn is_requested_recount_due(&self, now: Instant) -> bool {
        self.wants_recount && self.divided.is_some_and(|at| now.since(at) >= RECOUNT_PAUSE)
    }

    /// Begins the recount for the current list.
    ///
    /// The arguments become the fields of the same names in this node's [`MemberStatus`].
    pub fn prepare(&mut self, ended: Vec<Progress>, ancestors: Vec<Ancestor>, capacities: Vec<(LimitId, u64)>) {
        debug_assert_eq!(self.phase, Phase::Changed);
        self.own.ended = ended;
        self.own.ancestors = ancestors;
        self.phase = Phase::Prepared;
        self.own.capacities = capacities;
        self.own.recount += 1;
        self.note_step("prepared");
    }

    /// Returns this node's number for the current recount, and its [`MemberStatus::ended`]. `None` unless the node has
    /// prepared and has yet to close.
    pub fn preparation(&self) -> Option<(u32, &[Progress])> {
        matches!(self.phase, Phase::Prepared | Phase::Synced(_)).then_some((self.own.recount, &self.own.ended))
    }

    /// Whether the peer has this node's list and table, and has reached `stage`.
    pub fn has_reached(&self, peer: &Peer, stage: Stage) -> bool {
        peer.agrees && peer.status.stage >= stage && self.shares_table_with(peer)
    }

    fn have_all(&self, stage: Stage) -> bool {
        self.peers.values().all(|peer| self.has_reached(peer, stage))
    }

    /// This node's number for the current recount, if the peer has closed for it and this node has yet to divide.
    pub fn closed_for(&self, peer: &Peer) -> Option<u32> {
        let is_under_way = matches!(self.phase, Phase::Prepared | Phase::Synced(_) | Phase::Closed);
        (is_under_way && self.has_reached(peer, Stage::Closed)).then_some(self.own.recount)
    }

    /// Whether this node has divided, and has not settled since. That stays so if a new list interrupts the recount.
    pub const fn is_division_unsettled(&self) -> bool {
        self.is_division_unsettled
    }

    /// Whether the peer may have settled the current recount, while this node still waits for another member.
    pub fn may_have_settled_first(&self, peer: &Peer) -> bool {
        self.phase == Phase::Divided && self.has_reached(peer, Stage::Divided)
    }

    /// Asks for a recount, because some tokens are in no slice.
    ///
    /// It begins once the last recount has settled, and `RECOUNT_PAUSE` has passed since this node divided. Any recount
    /// that closes the slices before then fulfills the request.
    pub const fn request_recount(&mut self) {
        self.wants_recount = true;
    }

    /// Makes this node a *guest* while a silent member delays the recount.
    ///
    /// A guest has the table but no share. It adopts a peer's division, so that it can borrow pieces from the members
    /// in that division.
    pub fn become_guest(&mut self) {
        if self.slices == Slices::None && self.preparation().is_some() {
            let hosts = self.peers.values().filter(|peer| self.has_reached(peer, Stage::Prepared));
            if let Some(division) = hosts.filter_map(|peer| peer.status.division).next() {
                self.slices = Slices::Open(division);
                self.version += 1;
            }
        }
    }

    /// Makes all members begin a new recount at once, even if one is under way.
    pub fn restart_recount(&mut self, now: Instant) {
        self.replace_list(self.list.next_round(), now);
    }

    fn begin_round(&mut self, now: Instant) -> Action {
        self.restart_recount(now);
        Action::Prepare
    }

    fn close(&mut self, synced: Instant, now: Now) -> Action {
        let timeout = Nanos::from_millis(self.own.closing_timeout);
        if now.at.since(synced) > timeout && self.slices != Slices::None {
            self.own.closing_timeout = timeout.times(2).min(CLOSING_TIMEOUT_MAX).as_millis_ceil();
            return self.begin_round(now.at);
        }
        let longest =
            Nanos::from_millis(self.peers.values().map(|peer| peer.status.closing_timeout).max().unwrap_or(0));
        // The node waits a quarter longer than the longest timeout. That allows for clocks that differ in speed, and
        // for the time that closing takes.
        let widen = now.at.plus(longest).plus(Nanos(longest.0 / 4));
        let recount = self.own.recount;
        let portion = self.portion();
        let change = self.kind_of_close(&portion);
        let division = self.next_division();

        self.slices = Slices::Closed { recount, division, portion: Arc::clone(&portion), widen, may_be_divided: false };
        self.phase = Phase::Closed;
        self.note_step("closed");
        self.wants_recount = false;
        self.takeover.end();
        Action::Step(Step { change, portion, recount, scope: Scope::All, at: now })
    }

    /// How the slices have to be closed for a recount that gives this node `next`.
    ///
    /// All members are synced, and statuses arrive in order. So this node knows if one has divided an earlier round.
    fn kind_of_close(&self, next: &Arc<Portion>) -> StepKind {
        match &self.slices {
            Slices::Closed { portion, widen, may_be_divided: false, .. } if portion == next => {
                let by_takeover = self.taken_over_with().map(|_| Scope::Continuing(self.on_partition));
                StepKind::CloseAgain(Reopened { by_widening: *widen == Instant::NEVER, by_takeover })
            }
            _ => StepKind::Close,
        }
    }

    /// Notes if a peer's status shows that the recount for which this node has closed is divided.
    pub(super) fn note_division_of(&mut self, status: &MemberStatus) {
        if let Slices::Closed { division, may_be_divided, .. } = &mut self.slices {
            *may_be_divided |= status.division == Some(*division);
        }
    }

    /// The portion of each key that the current list gives this node. All members must have prepared under that list.
    fn portion(&self) -> Arc<Portion> {
        debug_assert!(self.have_all(Stage::Prepared));
        self.portion_among(self.peers.iter())
    }

    /// This node's portion of each key, if it shares the limits with these `peers`.
    pub(super) fn portion_among<'a>(
        &self,
        peers: impl Iterator<Item = (&'a Arc<str>, &'a Peer)> + Clone,
    ) -> Arc<Portion> {
        let mut largest = BTreeMap::new();
        let statuses = peers.clone().map(|(_, peer)| &peer.status).chain([&self.own]);
        for (limit, capacity) in statuses.flat_map(|status| &status.capacities) {
            largest.entry(*limit).and_modify(|known| *known = *capacity.max(known)).or_insert(*capacity);
        }
        let mut names: Vec<Arc<str>> = peers.map(|(node, _)| Arc::clone(node)).collect();
        let own = names.partition_point(|name| *name < self.me);
        names.insert(own, Arc::clone(&self.me));
        Arc::new(Portion::new(names, own, largest))
    }

    fn widen(&mut self, now: Now) -> Option<Action> {
        // the slices of a takeover are not closed for this recount
        let scope = if self.taken_over_with().is_some() { Scope::Others(self.on_partition) } else { Scope::All };
        let Slices::Closed { recount, portion, widen, .. } = &mut self.slices else { return None };
        if now.at < *widen {
            return None;
        }
        *widen = Instant::NEVER;
        let step = Step { change: StepKind::Widen, portion: Arc::clone(portion), recount: *recount, scope, at: now };
        self.note_step("widened");
        Some(Action::Step(step))
    }

    /// The number of the division under the current list. All members compute the same number once they have prepared,
    /// and each recount has a different number.
    fn next_division(&self) -> u64 {
        let marks = self.peers.iter().map(|(node, peer)| mark(node, peer.status.run, peer.status.recount));
        marks.fold(mark(&self.me, self.own.run, self.own.recount), u64::wrapping_add)
    }

    fn divide(&mut self, now: Now) -> Action {
        debug_assert!(self.have_all(Stage::Closed), "every member closes before any member divides");
        debug_assert!(matches!(self.slices, Slices::Closed { recount, .. } if recount == self.own.recount));
        let division = self.next_division();
        self.phase = Phase::Divided;
        self.note_step("divided");
        self.slices = Slices::Open(division);
        self.divided = Some(now.at);
        self.recount_due = None;
        self.is_division_unsettled = true;
        let members = u16::try_from(self.members()).unwrap_or(u16::MAX);
        if let Some(table) = &mut self.own.table {
            table.members = members;
        }
        self.own.closing_timeout = CLOSING_TIMEOUT.as_millis_ceil();
        self.own.ended = Vec::new();
        self.takeover.has_overlapped = false;

        let recount = self.own.recount;
        Action::Step(Step { change: StepKind::Divide, portion: self.portion(), recount, scope: Scope::All, at: now })
    }
}

/// One run's part of the number of a division. `round` tells its divisions apart.
pub(super) fn mark(node: &str, run: u64, round: u32) -> u64 {
    let hash = fnv(0, node.bytes().chain(run.to_le_bytes()).chain(round.to_le_bytes()));
    (hash ^ hash >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9)
}
