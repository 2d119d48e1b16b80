//! Periodic work: looking for silent peers, reports, returning borrowed shares, and dropping idle entries.

use std::sync::Arc;

use super::cluster::Cluster;
use super::idle::SLEEP_MAX;
use super::{Node, Outbox};
use crate::gossip::replication::Replication;
use crate::model::time::{Instant, Nanos, Now};
use crate::requests::{Limiter, Searcher, lend};
use crate::table::{Entry, Sweep, Urgency};

/// How often a node looks for borrowed shares to return.
const RETURN_EVERY: Nanos = Nanos::from_millis(50);

impl Node {
    /// Does the periodic work. Must be called about every [`crate::model::pace::Pace::interval`], but see
    /// [`Self::may_idle`].
    pub fn tick(&self, now: Now, outbox: &mut impl Outbox) {
        self.tick_records(now, outbox);
        // a peer that was away may have noted changes of plans
        let is_incomplete = self.tick_provisional(now) || self.exchange.is_catching_up();
        let mut guard = self.lock();
        let cluster = &mut *guard;
        let limiter = &self.limiter;
        cluster.note_tick(limiter, now);
        cluster.act_on_silence(limiter, now);
        cluster.advance(limiter, now);
        cluster.replication.set_incomplete(is_incomplete);
        cluster.replication.report_due(&mut cluster.peers, self.table(), cluster.is_leaving, now);
        cluster.with_leases(limiter, |leases, cx| leases.tick(cx, now));
        cluster.return_shares(limiter, now);
        cluster.sweep(limiter, now);
        self.advance_and_send(guard, now, outbox);
        if self.needs_peers() {
            self.ask_peers(now, outbox);
        }
        self.retry_due(now, outbox);
    }

    /// Sends refunds, resets and changed records at once, instead of with the next tick.
    pub fn flush(&self, now: Now, outbox: &mut impl Outbox) {
        self.hand_over_unsaved(outbox);
        self.exchange.flush(|to: Option<&_>, bytes| outbox.send_records(to, bytes));
        let mut guard = self.lock();
        if self.limiter.is_clustered() {
            let cluster = &mut *guard;
            cluster.replication.report(&mut cluster.peers, self.table(), Urgency::Urgent, now);
            self.advance_and_send(guard, now, outbox);
        } else {
            self.send_urgent(guard, now, outbox);
        }
    }
}

impl Cluster {
    /// Notes the time of a tick. If the process was paused since the last tick, keeps that pause from counting as
    /// silence of the peers. A pause is a gap of at least `stale_after`, beyond any sleep that was allowed.
    ///
    /// Also extends the time for which the node may grant.
    fn note_tick(&mut self, limiter: &Limiter, now: Now) {
        self.watch_own_pause(now.at);
        self.rejoin_after_pause(limiter, now);
        let pace = self.peers.pace();
        let passed = self.last_tick.replace(now).map_or(Nanos::ZERO, |last| now.at.since(last.at));
        if passed >= pace.stale_after.plus(std::mem::take(&mut self.allowed_sleep)) {
            self.peers.excuse_silence(passed);
            self.replication.note_missed_counts(now.at);
            if limiter.is_clustered() {
                self.leases.note_pause(now.at.plus(pace.stale_after.times(2)));
            }
        }

        if passed >= self.risky_gap() && self.peers.membership().paying_division().is_some() {
            self.peers.begin_resuming(now.at);
        }
        self.extend_summary(limiter);
    }

    /// Tells the membership if this node is back from a pause. A peer's message may come before the next tick.
    pub(super) fn watch_own_pause(&mut self, now: Instant) {
        if self.last_tick.is_some_and(|last| now.since(last.at) >= self.risky_gap()) {
            self.peers.membership_mut().note_own_pause(now);
        }
    }

    /// The shortest time between two ticks after which the node must hear its peers before it grants.
    fn risky_gap(&self) -> Nanos {
        let sleep = if self.peers.are_watched() { Nanos::ZERO } else { SLEEP_MAX };
        self.peers.risky_pause().plus(sleep)
    }

