//! Periodic work: reports, keep-alives, returning borrowed shares, and dropping idle entries.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::cluster::{Cluster, Service};
use super::{Node, Outbox};
use crate::table::Urgency;
use crate::time::{Nanos, Now};

/// The interval of reports of all grants.
const REPORT_ALL_EVERY: Nanos = Nanos::from_millis(500);
/// Grants under slow limits are reported within this time.
const REPORT_SLOW_WITHIN: Nanos = Nanos::from_millis(50);
/// Every shard is swept once in this time.
const SWEEP_WITHIN: Nanos = Nanos::SECOND;
/// How often a node checks for borrowed shares to return.
const RETURN_EVERY: Nanos = Nanos::from_millis(50);

impl Node {
    /// Does the periodic work. Must be called about every [`crate::gossip::Pace::interval`].
    pub fn tick(&self, now: Now, outbox: &mut impl Outbox) {
        let mut cluster = self.cluster.lock();
        self.rejoin_after_pause(&mut cluster, now);
        let pace = cluster.pace;
        let passed = cluster.timers.tick.replace(now).map_or(Nanos::ZERO, |last| now.at.since(last.at));
        if passed >= pace.stale_after {
            cluster.membership.excuse_silence(passed);
            cluster.links.iter_mut().for_each(|link| link.channel.excuse_silence(passed));
        }
        // after that time, the other members may have ended this run
        self.valid_until.store(now.at.plus(pace.forget_after).minus(pace.stale_after).since_start().0, Relaxed);
        cluster.membership.forget_silent(pace.forget_after, now.at);
        self.advance(&mut cluster, now);
        let urgency = cluster.urgency(now);
        self.report(&mut cluster, urgency, now);
        cluster.note_confirmed(now.at);
        self.return_shares(&mut cluster, now);
        self.sweep(&mut cluster, now);
        self.finish_call(cluster, now, outbox);
        if self.needs_peers() {
            self.ask_peers(now, outbox);
        }
        self.retry_due(now, outbox);
    }

    /// Sends refunds and resets at once, instead of with the next tick.
    pub fn flush(&self, now: Now, outbox: &mut impl Outbox) {
        if self.config.clustered {
            let mut cluster = self.cluster.lock();
            self.report(&mut cluster, Urgency::Urgent, now);
            self.finish_call(cluster, now, outbox);
        }
    }

    /// Begins a new run if the process was paused for so long that the other members must have ended this one.
    pub(super) fn rejoin_after_pause(&self, cluster: &mut Cluster, now: Now) {
        let (forget_after, membership) = (cluster.pace.forget_after, &cluster.membership);
        let has_peers = membership.members() > 1 && !membership.has_left();
        if let Some(last) = cluster.timers.tick.take_if(|last| has_peers && now.at.since(last.at) >= forget_after) {
            let list = Arc::clone(cluster.membership.list());
            self.rejoin(cluster, &list, last.wall, now);
        }
    }

    /// Sweeps one shard after the other: ends searches without a response, and drops idle entries.
    fn sweep(&self, cluster: &mut Cluster, now: Now) {
        let (place, last) = cluster.timers.sweep;
        // an incomplete table doesn't know which entries are idle
        if now.at.since(last).0 < SWEEP_WITHIN.0 / self.shards.len() as u64 || cluster.joining.is_some() {
            return;
        }
        cluster.timers.sweep = ((place + 1) % self.shards.len(), now.at);
        if place == 0 {
            cluster.runs.expire(now.at);
        }
        self.shards[place].0.lock().sweep(&cluster.runs, now, |entry| {
            let search = entry.search();
            if search.open > 0 && now.at.since(search.began) >= cluster.pace.stale_after {
                cluster.end_search(entry, Nanos::ZERO, now.at);
            }
            // a central store or an overdraft may have left a debt
            self.cover_debt(entry, now);
        });
    }

    /// Returns borrowed shares that this node does not need, and asks for a recount if shares were evicted.
    fn return_shares(&self, cluster: &mut Cluster, now: Now) {
        if !self.config.clustered || now.at.since(cluster.timers.returned) < RETURN_EVERY {
            return;
        }
        cluster.timers.returned = now.at;
        // while a member is silent, its part could not reach it
        let partners = cluster.partners(now.at);
        let next = cluster.next_of(&partners).filter(|_| partners.len() + 1 == cluster.membership.members());
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            if std::mem::take(&mut shard.needs_recount) {
                cluster.membership.request_recount();
            }
            let (mut keys, usual) = (std::mem::take(&mut shard.surplus), shard.usual_share());
            keys.retain(|key| {
                let Some(entry) = shard.find(*key, now) else { return false };
                let is_done = cluster.pass_on(entry, usual, next, now);
                entry.set_has_surplus(!is_done);
                !is_done
            });
            shard.surplus = keys;
        }
    }
}

impl Cluster {
    /// Which counts this tick reports.
    fn urgency(&mut self, now: Now) -> Urgency {
        let timers = &mut self.timers;
        if now.at.since(timers.full_report) >= REPORT_ALL_EVERY || self.service == Service::Leaving {
            (timers.full_report, timers.slow_report) = (now.at, now.at);
            Urgency::Regular
        } else if now.at.since(timers.slow_report).plus(self.pace.interval) >= REPORT_SLOW_WITHIN {
            timers.slow_report = now.at;
            Urgency::Soon
        } else {
            Urgency::Urgent
        }
    }
}
