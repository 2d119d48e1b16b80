//! The takeover, in which the living members divide the limits that continue among themselves.
//!
//! No recount can finish while a member is dead, so its share would be out of reach. A takeover is a small recount
//! without that member. It leaves the list of members, and the slices of all other limits, as they are.
//!
//! 1. **Propose.** A node that takes a member for dead announces which members are living. It keeps granting.
//! 2. **Agree.** Once all living members propose the same, and the node has sent them the counts that they lack, it
//!    announces the number of the new division. So there is no takeover while one of them still hears the missing member.
//! 3. **Close.** Once all have agreed, the node empties its slices and reports its grants. Requests wait meanwhile.
//! 4. **Divide.** Once all have closed, each slice becomes an equal part of the key's level.
//!
//! Pieces then move only between the members of that division. Any change of the living members leads to another
//! takeover. When all members are back and steady (`steadiness.rs`), an ordinary recount makes all slices anew.

use std::sync::Arc;

use super::recount::{CLOSING_TIMEOUT, RECOUNT_PAUSE, mark};
use super::status::{Continuing, TakeoverStatus};
use super::{Action, Membership, Peer, Phase};
use crate::cluster::events::Event;
use crate::crdt::RunId;
use crate::escrow::portion::Portion;
use crate::escrow::{Scope, Step};
use crate::model::limit::{OnPartition, Rule};
use crate::model::time::{Instant, Now};

/// A node's part in the takeovers since the last recount.
#[derive(Debug, Default)]
pub(super) struct Takeover {
    /// What the node tells its peers.
    pub status: TakeoverStatus,
    /// The other members that were living when the node last closed.
    living: Vec<RunId>,
    /// The portion that the node gets among those that take part.
    portion: Arc<Portion>,
    /// When the node last closed.
    closed_at: Instant,
    /// See [`Membership::has_overlapped`].
    pub has_overlapped: bool,
}

impl Takeover {
    /// Ends the takeover, because a recount closes all slices or the run ends.
    pub fn end(&mut self) {
        self.status = TakeoverStatus { proposals: self.status.proposals.wrapping_add(1), ..TakeoverStatus::default() };
    }
}

impl Peer {
    fn takeover(&self) -> TakeoverStatus {
        self.status.takeover.unwrap_or_default()
    }

    /// Whether the peer takes some member for dead.
    pub fn proposes_takeover(&self) -> bool {
        self.takeover().proposal.is_some()
    }
}

impl Membership {
    /// The cluster's setting, which decides which limits continue.
    pub const fn on_partition(&self) -> Option<OnPartition> {
        self.on_partition
    }

    pub const fn set_on_partition(&mut self, default: OnPartition) {
        self.on_partition = Some(default);
    }

    /// Whether a takeover applies to the keys under `rule`.
    pub fn continues(&self, rule: &Rule) -> bool {
        rule.continues(self.on_partition)
    }

    /// The state of this node's slices of the limits that continue.
    pub const fn continuing(&self) -> Continuing {
        self.takeover.status.slices
    }

    /// The other members of the takeover from which those slices come. `None` if they come from a recount.
    pub fn taken_over_with(&self) -> Option<&[RunId]> {
        (self.continuing() != Continuing::Recounted).then_some(&self.takeover.living)
    }

    /// Whether this node and the peer can exchange pieces of the limits that continue.
    pub fn shares_continuing_with(&self, peer: &Peer) -> bool {
        match (self.continuing(), peer.takeover().slices) {
            (Continuing::Recounted, Continuing::Recounted) => self.shares_division_with(peer),
            (Continuing::Divided(own), Continuing::Divided(theirs)) => own == theirs,
            _ => false,
        }
    }

    /// Whether the peer has divided the takeover for which this node is still closed.
    pub fn has_taken_over_first(&self, peer: &Peer) -> bool {
        matches!(self.continuing(), Continuing::Closed(own) if peer.takeover().slices == Continuing::Divided(own))
    }