    /// Tells the checks for how long after the last tick they may grant.
    pub(super) fn extend_summary(&self, limiter: &Limiter) {
        let Some(tick) = self.last_tick else { return };
        let pace = self.peers.pace();

        let current_until = if self.peers.is_resuming() { Instant::START } else { tick.at.plus(self.risky_gap()) };
        // after almost `forget_after`, the other members may have ended this run
        let valid_until = tick.at.plus(pace.forget_after).minus(pace.stale_after);
        limiter.summary().extend(current_until, valid_until);
    }

    /// Ends silent members, steps out if a link is broken, and comes back when the link works again.
    fn act_on_silence(&mut self, limiter: &Limiter, now: Now) {
        let has_hearing_changed = self.peers.watch(now.at);
        if has_hearing_changed && !self.peers.membership().is_settled() {
            self.leases.pass_on_orphans(&self.peers);
        }
        let must_step_out = self.peers.act_on_silence(now.at);
        if must_step_out {
            self.step_out(limiter, now);
            return;
        }
        let wants_to_step_in = self.peers.membership().may_step_in(now.at) && !self.is_leaving;
        if wants_to_step_in && !self.peers.must_stay_out(now.at) {
            self.rejoin(limiter, &Arc::clone(self.peers.membership().list()), now.wall, now);
        }
    }

    /// Returns the borrowed shares that this node does not need.
    ///
    /// Also asks for a recount if entries with shares were evicted, because only a recount brings those shares back.
    fn return_shares(&mut self, limiter: &Limiter, now: Now) {
        if !limiter.is_clustered() || now.at.since(self.last_return) < RETURN_EVERY {
            return;
        }
        self.last_return = now.at;
        let mut needs_recount = false;
        for mut shard in limiter.table().each_shard() {
            needs_recount |= shard.take_needs_recount();
        }
        if needs_recount {
            self.peers.membership_mut().request_recount();
        }
        let division = self.peers.membership().division();
        let is_leased = |entry: &Entry| entry.rule().is_concurrency() && self.leases.is_in_use(entry.key(), division);
        let in_use = |entry: &Entry| self.queues.is_awaited(entry.key()) || is_leased(entry);
        lend::return_shares(&mut self.peers, limiter.table(), in_use, now);
    }

    /// Continues the sweep of the table. It ends searches for tokens that got no response, and drops idle entries.
    fn sweep(&mut self, limiter: &Limiter, now: Now) {
        // A joining node does not sweep. Its entries may only seem idle, because their counts have yet to arrive.
        if !self.replication.has_table() {
            return;
        }
        if self.sweeper.begin(now.at) {
            self.replication.expire(now);
        }

        // An ended period is closed only if no more counts can arrive for it. A member that is joining, or was ended
        // for its silence, may bring further counts. A node that is alone may yet meet a cluster, and needs its cells
        // to merge its counts.
        let membership = self.peers.membership();
        let complete_until = if !limiter.is_clustered() {
            u64::MAX
        } else if membership.is_settled() && !membership.list().has_silent(now.at) {
            self.replication.complete_until()
        } else {
            0
        };
        let kept_from = Nanos(now.wall).since(self.cells_kept).0;
        let closed_until = if membership.members() > 1 { complete_until.min(kept_from) } else { 0 };

        // Old rows wait for a joining or silent member too. It may know of a change of the calendar that moves such a
        // row into a longer period. They wait at most twice `forget_after`, because the member may never return.
        let ended_before = Nanos(now.wall).since(self.peers.pace().forget_after.times(2));
        let expire_until = complete_until.max(ended_before.0);

        let members = membership.members();
        let mut last_end = 0;
        let sweep = Sweep { runs: self.replication.runs(), members, closed_until, expire_until, now };
        let searcher = Searcher::new(&mut self.peers, &self.replication);
        self.sweeper.advance(limiter.table(), sweep, |entry| {
            searcher.time_out(entry, now.at);
            // The slice may be in debt after a central store has decided, or after an overshoot under `bounded`.
            limiter.cover_debt(entry, now);
            last_end = last_end.max(Replication::last_end(entry, now));
        });
        self.replication.note_period_end(last_end);
    }
}
