//! Carries out what the membership decides: joining, the steps of a recount or a takeover, and the end of a run.

use std::sync::Arc;

use super::cluster::Cluster;
use crate::cluster::membership::{Action, Continuing, List};
use crate::escrow::{Scope, Step};
use crate::gossip::peers::PeerIndex;
use crate::gossip::replication::Replication;
use crate::model::time::{Instant, Now, WallNanos};
use crate::requests::{Limiter, Refunds};
use crate::table::{Table, Urgency};

impl Cluster {
    /// Takes all steps of joining, recounting and leaving that are due.
    pub fn advance(&mut self, limiter: &Limiter, now: Now) {
        if !limiter.is_clustered() {
            return;
        }

        self.watch_own_pause(now.at);

        let table = limiter.table();
        let has_time = !self.replication.has_table() && self.clock.follows(&self.peers.votes());
        if let Some(id) = self.replication.join(&mut self.peers, table, has_time, now) {
            self.divide_leases(limiter, now);
            self.peers.membership_mut().set_table(id);
        }

        loop {
            let is_synced = self.peers.membership().preparation().is_some() && self.catch_up(table, now);
            let action = self.peers.membership_mut().advance(is_synced, now).or_else(|| self.advance_takeover(now));
            match action {
                Some(Action::Prepare) => self.prepare(table, now.at),
                Some(Action::Step(step)) => self.apply_step(limiter, &step),
                Some(Action::Settle) => self.replication.settle(self.peers.membership().list(), now.at),
                Some(Action::Announce) => {}
                None => break,
            }
            // The new status is queued now, because peers read all later items as belonging to the last status.
            self.peers.tell(now.at);
        }

        self.replication.fold_like_peers(&self.peers, now.at);
        if self.peers.membership().preparation().is_none() {
            self.catch_up(table, now);
        } else if !self.peers.membership().has_share() && self.peers.is_recount_delayed(now.at) {
            self.peers.membership_mut().become_guest();
        }

        let waits_to_leave = self.is_leaving && !self.peers.membership().has_left();
        if waits_to_leave && self.may_leave(now.at) {
            let has_undelivered = self.replication.has_undelivered(&self.peers, now.at);
            self.peers.membership_mut().leave(has_undelivered, now.at);
        }
        self.peers.tell(now.at);
    }

    fn advance_takeover(&mut self, now: Now) -> Option<Action> {
        let peers = &mut self.peers;
        let dead = peers.dead_members(now.at);

        let mut behind = Vec::new();
        if !dead.is_empty() {
            let members = peers.all().filter(|peer| peers.member(*peer).is_some());
            behind.extend(
                members.filter(|peer| !Replication::has_sent_all(peers, *peer)).map(|peer| peers[peer].run_id()),
            );
        }
        peers.membership_mut().advance_takeover(&dead, &behind, now)
    }

    /// Begins a new run if the last tick was at least `forget_after` ago, because the other members must have ended
    /// this one. Does nothing if the node is the only member, or has left.
    pub fn rejoin_after_pause(&mut self, limiter: &Limiter, now: Now) {
        let forget_after = self.peers.pace().forget_after;
        let membership = self.peers.membership();
        let has_peers = membership.members() > 1 && !membership.has_left();
        if has_peers && let Some(last) = self.last_tick.take_if(|last| now.at.since(last.at) >= forget_after) {
            self.rejoin(limiter, &Arc::clone(membership.list()), last.wall, now);
        }
    }

    /// Begins a new run, which joins the members of `list`. The table was current when the wall clock showed `saved`.
    pub fn rejoin(&mut self, limiter: &Limiter, list: &List, saved: WallNanos, now: Now) {
        self.end_run(limiter, saved, now);
        self.replication.begin_run(&mut self.peers, list, now);
        self.publish(limiter, now.at);
    }

    /// Ends this node's run because one of its links is broken. The node rejoins when it hears all members again.
    pub fn step_out(&mut self, limiter: &Limiter, now: Now) {
        self.end_run(limiter, now.wall, now);
        self.peers.membership_mut().step_out(now.at);
        self.publish(limiter, now.at);
    }

    /// Empties the slices, and reports this run's last counts. The next run brings along whatever the peers have
    /// missed.
    fn end_run(&mut self, limiter: &Limiter, saved: WallNanos, now: Now) {
        self.apply_step(limiter, &Step::uniform(0, now));
        self.replication.end_run(&mut self.peers, limiter.table(), saved, now);
        self.refunds = Refunds::default();
    }

    /// Announces the current list, with the digest of the ended runs that not all members may have.
    fn prepare(&mut self, table: &Table, now: Instant) {
        self.leases.pass_on_orphans(&self.peers);
        let membership = self.peers.membership_mut();
        let ended = self.replication.ended(membership.list(), now);
        let capacities = self.small_limits.announced(&table.catalog(), membership.members());
        membership.prepare(ended, self.replication.lineage().ancestors.clone(), capacities);
    }

    /// Applies a step of a recount or a takeover to all shards.
    fn apply_step(&mut self, limiter: &Limiter, step: &Step) {
        self.must_retry = true;
        let is_takeover = matches!(step.scope, Scope::Continuing(_));
        let is_emptying = is_takeover && matches!(self.peers.membership().continuing(), Continuing::Closed(_));
        let is_closing = step.change.closes() || is_emptying;
        if is_closing {
            // Checks must learn that the slices are closed before the step, because a closed slice may overdraw by
            // less.
            self.publish(limiter, step.at.at);
        }
        for mut shard in limiter.table().each_shard() {
            if is_closing {
                // the shard stays locked, so that every grant is either reported now or made from a closed slice
                self.replication.add_to_report(&mut self.peers, &mut shard, Urgency::All, step.at);
                shard.take_needs_recount();
            }
            shard.apply_step(step.clone());
        }
        if is_closing {
            self.replication.end_report(&mut self.peers);
        }
        if is_closing || is_takeover {
            self.refunds.forget_unplaced(step.scope);
        }
        if step.divides_all() {
            self.divide_leases(limiter, step.at);
            self.replication.note_divided(self.peers.membership().list(), step.at.at);
        }
    }

    /// Queues the counts and leases that peers lack. Returns whether all members have been sent everything.
    fn catch_up(&mut self, table: &Table, now: Now) -> bool {
        // The status is queued first, because a peer accepts counts only after a status, and a new link has had none.
        self.peers.tell(now.at);
        let mut complete = 0;
        for peer in self.peers.all() {
            self.replication.catch_up(&mut self.peers, peer, table, now);
            self.leases.send_to(&mut self.peers, peer, now.at);
            if self.has_sent_all(peer) && self.peers.member(peer).is_some() {
                complete += 1;
            }
        }
        complete + 1 == self.peers.membership().members()
    }

    fn has_sent_all(&self, peer: PeerIndex) -> bool {
        Replication::has_sent_all(&self.peers, peer) && self.leases.has_sent_current(&self.peers, peer)
    }

    /// Whether all members that can be reached have the counts and leases of this node.
    ///
    /// The node also waits for a peer that has just come up. That peer is about to become a member, and may be the only
    /// one that can take the counts.
    fn may_leave(&self, now: Instant) -> bool {
        let peers = &self.peers;
        if peers.membership().table().is_none() {
            return true;
        }
        let mut awaited = peers.all().filter(|peer| peers.member(*peer).is_some() && peers.expects(*peer, now));
        let has_all =
            |peer| self.has_sent_all(peer) && self.leases.has_sent_all(peers, peer) && peers[peer].backlog() == 0;
        !peers.awaits_a_list(now) && awaited.all(has_all)
    }
}