    /// Whether this node and the peer may hold the same tokens, because one of them has taken over without the other.
    pub fn overlaps_with(&self, peer: &Peer) -> bool {
        match (self.continuing(), peer.takeover().slices) {
            (Continuing::Divided(own), Continuing::Divided(theirs)) => own != theirs,
            (Continuing::Divided(_), Continuing::Recounted) => peer.has_open_share(),
            (Continuing::Recounted, Continuing::Divided(_)) => self.has_share() && !self.is_closed(),
            _ => false,
        }
    }

    /// Whether two members have taken over without each other, as the sides of a partition do. Each side refills the whole
    /// limit until the next recount.
    pub(super) fn has_rival_takeovers(&self) -> bool {
        let all = self.peers.values().map(|peer| peer.takeover().slices).chain([self.continuing()]);
        let mut divided = all.filter(|slices| matches!(slices, Continuing::Divided(_)));
        divided.next().is_some_and(|first| divided.any(|other| other != first))
    }

    /// Whether a living member has overlapped with this node since the slices that continue were last divided. Only the
    /// level then keeps this node from granting what that member has granted.
    pub const fn has_overlapped(&self) -> bool {
        self.takeover.has_overlapped
    }

    /// Takes the next step of a takeover that is due. The members in `behind` have yet to be sent some counts.
    pub fn advance_takeover(&mut self, dead: &[RunId], behind: &[RunId], now: Now) -> Option<Action> {
        if self.own.table.is_none() || self.has_left() {
            return None;
        }

        let is_overlap = |(node, peer): (&Arc<str>, &Peer)| self.overlaps_with(peer) && !lists(dead, node);
        self.takeover.has_overlapped |= self.peers.iter().any(is_overlap);
        self.watch_steadiness(dead, now.at);

        let before = self.takeover.status;
        self.propose(dead, now.at);
        let may_agree = self.may_agree(dead, behind, now.at);
        if may_agree && self.must_restart_recount(now.at) {
            self.restart_recount(now.at);
            return Some(Action::Prepare);
        }

        self.takeover.status.agreed = may_agree.then(|| self.next_takeover(dead));
        let step = self.divide_if_all_closed(now).or_else(|| self.close_if_all_agreed(dead, now));
        let may_recount = self.are_all_steady(now.at) || dead.is_empty() && self.has_rival_takeovers();
        if may_recount && self.continuing() != Continuing::Recounted {
            self.request_recount();
        }

        if self.takeover.status == before {
            return None;
        }
        self.version += 1;
        Some(step.map_or(Action::Announce, Action::Step))
    }

    /// Whether a new round of the recount has to precede the next takeover.
    ///
    /// A recount that has closed must never divide afterwards, because its peers assume that closed slices grant little.
    /// And a requested recount can't finish now. Its new round makes the living members take over again instead.
    fn must_restart_recount(&mut self, now: Instant) -> bool {
        let has_divided = matches!(self.continuing(), Continuing::Divided(_));
        let may_repeat = has_divided && now.since(self.takeover.closed_at) >= RECOUNT_PAUSE;
        self.phase == Phase::Closed || may_repeat && std::mem::take(&mut self.wants_recount)
    }

    /// Announces which members are living, if some are `dead`.
    ///
    /// During a recount, the node first waits until no peer hears those members. When many nodes start at once, they take
    /// busy peers for dead all the time. Each proposal would go to all of them, and make them busier.
    fn propose(&mut self, dead: &[RunId], now: Instant) {
        let is_doubtful =
            !self.is_settled() && dead.iter().any(|run| self.is_heard_elsewhere(&run.node, run.number, now));
        let proposal = (!dead.is_empty() && !is_doubtful).then(|| self.hash_living(dead, |_| 0, 0));

        let status = &mut self.takeover.status;
        if status.proposal != proposal {
            status.proposal = proposal;
            status.proposals = status.proposals.wrapping_add(1);
        }
    }

    /// Whether all living members propose the same as this node, and have been sent all counts.
    fn may_agree(&self, dead: &[RunId], behind: &[RunId], now: Instant) -> bool {
        let proposal = self.takeover.status.proposal;
        let is_ready = |(node, peer): (&Arc<str>, &Peer)| peer.takeover().proposal == proposal && !lists(behind, node);
        proposal.is_some() && self.living(dead).all(is_ready) && !self.has_witness(dead, now)
    }

