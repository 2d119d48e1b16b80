//! Decides when a node begins a cluster, and which side has to join the other when two clusters or two sides of a
//! partition meet.
//!
//! To rejoin, a node ends its run and begins a new one. The new run copies the other side's table, and adds the
//! counts that the node brings along.

use std::sync::Arc;

use super::{Lack, List, MemberStatus, Membership, Peer, Phase, Run, RunState, TableId, run_after};
use crate::cluster::events::{EndCause, Event};
use crate::model::time::{Instant, Nanos, WallNanos};

/// What a node has to do after it has received a peer's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The node has nothing to do, apart from the actions that [`Membership::advance`] returns.
    Taken,
    /// The peer has to rejoin. It must receive this node's status to learn that.
    Outdated,
    /// This node has to rejoin with the peer's list, see [`Membership::rejoin`].
    Rejoin,
    /// The run of this node has ended while one of its links is broken, see [`Membership::step_out`].
    StepOut,
}

impl Membership {
    /// Takes in the status and the list of a peer.
    pub fn receive(&mut self, node: &str, status: &MemberStatus, theirs: &Arc<List>, now: Instant) -> Verdict {
        if self.phase == Phase::Left {
            return Verdict::Taken;
        }

        let is_leaving = theirs.has_ended(node, status.run);
        // A run that began during a partition is missing from the other side's list. If the two sides are in different
        // divisions, they have recounted separately, and the run lacks the other side's counts. Such a run is treated
        // as ended, so that it has to rejoin.
        let have_diverged = self.has_diverged(status);
        let is_missing = |list: &List, node, run| have_diverged && !list.has(node, run);
        let is_ended = |list: &List, node, run| list.has_ended(node, run) || is_missing(list, node, run);
        let self_ended = is_ended(theirs, &self.me, self.own.run);
        // A joining peer may bring the list of a smaller side, in which this node's run has ended. If that peer is no
        // member here, both runs count as ended, so that the sizes of the sides decide who rejoins.
        let is_ended_by_stranger = self_ended && !self.list.has(node, status.run);
        let peer_ended = is_ended(&self.list, node, status.run) || is_ended_by_stranger;

        let is_either_out = is_leaving || self.is_out();
        if is_either_out && peer_ended {
            return Verdict::Taken;
        }
        if self.is_out() {
            return self.adopt_status(node, status, theirs, now);
        }

        if let Some(own) = self.own.table
            && let Some(other) = status.table
            && own.cluster != other.cluster
        {
            let outranks = own.rank() > other.rank() || is_leaving;
            return if outranks { Verdict::Outdated } else { Verdict::Rejoin };
        }

        if self_ended && peer_ended {
            self.compare_sides(status, theirs)
        } else if self_ended && self.link_broken.is_some() {
            Verdict::StepOut
        } else if self_ended {
            Verdict::Rejoin
        } else if peer_ended {
            Verdict::Outdated
        } else {
            self.adopt_status(node, status, theirs, now)
        }
    }

    /// Decides who has to rejoin when this node and a peer have ended each other's runs.
    fn compare_sides(&self, status: &MemberStatus, theirs: &List) -> Verdict {
        if theirs.members().any(|(node, run)| self.list.has(node, run)) {
            // the lists still share a member, so wait for a later list to decide which side is larger
            return Verdict::Taken;
        }
        let has_table = self.own.table.is_some();
        let peer_has_table = status.table.is_some();
        let outranks = if has_table == peer_has_table { self.list.outranks(theirs) } else { has_table };
        if outranks { Verdict::Outdated } else { Verdict::Rejoin }
    }

    /// Whether this node and the peer with that status are in different divisions. They have then recounted separately,
    /// because in one recount every member closes before any member divides.
    pub fn has_diverged(&self, status: &MemberStatus) -> bool {
        self.division().zip(status.division).is_some_and(|(own, theirs)| own != theirs)
    }

