//! Decides what a node does about members that it does not hear.
//!
//! A silent member keeps its share for `forget_after`. Meanwhile no recount can finish, so nobody gets the share of a
//! run that ends. A node that hears a majority therefore acts sooner, after [`EARLY`], in two cases:
//!
//! 1. **Too few shares are left.** Fewer than half of the runs of the last division still have their shares and
//!    respond. Closed slices don't count, because most of their tokens are out of reach until the recount ends.
//! 2. **The recount is overdue.** It has been due for `forget_after`.
//!
//! If no peer hears the member either, the node ends the member's run. Otherwise only a link is broken, and the node at
//! one end of the link **steps out**: it ends its own run, and begins a new one when it hears all members again. The
//! node with more broken links steps out. In a tie, the node with the younger run does.
//!
//! A node may hear no majority itself, while a peer still hears the missing members. Such a node ends no member's run,
//! because its list would reach the majority through that peer and end healthy runs there. The node steps out after
//! [`EARLY`] instead.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::{List, Membership, Peer, Phase, Run, RunState};
use crate::cluster::events::{EndCause, Event};
use crate::crdt::{AWAY_MAX, RunId};
use crate::model::time::{Instant, Nanos};

/// The shortest silence that a node acts on before `forget_after`.
const EARLY: Nanos = Nanos::from_secs(3);
/// A node that has stepped out stays out for at least this long, so that the others can recount. Nodes that don't hear
/// each other may step out together, and would then all come back at once.
const OUT_AT_LEAST: Nanos = Nanos::SECOND;
/// A node tells its peers of a member that has been silent for this long, or for a third of `forget_after` if that is
/// shorter.
const UNHEARD_AFTER: Nanos = Nanos::SECOND;
/// A node without a table waits this long for each pair of members before it lists a member as unheard.
///
/// All members may be starting, and each pair still has to connect. Without that wait, 60 nodes on two cores are ready
/// after 17 s instead of 13 s.
const UNHEARD_AFTER_PER_PAIR: Nanos = Nanos::from_millis(4);

/// What a node tells its peers, so that they can tell a dead member from a broken link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Hearing {
    /// The members that the node does not hear.
    pub unheard: Vec<RunId>,
    /// Whether the node has no share of its own, and borrows in the division that its status names.
    pub is_guest: bool,
}

impl Hearing {
    /// Whether the node does not hear that run.
    #[must_use]
    pub fn misses(&self, node: &str, run: u64) -> bool {
        self.unheard.iter().any(|unheard| unheard.number == run && *unheard.node == *node)
    }
}

impl Peer {
    /// Whether the peer has a share of its own, and can lend from it.
    pub fn has_open_share(&self) -> bool {
        self.status.division.is_some() && !self.hearing.as_ref().is_some_and(|hearing| hearing.is_guest)
    }

    /// Whether the peer has sent its status and its list of members.
    pub(super) fn has_sent_list(&self) -> bool {
        self.list.members().next().is_some()
    }

    /// Whether the peer has sent both its list of members and its [`Hearing`].
    fn has_told_hearing(&self) -> bool {
        self.hearing.is_some() && self.has_sent_list()
    }

    /// Whether the peer counts that run as a member, and has not said that it misses it.
    pub(super) fn hears(&self, node: &str, run: u64) -> bool {
        self.list.has(node, run) && !self.misses(node, run)
    }

    /// Whether the peer has said that it does not hear that run.
    fn misses(&self, node: &str, run: u64) -> bool {
        self.hearing.as_ref().is_some_and(|hearing| hearing.misses(node, run))
    }
}

