//! Periodic work: reports, probes, returning borrowed shares, and dropping idle entries.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::cluster::{Cluster, Service};
use super::join_state::Stage;
use super::{Node, Outbox};
use crate::table::{Entry, Shard, Sweep, Urgency};
use crate::time::{Nanos, Now};

/// The interval of reports of all grants.
const REPORT_ALL_EVERY: Nanos = Nanos::from_millis(500);
/// Grants under slow limits are reported within this time.
const REPORT_SLOW_WITHIN: Nanos = Nanos::from_millis(50);
/// How often a sweep begins.
const SWEEP_EVERY: Nanos = Nanos::SECOND;
/// How many entries a sweep visits in one tick, and while it locks a shard.
const SWEPT_PER_TICK: usize = 8192;
const SWEPT_PER_LOCK: usize = 256;
/// How often a node checks for borrowed shares to return.
const RETURN_EVERY: Nanos = Nanos::from_millis(50);

impl Node {
    /// Does the periodic work. Must be called about every [`crate::gossip::Pace::interval`], but see
    /// [`Self::may_rest`].
    pub fn tick(&self, now: Now, outbox: &mut impl Outbox) {
        self.tick_records(now, outbox);
        let mut cluster = self.cluster.lock();
        self.rejoin_after_pause(&mut cluster, now);
        let pace = cluster.pace;
        let passed = cluster.timers.tick.replace(now).map_or(Nanos::ZERO, |last| now.at.since(last.at));
        if passed >= pace.stale_after {
            cluster.membership.excuse_silence(passed);
            cluster.links.iter_mut().for_each(|link| link.channel.excuse_silence(passed));
            if self.config.clustered {
                cluster.leasing.behind_until = now.at.plus(pace.stale_after.times(2));
            }
        }
        // after that time, the other members may have ended this run
        self.valid_until.store(now.at.plus(pace.forget_after).minus(pace.stale_after).since_start().0, Relaxed);
        cluster.hear_resting(now.at);
        self.act_on_silence(&mut cluster, now);
        self.advance(&mut cluster, now);
        let urgency = cluster.urgency(now);
        self.report(&mut cluster, urgency, now);
        cluster.note_confirmed(now.at);
        self.tick_leases(&mut cluster, now);
        self.return_shares(&mut cluster, now);
        self.sweep(&mut cluster, now);
        self.finish_call(cluster, now, outbox);
        if self.needs_peers() {
            self.ask_peers(now, outbox);
        }
        self.retry_due(now, outbox);
    }

    /// If the node has nothing to do, returns for how long the next [`Self::tick`] may be postponed. A request ends that
    /// time.
    #[must_use]
    pub fn may_rest(&self) -> Option<Nanos> {
        let cluster = self.cluster.lock();
        let is_idle = |shard: &Shard| shard.news.is_empty() && shard.surplus.is_empty();
        let is_adding = cluster.joining.as_ref().is_some_and(|joining| matches!(joining.stage, Stage::Adding(..)));
        // messages drive a recount. Only a small cluster can afford to notice its timeouts sooner
        let is_idle = (cluster.membership.is_settled() || !cluster.probing().is_constant() && !is_adding)
            && cluster.service != Service::Leaving
            && cluster.refunds.is_empty()
            && cluster.leasing.queues.is_empty()
            && cluster.timers.sweep.is_none()
            && cluster.links.iter().all(|link| !link.channel.has_items() && link.feed.walks.is_empty())
            && self.shards.iter().all(|shard| is_idle(&shard.0.lock()));
        is_idle.then(|| cluster.probing().waiting.min(REPORT_SLOW_WITHIN))
    }

    /// Sends refunds, resets and changed records at once, instead of with the next tick.
    pub fn flush(&self, now: Now, outbox: &mut impl Outbox) {
        self.exchange.flush(|to: Option<&_>, bytes| outbox.send_records(to, bytes));
        if self.config.clustered {
            let mut cluster = self.cluster.lock();
            self.report(&mut cluster, Urgency::Urgent, now);
            self.finish_call(cluster, now, outbox);
        } else {
            self.finish_quickly(self.cluster.lock(), now, outbox);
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

    /// Continues the sweep of the table: ends searches without a response, and drops idle entries.
    fn sweep(&self, cluster: &mut Cluster, now: Now) {
        // an incomplete table doesn't know which entries are idle
        if cluster.joining.is_some() {
            return;
        }
        if cluster.timers.sweep.is_none() && now.at.since(cluster.timers.swept) >= SWEEP_EVERY {
            (cluster.timers.sweep, cluster.timers.swept) = (Some((0, None)), now.at);
            cluster.runs.expire(now.at);
            cluster.expire_unsent(now);
        }
        let mut visited = 0;
        while let Some((place, left)) = cluster.timers.sweep.filter(|_| visited < SWEPT_PER_TICK) {
            let sweep = Sweep { runs: &cluster.runs, members: cluster.membership.members(), now };
            let mut shard = self.shards[place].0.lock();
            let mut left = Some(left.unwrap_or_else(|| shard.begin_sweep(sweep)));
            for _ in 0..SWEPT_PER_LOCK {
                let Some(end) = left else { break };
                left = shard.sweep_next(end, sweep, |entry| self.visit(cluster, entry, now));
                visited += usize::from(left.is_some());
            }
            let next = (place + 1 < self.shards.len()).then_some((place + 1, None));
            cluster.timers.sweep = if left.is_some() { Some((place, left)) } else { next };
        }
    }

    fn visit(&self, cluster: &Cluster, entry: &mut Entry, now: Now) {
        let search = entry.search();
        if search.open > 0 && now.at.since(search.began) >= cluster.pace.stale_after {
            cluster.end_search(entry, Nanos::ZERO, now.at);
        }
        // a central store or an overdraft may have left a debt
        self.cover_debt(entry, now);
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
            if next.is_none() || shard.surplus.is_empty() {
                continue;
            }
            let (mut keys, portion) = (std::mem::take(&mut shard.surplus), Arc::clone(shard.portion()));
            keys.retain(|key| {
                let Some(place) = shard.place(*key) else { return false };
                let entry = shard.at(place, now);
                let (before, holders) = (entry.slice.share(), portion.holders(*key, &entry.rule));
                let next = if holders.is_empty() { next } else { cluster.next_of(&cluster.among(&partners, &holders)) };
                let is_done = cluster.pass_on(entry, portion.share(*key, &entry.rule), next, now);
                entry.set_has_surplus(!is_done);
                if entry.slice.share() != before {
                    shard.wake(place);
                }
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