    fn adopt_status(&mut self, node: &str, status: &MemberStatus, theirs: &Arc<List>, now: Instant) -> Verdict {
        self.note_division_of(status);

        // Most statuses come with the same list as before, which need not be merged again.
        let is_known = self.peers.get_mut(node).is_some_and(|peer| Arc::ptr_eq(&peer.list, theirs));
        if !is_known {
            self.note_ended_in(theirs, now);
            self.adopt(theirs, now);
        }
        if let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.status.run == status.run) {
            let still_agrees = is_known && peer.agrees;
            peer.agrees = still_agrees || theirs.is_same(&self.list, now);
            peer.status = status.clone();
            peer.list = Arc::clone(theirs);
        }
        Verdict::Taken
    }

    /// Notes an event for each member that a peer's list has ended.
    fn note_ended_in(&mut self, theirs: &List, now: Instant) {
        for (node, peer) in self.peers.iter().filter(|(node, peer)| theirs.has_ended(node, peer.status.run)) {
            let number = peer.status.run;
            let cause = if theirs.run(node) == Some(Run { number, state: RunState::Silent }) {
                EndCause::EndedByPeer { is_heard: self.is_heard(peer, now) }
            } else {
                EndCause::Gone
            };
            self.events.push(Event::ended(node, number, cause));
        }
    }

    /// Begins a new run without a table. `list` is the list of the side that this node joins. `saved` is the wall-clock
    /// time at which the counts that this node brings along were current.
    pub fn rejoin(&mut self, list: &List, saved: WallNanos, now: Instant) {
        self.note_ended_in(list, now);

        let known = list.run(&self.me).map_or(0, |run| run.number);
        let mut ended = list.with(&self.me, Run { number: self.own.run, state: RunState::Ended }, now);
        // Some peers on this node's old side have runs that the other side doesn't know. Their tables lack the other
        // side's counts, so their runs are ended too. That makes them rejoin as well.
        for (node, peer) in self.peers.iter().filter(|(_, peer)| peer.status.table.is_some()) {
            if list.run(node).is_none_or(|known| known.number < peer.status.run) {
                ended = ended.with(node, Run { number: peer.status.run, state: RunState::Silent }, now);
                self.events.push(Event::ended(node, peer.status.run, EndCause::UnknownToOtherSide));
            }
        }

        // The driver stops looking for other nodes once this node is ready, and won't clear the flag again. So a node
        // that has had a table clears it here.
        if self.own.table.is_some() {
            self.own.is_discovering = false;
        }

        self.own.run = run_after(self.own.run.max(known));
        self.own.table = None;
        self.own.saved = saved;
        self.phase = Phase::Joining;
        self.drop_slices();
        // the statuses of the peers, and the times at which they were last heard, belong to the old run
        self.peers.remove(|_, _| true);
        self.recount_due = None;
        self.replace_list(ended.with(&self.me, Run::member(self.own.run), now), now);
    }

    /// Sets whether this node still expects to meet other nodes.
    pub fn set_discovering(&mut self, is_discovering: bool) {
        let was_discovering = std::mem::replace(&mut self.own.is_discovering, is_discovering);
        if was_discovering != is_discovering && self.phase == Phase::Joining {
            self.version += 1;
        }
    }

    /// Sets why this node may only join a cluster. That ends when it has a table.
    pub fn set_only_joining(&mut self, lack: Option<Lack>) {
        if self.own.table.is_none() && self.own.only_joins != lack {
            self.own.only_joins = lack;
            self.version += 1;
        }
    }

    /// Why this node may only join a cluster.
    pub const fn lack(&self) -> Option<Lack> {
        self.own.only_joins
    }

    /// The other members that may only join because they can't use their files.
    pub fn with_unusable_files(&self) -> Vec<String> {
        let held = self.peers.iter().filter(|(_, peer)| peer.status.only_joins == Some(Lack::UsableFiles));
        held.map(|(node, _)| node.to_string()).collect()
    }

    /// Whether this node may begin a cluster.
    pub const fn may_begin(&self) -> bool {
        self.own.may_begin()
    }

    /// The time of the saved counts that this node announces. Peers wait for the node with the latest one to begin a
    /// cluster, so a node that may not do that announces none.
    pub(super) const fn announced_saved(&self) -> WallNanos {
        if self.may_begin() { self.own.saved } else { 0 }
    }

    /// Sets the wall-clock time at which the counts that this node brings along were current.
    pub const fn set_saved(&mut self, saved: WallNanos) {
        self.own.saved = saved;
    }

    /// Whether this node has to begin a new cluster. It does so if all members have its list, none has a table or
    /// expects to meet another node, and this node has the newest saved counts. A node that has just lost a peer first
    /// waits for `timeout`, so that it can find other nodes.
    pub fn should_bootstrap(&self, timeout: Nanos, now: Instant) -> bool {
        let has_searched = self.phase == Phase::Joining && !self.own.is_discovering;
        let has_waited = self.lost_peer.is_none_or(|since| now.since(since) >= timeout);
        let awaits_cluster = |peer: &Peer| peer.agrees && peer.status.table.is_none() && !peer.status.is_discovering;
        has_searched
            && has_waited
            && self.may_begin()
            && self.peers.iter().all(|(node, peer)| awaits_cluster(peer) && self.is_newer(node, peer))
    }

    /// Whether this node's saved counts are newer than those of `peer`, which has no table either. In a tie, the node
    /// whose name sorts first counts as newer. A peer that may not begin a cluster counts as older.
    pub fn is_newer(&self, node: &str, peer: &Peer) -> bool {
        !peer.status.may_begin() || (peer.status.saved, &*self.me) < (self.own.saved, node)
    }

    /// Returns how many of `nodes` are other members with no saved counts left to bring. Such a member has a table, or
    /// has not announced any saved counts.
    pub fn count_joined(&self, nodes: &[Arc<str>]) -> usize {
        let joined = self.peers.iter().filter(|(_, peer)| peer.status.table.is_some() || peer.status.saved == 0);
        joined.filter(|(node, _)| nodes.contains(node)).count()
    }

    /// Whether one of `nodes` has only just become a member through a peer's list, and has yet to send its own status.
    pub fn awaits_status_of(&self, nodes: &[Arc<str>], now: Instant) -> bool {
        let is_new = |peer: &Peer| !peer.has_sent_list() && self.is_heard(peer, now);
        self.peers.iter().any(|(node, peer)| nodes.contains(node) && is_new(peer))
    }

    /// Notes that this node has finished joining, and now has `table`.
    pub fn set_table(&mut self, table: TableId) {
        debug_assert_eq!(self.phase, Phase::Joining);
        self.own.table = Some(table);
        self.own.only_joins = None;
        self.phase = Phase::Changed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a cold start, the old nodes may first learn of each other from the list of a new node.
    #[test]
    fn the_status_of_a_member_from_a_peers_list_is_awaited_until_it_arrives_or_the_member_is_unheard() {
        let [mut own, mut new, old] =
            ["a", "new", "b"].map(|node| Membership::new(node.into(), 1, Nanos::from_secs(60)));
        let tell = |to: &mut Membership, from: &Membership| to.receive(&from.me, &from.own, &from.list, Instant::START);
        let awaits = |own: &Membership, seconds| {
            own.awaits_status_of(&["b".into()], Instant::after_start(Nanos::from_secs(seconds)))
        };
        tell(&mut new, &old);
        tell(&mut own, &new);
        assert!(awaits(&own, 0) && !awaits(&own, 2));
        tell(&mut own, &old);
        assert!(!awaits(&own, 0));
    }
}