    fn close_if_all_agreed(&mut self, dead: &[RunId], now: Now) -> Option<Step> {
        let division = self.takeover.status.agreed?;
        let has_closed = self.continuing().takeover() == Some(division);
        let have_all_agreed = self.living(dead).all(|(_, peer)| peer.takeover().agreed == Some(division));
        (have_all_agreed && !has_closed).then(|| self.close_continuing(division, dead, now))
    }

    /// The other members that are not dead, and can take part in a takeover.
    fn living<'a>(&'a self, dead: &'a [RunId]) -> impl Iterator<Item = (&'a Arc<str>, &'a Peer)> + Clone {
        self.peers.iter().filter(move |(node, peer)| self.can_take_part(peer) && !lists(dead, node))
    }

    fn can_take_part(&self, peer: &Peer) -> bool {
        self.shares_table_with(peer) && peer.status.takeover.is_some()
    }

    /// Whether a member that can't propose anything, such as a joining one, may still hear one of the `dead`.
    fn has_witness(&self, dead: &[RunId], now: Instant) -> bool {
        let others = self.peers.iter().filter(|(node, peer)| !self.can_take_part(peer) && !lists(dead, node));
        let mut heard = others.filter(|(_, peer)| self.is_heard(peer, now));
        heard.any(|(_, peer)| !peer.has_sent_list() || dead.iter().any(|run| peer.hears(&run.node, run.number)))
    }

    /// A hash of this run and those of the living members, each with a number. It is the same at all these members.
    fn hash_living(&self, dead: &[RunId], of_peer: impl Fn(&Peer) -> u32, own: u32) -> u64 {
        let marks = self.living(dead).map(|(node, peer)| mark(node, peer.status.run, of_peer(peer)));
        marks.fold(mark(&self.me, self.own.run, own), u64::wrapping_add)
    }

    /// The number of the division among the living members. It changes whenever one of them proposes again, or prepares a
    /// recount and so may announce other small limits.
    fn next_takeover(&self, dead: &[RunId]) -> u64 {
        let of_peer = |peer: &Peer| peer.takeover().proposals.wrapping_add(peer.status.recount);
        self.hash_living(dead, of_peer, self.takeover.status.proposals.wrapping_add(self.own.recount))
    }

    fn close_continuing(&mut self, division: u64, dead: &[RunId], now: Now) -> Step {
        let run_of = |(node, peer): (&Arc<str>, &Peer)| RunId { node: Arc::clone(node), number: peer.status.run };
        self.takeover.living = self.living(dead).map(run_of).collect();
        self.takeover.portion = self.portion_among(self.living(dead));
        self.takeover.closed_at = now.at;
        self.takeover.status.slices = Continuing::Closed(division);
        self.wants_recount = false;

        self.takeover_step("closed for a takeover", Arc::new(Portion::uniform(0)), now)
    }

    /// Divides once all members of the takeover have closed. A member that fails in between delays that by
    /// `CLOSING_TIMEOUT` at most. If it still runs, it is a side of its own until it closes.
    fn divide_if_all_closed(&mut self, now: Now) -> Option<Step> {
        let Continuing::Closed(division) = self.continuing() else { return None };
        let is_ready = |peer: &Peer| peer.takeover().slices.takeover() == Some(division);
        let are_all_ready = self.takeover.living.iter().all(|run| self.peers.get(&run.node).is_some_and(is_ready));
        let is_overdue = now.at.since(self.takeover.closed_at) >= CLOSING_TIMEOUT;
        if !is_overdue && !are_all_ready {
            return None;
        }

        self.takeover.status.slices = Continuing::Divided(division);
        self.takeover.has_overlapped = false;
        Some(self.takeover_step("taken over", Arc::clone(&self.takeover.portion), now))
    }

    fn takeover_step(&mut self, step: &'static str, portion: Arc<Portion>, now: Now) -> Step {
        let members = self.takeover.living.len() + 1;
        self.note_event(Event::Recount { step, number: self.own.recount, members });
        Step::at_once(portion, Scope::Continuing(self.on_partition), now)
    }
}

fn lists(runs: &[RunId], node: &str) -> bool {
    runs.iter().any(|run| *run.node == *node)
}