impl Membership {
    /// Notes which members the run `run` of `node` says it does not hear.
    pub fn set_hearing(&mut self, node: &str, run: u64, hearing: &Arc<Hearing>) {
        if let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.status.run == run) {
            peer.hearing = Some(Arc::clone(hearing));
        }
    }

    /// Returns the members that this node does not hear, to be sent to its peers.
    ///
    /// A new member counts as heard at first, so a node that has just joined would seem to hear a dead member.
    /// Therefore a member is also listed if a peer does not hear it and `responds` returns false for it.
    pub fn hearing(&self, responds: impl Fn(&str, u64) -> bool, now: Instant) -> Hearing {
        let is_missed = |node, run| self.heard_peers(now).any(|peer| peer.misses(node, run));
        let only_seems_heard = |node, run| !responds(node, run) && is_missed(node, run);
        let unheard = self
            .peers
            .iter()
            .filter(|(node, peer)| !self.is_heard(peer, now) || only_seems_heard(node, peer.status.run));
        Hearing {
            unheard: unheard.map(|(node, peer)| RunId { node: Arc::clone(node), number: peer.status.run }).collect(),
            is_guest: !self.has_share() && self.division().is_some(),
        }
    }

    /// Whether a peer that this node hears still hears that member.
    pub fn is_heard_elsewhere(&self, node: &str, run: u64, now: Instant) -> bool {
        let mut others = self.peers.iter().filter(|(name, peer)| ***name != *node && self.is_heard(peer, now));
        others.any(|(_, peer)| peer.hears(node, run))
    }

    /// Ends the runs of members that have been silent for too long. Returns whether this node has to step out.
    ///
    /// `hearing_delay` is how long a peer may take to say that it misses a member too. Until then, a dead member
    /// looks like a broken link. `is_heard_outside` says whether a node that has stepped out hears a member.
    pub fn act_on_silence(
        &mut self,
        hearing_delay: Nanos,
        is_heard_outside: impl Fn(&str, u64) -> bool,
        now: Instant,
    ) -> bool {
        let unheard = self.peers.iter().filter(|(_, peer)| !self.has_left() && !self.is_heard(peer, now));
        let (cut_off, gone): (Vec<_>, Vec<_>) =
            unheard.partition(|(node, peer)| self.is_heard_elsewhere(node, peer.status.run, now));
        if cut_off.is_empty() && gone.is_empty() {
            self.link_broken = None;
            if !self.may_be_smaller_side(now) {
                self.outnumbered = None;
            }
            return false;
        }

        let is_minority = 2 * (cut_off.len() + gone.len()) >= self.members();
        let is_stranded = is_minority && gone.iter().any(|(node, peer)| is_heard_outside(node, peer.status.run));
        let is_broken = is_stranded || !cut_off.is_empty();
        // A node that hears only a minority and has a broken link can't tell which members are dead, so it ends none.
        let is_in_doubt = is_minority && is_broken;
        let is_doubt_confirmed = is_in_doubt && self.heard_peers(now).all(Peer::has_told_hearing);

        let early_cause = self.cause_to_end_early(now);
        let is_early = is_doubt_confirmed || early_cause.is_some();
        let longest = if is_early { self.forget_after.min(EARLY) } else { self.forget_after };
        let is_due = |peer: &Peer| now.since(peer.heard) >= longest;

        let own = (cut_off.len(), self.own.run, &self.me);
        let is_worse_off = cut_off.iter().all(|(node, peer)| {
            let broken = 1 + self.heard_peers(now).filter(|other| other.misses(node, peer.status.run)).count();
            own > (broken, peer.status.run, node)
        });
        let is_cut_off_too_long = is_worse_off && cut_off.iter().any(|(_, peer)| is_due(peer));
        let is_stranded_too_long = is_stranded && gone.iter().any(|(_, peer)| is_due(peer));
        let must_step_out = is_cut_off_too_long || is_stranded_too_long;

        let mut ended: Option<List> = None;
        for (node, peer) in gone.iter().filter(|(_, peer)| is_due(peer) && !is_in_doubt) {
            let run = Run { number: peer.status.run, state: RunState::Silent };
            ended = Some(ended.unwrap_or_default().with(node, run, now));

            let cause = early_cause.filter(|_| now.since(peer.heard) < self.forget_after);
            self.events.push(Event::ended(node, run.number, cause.unwrap_or(EndCause::Silence)));
        }

        if is_broken {
            self.link_broken.get_or_insert(now);
        } else {
            self.link_broken = None;
        }
        if let Some(list) = ended {
            if is_minority && !self.may_be_smaller_side(now) {
                self.outnumbered = Some((self.members(), now.plus(AWAY_MAX)));
            }
            self.adopt(&list, now);
        }

        let hearing_timeout = hearing_delay.plus(self.unheard_after().max(UNHEARD_AFTER));
        must_step_out && self.link_broken.is_some_and(|since| now.since(since) >= hearing_timeout)
    }

    /// Ends this node's run and its use of the table, until [`Self::rejoin`]. The node still merges its peers' lists.
    pub fn step_out(&mut self, now: Instant) {
        // The driver has stopped looking for other nodes, and won't clear the flag again. If the flag stayed set, no
        // member could ever begin a new cluster.
        if self.own.table.is_some() {
            self.own.is_discovering = false;
        }
        self.phase = Phase::Out;
        self.drop_slices();
        self.own.table = None;
        self.link_broken = None;
        self.out_until = now.plus(OUT_AT_LEAST);
        // The run is listed as silent and not as ended, because the node may come back with more counts.
        self.adopt(&List::default().with(&self.me, Run { number: self.own.run, state: RunState::Silent }, now), now);
    }

    /// Notes that this node begins a cluster, and that its previous cluster had these `members`.
    ///
    /// The members that are missing now may still be running and granting tokens, so they are listed as silent.
    pub fn note_last_members(&mut self, members: &[Arc<str>], now: Instant) {
        for node in members {
            self.note_absent(&RunId { node: Arc::clone(node), number: 0 }, now);
        }
        self.outnumbered = Some((members.len(), now.plus(AWAY_MAX)));
    }

    /// Whether this node may be on the smaller side of a partition, so that the other side may still be granting
    /// tokens. That is so while at most half of the earlier members are left, and the list has a run that was ended for
    /// its silence. It ends after `AWAY_MAX` at the latest.
    pub fn may_be_smaller_side(&self, now: Instant) -> bool {
        let Some((members_before, until)) = self.outnumbered else { return false };
        let has_lost_half = 2 * self.members() <= members_before;
        now < until && has_lost_half && self.list.has_silent(now)
    }

    /// Whether this node has stepped out.
    pub fn is_out(&self) -> bool {
        self.phase == Phase::Out
    }

    /// Whether this node has stepped out, and has given the others time to recount.
    pub fn may_step_in(&self, now: Instant) -> bool {
        self.is_out() && now >= self.out_until
    }

    /// Why silent members have to be ended before `forget_after` has passed. The module's documentation lists the
    /// cases.
    ///
    /// A new member counts as heard before its first status, although it may be unreachable. So no member is ended
    /// early until that status arrives.
    fn cause_to_end_early(&self, now: Instant) -> Option<EndCause> {
        if !self.heard_peers(now).all(Peer::has_told_hearing) {
            return None;
        }
        let heard = 1 + self.heard_peers(now).count();
        let table = self.own.table.or_else(|| self.peers.values().find_map(|peer| peer.status.table));
        let divided_among = table.map_or(0, |table| usize::from(table.members));
        let holders = self.peers.values().filter(|peer| now.since(peer.heard) < EARLY && peer.has_open_share()).count();
        let holders = holders + usize::from(self.has_share() && !self.is_closed());
        let is_overdue = self.is_recount_overdue(now);
        let hears_enough = 2 * heard + usize::from(self.breaks_tie(now)) > self.members();
        let has_too_few_shares = 2 * holders < divided_among.max(1);

        let cause = if has_too_few_shares { EndCause::TooFewShares } else { EndCause::OverdueRecount };
        (hears_enough && (has_too_few_shares || is_overdue)).then_some(cause)
    }

    /// Whether a recount has been due for `forget_after`.
    pub(super) fn is_recount_overdue(&self, now: Instant) -> bool {
        self.recount_due.is_some_and(|since| now.since(since) >= self.forget_after)
    }

    /// Whether half of the members are enough for this node. They are if it has joined beside a silent member, and has since
    /// lost another one. One partition would have silenced both at once.
    fn breaks_tie(&self, now: Instant) -> bool {
        let silent = || self.peers.values().filter(|peer| !self.is_heard(peer, now));
        let is_guest = !self.has_share() && self.division().is_some();
        is_guest && silent().any(Peer::has_sent_list) && !silent().all(Peer::has_sent_list)
    }

    pub(super) fn is_heard(&self, peer: &Peer, now: Instant) -> bool {
        now.since(peer.heard) < self.unheard_after()
    }

    /// The silence after which a member counts as unheard.
    fn unheard_after(&self) -> Nanos {
        let connecting = if self.own.table.is_some() { 0 } else { self.members() * (self.members() - 1) / 2 };
        UNHEARD_AFTER.max(UNHEARD_AFTER_PER_PAIR.times(connecting as u64)).min(Nanos(self.forget_after.0 / 3))
    }

    fn heard_peers(&self, now: Instant) -> impl Iterator<Item = &Peer> {
        self.peers.values().filter(move |peer| self.is_heard(peer, now))
    }
}
